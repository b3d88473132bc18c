//! The TLS context: this server's certificate and key, and its trusted CAs.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use quorate_proto::certificate::{Shown, TrustStore, identity};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ServerConfig, ServerConnection,
    SupportedCipherSuite, SupportedProtocolVersion, version,
};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::revocation::{self, RevocationLists};
use super::stores::StoreFile;
use super::verifier::{Verifier, describe};
use super::{
    Certificate, CertificateEnds, ClientCertPolicy, Session, TlsError, ValidityProblem, certificate,
};
use crate::blocking::assert_may_block;
use crate::config::{ClientAuth, TlsSettings};

/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of threads on which the handshakes of one context read CRLs.
const MAX_CRL_READERS: usize = 8;

/// The certificate, key and trusted CAs for one kind of port. They are reloaded when their files
/// change, which affects only new connections.
#[derive(Debug)]
pub(crate) struct Tls {
    settings: TlsSettings,
    /// The prefix of the settings' keys.
    prefix: &'static str,
    cert_policy: ClientCertPolicy,
    /// This server's host names, if its certificate must cover them.
    hosts: Vec<String>,
    loaded: RwLock<Loaded>,
    /// Present if a handshake may read the CRL that the peer's certificate names.
    crl_readers: Option<Arc<Semaphore>>,
}

/// The loaded contents of the files.
#[derive(Debug, Clone)]
struct Loaded {
    accepting: Arc<ServerConfig>,
    connecting: Arc<ClientConfig>,
    certificate: Certificate,
    /// The files that were read, and their versions.
    files: Vec<PathBuf>,
    versions: Vec<FileVersion>,
}

/// A file's modification time and length; `None` if it is missing.
type FileVersion = Option<(SystemTime, u64)>;

impl Tls {
    /// Loads the files named by the settings with this prefix.
    ///
    /// # Errors
    ///
    /// Fails if a file is missing, unreadable, or inconsistent with the others.
    pub(crate) fn load(
        settings: &TlsSettings,
        prefix: &'static str,
        cert_policy: ClientCertPolicy,
    ) -> Result<Self, TlsError> {
        let has_readers = revocation::uses_distribution_points(settings);
        Ok(Tls {
            crl_readers: has_readers.then(|| Arc::new(Semaphore::new(MAX_CRL_READERS))),
            loaded: RwLock::new(load(settings, prefix, cert_policy)?),
            settings: settings.clone(),
            prefix,
            cert_policy,
            hosts: Vec::new(),
        })
    }

    /// Sets the host names that this server's certificate must cover.
    pub(crate) fn set_hosts(&mut self, hosts: Vec<String>) {
        self.hosts = hosts;
    }

    /// Returns the reason why peers will reject this server's certificate, if there is one.
    pub(crate) fn fault(&self) -> Option<String> {
        let certificate = self.certificate();
        let untimely = certificate.untimely(SystemTime::now());
        if let Some(fault @ (ValidityProblem::Expired(_) | ValidityProblem::TooEarly(_))) = untimely
        {
            return Some(fault.to_string());
        }
        if self.cert_policy == ClientCertPolicy::Servers
            && !(certificate.for_servers && certificate.for_clients)
        {
            let fault = "it needs the extended key usages serverAuth and clientAuth";
            return Some(fault.to_owned());
        }
        if self.cert_policy == ClientCertPolicy::Servers
            && let Some(rejection) = &certificate.rejection
        {
            return Some(rejection.clone());
        }
        // This runs every second, which is too often for a DNS lookup.
        let has_name =
            |host: &str| self.settings.allow_reverse_dns && host.parse::<IpAddr>().is_ok();
        let mut hosts = self.hosts.iter();
        let missing = hosts.find(|host| !certificate.covers(host) && !has_name(host))?;
        Some(format!(
            "it is valid for {}, and not for {missing}, the host in this member's server.N line",
            certificate.hosts.join(", ")
        ))
    }

    /// Returns this server's certificate.
    pub(crate) fn certificate(&self) -> Certificate {
        self.loaded.read().certificate.clone()
    }

