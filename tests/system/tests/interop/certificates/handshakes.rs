//! Presents each chain to our server and to our client.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_client::TlsOptions;
use quorate_client::rustls::pki_types::pem::PemObject;
use quorate_client::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use quorate_client::rustls::sign::{CertifiedKey, SingleCertAndKey};
use quorate_client::rustls::{
    self, ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection, StreamOwned,
};
use quorate_proto::certificate::provider;
use quorate_system_tests::setup::tls_settings;
use quorate_testkit::PATIENCE;
use quorate_testkit::ours::Quorate;
use quorate_testkit::ports::free_port;
use quorate_testkit::process::ServerProcess;

use super::cases::{Case, pem};

/// The files that all cases share.
pub(super) struct Stores {
    identity: PathBuf,
    pub(super) trust: PathBuf,
    pub(super) crls: PathBuf,
}

impl Stores {
    pub(super) fn write(directory: &Path, cases: &[Case]) -> Self {
        let write = |name: &str, text: String| {
            fs::write(directory.join(name), text).unwrap();
            directory.join(name)
        };
        let chain = fs::read_to_string(&cases[0].file).unwrap();
        Stores {
            identity: write("identity.pem", chain + &pem("PRIVATE KEY", &cases[0].key)),
            trust: write(
                "trust.pem",
                cases.iter().map(|case| &*case.trusted).collect(),
            ),
            crls: write("all.crl", cases.iter().map(|case| &*case.crls).collect()),
        }
    }

    fn client_config(&self) -> ClientConfig {
        let options = TlsOptions::ca_file(&self.trust).verify_host_name(false);
        options.config().unwrap()
    }
}

/// Returns for each case whether a server with the `extra` settings responds to its owner.
pub(super) fn server_verdicts(
    stores: &Stores,
    extra: &[(&str, &str)],
    cases: &[Case],
) -> Vec<bool> {
    let port = free_port();
    let settings = tls_settings(port, &stores.identity, &stores.trust)
        .with("secureClientPortAddress", "127.0.0.1");
    let settings = extra
        .iter()
        .fold(settings, |all, (key, value)| all.with(key, value));
    let _server = ServerProcess::start(Quorate::from_env(), settings);
    let mut config = stores.client_config();
    let verdicts = cases.iter().map(|case| {
        config.client_auth_cert_resolver = identity(case);
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_nodelay(true).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut stream = StreamOwned::new(connection(&config), socket);
        let outcome = stream
            .write_all(b"ruok")
            .and_then(|()| stream.read_exact(&mut [0; 4]));
        let error = outcome.err().map(|error| error.kind());
        assert_ne!(error, Some(ErrorKind::WouldBlock), "{}", case.label);
        error.is_none()
    });
    verdicts.collect()
}

/// Returns for each case whether the client completes a handshake with its owner.
pub(super) fn client_verdicts(stores: &Stores, cases: &[Case]) -> Vec<bool> {
    let config = stores.client_config();
    let verdicts = cases.iter().map(|case| {
        let server =
            ServerConfig::builder_with_provider(quorate_proto::certificate::provider().into())
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_no_client_auth()
                .with_cert_resolver(identity(case));
        let mut server = Connection::from(ServerConnection::new(Arc::new(server)).unwrap());
        let mut client = Connection::from(connection(&config));
        deliver(&mut client, &mut server).unwrap();
        deliver(&mut server, &mut client).is_ok() && !client.is_handshaking()
    });
    verdicts.collect()
}

fn connection(config: &ClientConfig) -> ClientConnection {
    ClientConnection::new(Arc::new(config.clone()), "localhost".try_into().unwrap()).unwrap()
}

/// Loads a chain without checking it.
fn identity(case: &Case) -> Arc<SingleCertAndKey> {
    let chain = CertificateDer::pem_file_iter(&case.file).unwrap();
    let key = PrivateKeyDer::Pkcs8(case.key.clone().into());
    let key = provider().key_provider.load_private_key(key).unwrap();
    Arc::new(CertifiedKey::new(chain.map(Result::unwrap).collect(), key).into())
}

fn deliver(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).unwrap();
    }
    let mut unread = &bytes[..];
    while !unread.is_empty() {
        to.read_tls(&mut unread).unwrap();
        to.process_new_packets()?;
    }
    Ok(())
}