    /// Starts a TLS session for an incoming connection.
    pub(crate) fn accept(&self) -> io::Result<Session> {
        let config = Arc::clone(&self.loaded.read().accepting);
        let connection = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Session::new(connection.into(), self.crl_readers.clone()))
    }

    /// Starts a TLS session for an outgoing connection.
    pub(crate) fn connect(&self, host: &str) -> io::Result<Session> {
        let config = Arc::clone(&self.loaded.read().connecting);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connection = ClientConnection::new(config, name).map_err(io::Error::other)?;
        Ok(Session::new(connection.into(), self.crl_readers.clone()))
    }

    /// Reloads the files whenever they change, keeping the old contents if the new ones are
    /// invalid. Logs when the certificate needs renewal, and records its expiry in `ends`.
    pub(crate) async fn reload_on_change(self: Arc<Self>, ends: Arc<CertificateEnds>) {
        let mut failed = Vec::new();
        let mut told = None::<String>;
        loop {
            told = self.watch_certificate(&ends, told.as_deref());
            sleep(RELOAD_INTERVAL).await;
            let this = Arc::clone(&self);
            match spawn_blocking(move || this.reload_if_changed(failed)).await {
                Ok(versions) => failed = versions,
                Err(_) => return,
            }
        }
    }

    /// Reloads the files if they have changed, unless these versions have `failed` to load. Returns
    /// the versions that failed last. This blocks.
    fn reload_if_changed(&self, failed: Vec<FileVersion>) -> Vec<FileVersion> {
        assert_may_block();
        let files = self.loaded.read().files.clone();
        let versions = versions(&files);
        if versions == self.loaded.read().versions || versions == failed {
            return failed;
        }
        match load(&self.settings, self.prefix, self.cert_policy) {
            Ok(loaded) => {
                tracing::info!(keys = self.prefix, "reloaded TLS certificates");
                *self.loaded.write() = loaded;
                failed
            }
            Err(error) => {
                tracing::error!(%error, "failed to reload TLS certificates; keeping the old ones");
                versions
            }
        }
    }

    /// Returns the current certificate's problem, if any, and logs it unless it equals `told`.
    fn watch_certificate(&self, ends: &CertificateEnds, told: Option<&str>) -> Option<String> {
        let certificate = self.certificate();
        ends.lock().insert(self.prefix, certificate.valid_until);
        let file = self.settings.key_store.as_deref().unwrap_or(Path::new(""));
        let file = file.display();
        let keys = self.prefix;
        if let Some(fault) = self.fault() {
            if told != Some(&*fault) {
                tracing::error!(
                    %file, keys,
                    "peers will reject this server's certificate: {fault}. Replace the file; no \
                     restart is needed"
                );
            }
            return Some(fault);
        }
        let soon = certificate.untimely(SystemTime::now())?.to_string();
        if told != Some(&*soon) {
            tracing::warn!(%file, keys, "this server's certificate should be renewed: {soon}");
        }
        Some(soon)
    }
}

fn versions(files: &[PathBuf]) -> Vec<FileVersion> {
    let version = |file: &PathBuf| {
        let metadata = fs::metadata(file).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    files.iter().map(version).collect()
}

/// Returns the stores, and the files with their keys and passwords.
fn store_files(settings: &TlsSettings) -> Vec<PathBuf> {
    let files = [
        &settings.key_store,
        &settings.key_file,
        &settings.key_store_password_file,
        &settings.trust_store,
        &settings.trust_store_password_file,
    ];
    files.into_iter().flatten().cloned().collect()
}

fn load(
    settings: &TlsSettings,
    prefix: &str,
    cert_policy: ClientCertPolicy,
) -> Result<Loaded, TlsError> {
    // A file's version is read before its content, so that a change during loading triggers
    // another reload.
    let mut files = store_files(settings);
    let mut known = versions(&files);
    let key_store = settings.key_store.as_deref().ok_or_else(|| {
        let what = "not set; specify the file with this server's certificate and key";
        TlsError::new(format!("{prefix}keyStore.location"), what)
    })?;
    let store = StoreFile {
        keys: &format!("{prefix}keyStore"),
        path: key_store,
        password: settings.key_store_password.as_ref(),
        password_file: settings.key_store_password_file.as_deref(),
    };
    let (key, chain) = store.read_identity(settings.key_file.as_deref())?;
    let certificate = chain.first().and_then(certificate::read);
    let mut certificate =
        certificate.ok_or_else(|| store.unusable("the file has no certificate for its key"))?;
    let crl_files = revocation::files(settings, &chain);
    known.extend(versions(&crl_files));
    let provider = Arc::new(provider(settings, prefix)?);
    let trust_store = trust_store(settings, prefix, &provider)?;
    let verifier = Arc::new(Verifier {
        subjects: trust_store.subjects(),
        trust_store,
        revocation: RevocationLists::load(settings, prefix, &crl_files)?,
        client_auth: settings.client_auth,
        cert_policy,
    });
    files.extend(crl_files);
    assess(&mut certificate, &chain, &verifier);
    let protocols = protocols(settings, prefix)?;
    let unusable = |error: rustls::Error| store.unusable(explain(&error));
    let identity = identity(chain, key, &provider).map_err(unusable)?;
    let mut accepting = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&protocols)
        .map_err(unusable)?
        .with_client_cert_verifier(Arc::clone(&verifier) as _)
        .with_cert_resolver(Arc::clone(&identity) as _);
    let mut connecting = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&protocols)
        .map_err(unusable)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::clone(&verifier) as _)
        .with_client_cert_resolver(identity);
    // A resumed session skips the verifier, although its certificate may have expired or been revoked.
    accepting.session_storage = Arc::new(NoServerSessionStorage {});
    connecting.resumption = Resumption::disabled();
    Ok(Loaded {
        accepting: Arc::new(accepting),
        connecting: Arc::new(connecting),
        certificate,
        files,
        versions: known,
    })
}

/// Records how a peer with the same settings would judge this server's certificate.
fn assess(certificate: &mut Certificate, chain: &[CertificateDer<'_>], verifier: &Verifier) {
    let [own, intermediates @ ..] = chain else {
        return;
    };
    let asks_clients = verifier.client_auth != ClientAuth::None;
    if asks_clients {
        certificate.is_beside_authority = verifier
            .trust_store
            .certificates()
            .iter()
            .any(certificate::is_authority);
    }
    let is_valid_now = matches!(
        certificate.untimely(SystemTime::now()),
        None | Some(ValidityProblem::EndsSoon(_))
    );
    let roles = [
        (Shown::ByServer, certificate.for_servers),
        (Shown::ByClient, certificate.for_clients && asks_clients),
    ];
    for (shown, _) in roles.into_iter().filter(|role| role.1 && is_valid_now) {
        match verifier.verify(own, shown, intermediates, UnixTime::now()) {
            Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                certificate.is_trusted_here = !asks_clients;
            }
            Err(error) => certificate.rejection = Some(explain(&error)),
            Ok(()) => {}
        }
    }
}

/// Loads the trust store.
fn trust_store(
    settings: &TlsSettings,
    prefix: &str,
    provider: &CryptoProvider,
) -> Result<TrustStore, TlsError> {
    let mut trusted = TrustStore::new(provider.signature_verification_algorithms);
    let Some(path) = &settings.trust_store else {
        if settings.client_auth == ClientAuth::None {
            return Ok(trusted);
        }
        let what = "not set; specify the file with the trusted CA certificates";
        return Err(TlsError::new(format!("{prefix}trustStore.location"), what));
    };
    let store = StoreFile {
        keys: &format!("{prefix}trustStore"),
        path,
        password: settings.trust_store_password.as_ref(),
        password_file: settings.trust_store_password_file.as_deref(),
    };
    for certificate in store.read_authorities()? {
        let added = trusted.add(certificate);
        added.map_err(|error| store.unusable(explain(&error)))?;
    }
    Ok(trusted)
}

fn explain(error: &rustls::Error) -> String {
    match error {
        rustls::Error::InconsistentKeys(_) => {
            "the private key does not match the first certificate".to_owned()
        }
        rustls::Error::InvalidCertificate(error) => format!("the certificate {}", describe(error)),
        rustls::Error::General(reason) => reason.clone(),
        error => error.to_string(),
    }
}

/// Returns the enabled TLS versions.
fn protocols(
    settings: &TlsSettings,
    prefix: &str,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let names = match &settings.protocol {
        Some(protocol) if settings.enabled_protocols.is_empty() => std::slice::from_ref(protocol),
        _ => &settings.enabled_protocols,
    };
    let all = [&version::TLS13, &version::TLS12];
    if names.is_empty() {
        return Ok(all.into());
    }
    let mut known = Vec::new();
    for name in names {
        match name.as_str() {
            // Java's name for all versions.
            "TLS" => known.extend(all),
            "TLSv1.3" => known.push(&version::TLS13),
            "TLSv1.2" => known.push(&version::TLS12),
            _ => tracing::warn!(%name, "ignoring unsupported TLS version"),
        }
    }
    if known.is_empty() {
        let reason = "none of these versions is supported; use TLSv1.2 or TLSv1.3";
        let key = if settings.enabled_protocols.is_empty() {
            "protocol"
        } else {
            "enabledProtocols"
        };
        return Err(TlsError::new(format!("{prefix}{key}"), reason));
    }
    Ok(known)
}

/// Returns the crypto provider, limited to the configured cipher suites.
fn provider(settings: &TlsSettings, prefix: &str) -> Result<CryptoProvider, TlsError> {
    let mut provider = quorate_proto::certificate::provider();
    if settings.cipher_suites.is_empty() {
        return Ok(provider);
    }
    let mut suites = Vec::new();
    for name in &settings.cipher_suites {
        // Rustls uses the IANA names, except for a version prefix on TLS 1.3 suites.
        let is_it = |suite: &&SupportedCipherSuite| {
            format!("{:?}", suite.suite()).replacen("TLS13_", "TLS_", 1) == *name
        };
        match provider.cipher_suites.iter().find(is_it) {
            Some(suite) => suites.push(*suite),
            None => tracing::warn!(%name, "ignoring unsupported cipher suite"),
        }
    }
    if suites.is_empty() {
        let reason = "none of these cipher suites is supported";
        return Err(TlsError::new(format!("{prefix}ciphersuites"), reason));
    }
    provider.cipher_suites = suites;
    Ok(provider)
}

#[cfg(test)]
mod tests {
    use quorate_testkit::tls::Authority;

    use super::*;
    use crate::config::Config;

    #[test]
    fn server_keeps_no_state_for_resuming_a_session() {
        let authority = Authority::new();
        let mut settings = Config::new("").quorum_tls;
        settings.key_store = Some(authority.issue("localhost").both);
        settings.trust_store = Some(authority.file.clone());
        let loaded = load(&settings, "ssl.", ClientCertPolicy::Servers).unwrap();
        assert!(!loaded.accepting.session_storage.can_cache());
        assert!(!loaded.accepting.ticketer.enabled());
    }
}
