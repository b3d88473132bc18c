//! The TLS context: this server's certificate and key, and its trusted CAs.

use std::fs;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use quorate_proto::certificate::{Shown, TrustStore, identity};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ServerConfig, ServerConnection,
    SupportedCipherSuite, SupportedProtocolVersion, version,
};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::revocation::{self, RevocationLists};
use super::stores::{StoreFile, Stores};
use super::verifier::{Verifier, describe};
use super::{
    Certificate, CertificateEnds, ClientCertPolicy, OwnCertificate, Session, TlsError, Usage,
    ValidityProblem, certificate,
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
    /// The certificate for incoming connections, and the one for outgoing ones if that is separate.
    certificates: Vec<OwnCertificate>,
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

    /// Returns the reason why peers will reject a certificate of this server, if there is one.
    pub(crate) fn fault(&self) -> Option<String> {
        self.certificates()
            .iter()
            .find_map(|own| self.fault_of(own))
    }

    fn fault_of(&self, own: &OwnCertificate) -> Option<String> {
        let certificate = &own.certificate;
        let untimely = certificate.untimely(SystemTime::now());
        if let Some(fault @ (ValidityProblem::Expired(_) | ValidityProblem::TooEarly(_))) = untimely
        {
            return Some(fault.to_string());
        }
        if self.cert_policy == ClientCertPolicy::Servers {
            if !own.usage.is_allowed_by(certificate) {
                return Some(format!("it needs the extended key {}", own.usage.names()));
            }
            if let Some(rejection) = &certificate.rejection {
                return Some(rejection.clone());
            }
        }
        if own.usage == Usage::Outgoing && !self.settings.verify_client_host_name {
            return None;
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

    /// Returns this server's certificates, starting with the one for incoming connections.
    pub(crate) fn certificates(&self) -> Vec<OwnCertificate> {
        self.loaded.read().certificates.clone()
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
    /// invalid. Logs when a certificate needs renewal, and records the first expiry in `ends`.
    pub(crate) async fn reload_on_change(self: Arc<Self>, ends: Arc<CertificateEnds>) {
        let mut failed = Vec::new();
        let mut told = [None, None];
        loop {
            let certificates = self.certificates();
            let all_ends = certificates.iter().map(|own| own.certificate.valid_until);
            ends.lock()
                .extend(all_ends.min().map(|end| (self.prefix, end)));
            for (own, told) in certificates.iter().zip(&mut told) {
                *told = self.watch_certificate(own, told.as_deref());
            }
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

    /// Returns a certificate's problem, if any, and logs it unless it equals `told`.
    fn watch_certificate(&self, own: &OwnCertificate, told: Option<&str>) -> Option<String> {
        let (file, keys) = (own.file.display(), self.prefix);
        if let Some(fault) = self.fault_of(own) {
            if told != Some(&*fault) {
                tracing::error!(
                    %file, keys,
                    "peers will reject this server's certificate: {fault}. Replace the file; no \
                     restart is needed"
                );
            }
            return Some(fault);
        }
        let soon = own.certificate.untimely(SystemTime::now())?.to_string();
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

/// The content of a key store.
struct Identity<'a> {
    store: &'a StoreFile<'a>,
    key: PrivateKeyDer<'static>,
    chain: Vec<CertificateDer<'static>>,
    certificate: Certificate,
}

impl<'a> Identity<'a> {
    fn read(store: &'a StoreFile<'a>) -> Result<Self, TlsError> {
        let (key, chain) = store.read_identity()?;
        let certificate = chain.first().and_then(certificate::read);
        let certificate =
            certificate.ok_or_else(|| store.unusable("the file has no certificate for its key"))?;
        Ok(Identity {
            store,
            key,
            chain,
            certificate,
        })
    }

    /// Returns the certificate, and how a peer with the same settings would judge it.
    fn assessed(&self, usage: Usage, verifiers: &Verifiers) -> OwnCertificate {
        let mut certificate = self.certificate.clone();
        assess(&mut certificate, &self.chain, usage, verifiers);
        OwnCertificate {
            certificate,
            usage,
            file: self.store.path.to_owned(),
        }
    }

    fn unusable(&self, error: &rustls::Error) -> TlsError {
        self.store.unusable(explain(error))
    }
}

/// The verifiers of the remote certificates on incoming and on outgoing connections.
struct Verifiers {
    incoming: Arc<Verifier>,
    outgoing: Arc<Verifier>,
}

impl Verifiers {
    fn load(
        settings: &TlsSettings,
        prefix: &str,
        cert_policy: ClientCertPolicy,
        provider: &CryptoProvider,
        crl_files: &[PathBuf],
    ) -> Result<Self, TlsError> {
        if settings.lacks_trust_store() {
            let what = "not set; specify the file with the trusted CA certificates";
            return Err(TlsError::new(format!("{prefix}trustStore.location"), what));
        }
        let verifier = |store: Option<&StoreFile<'_>>| {
            let trust_store = trust_store(store, provider)?;
            Ok(Arc::new(Verifier {
                subjects: trust_store.subjects(),
                trust_store,
                revocation: RevocationLists::load(settings, prefix, crl_files)?,
                client_auth: settings.client_auth,
                admits_only_servers: cert_policy == ClientCertPolicy::Servers
                    && !settings.separates_directions(),
            }))
        };
        let stores = Stores::of(settings, prefix);
        let outgoing = verifier(stores.trust.as_ref())?;
        let incoming = match &stores.incoming_trust {
            Some(store) => verifier(Some(store))?,
            None => Arc::clone(&outgoing),
        };
        Ok(Verifiers { incoming, outgoing })
    }
}

fn load(
    settings: &TlsSettings,
    prefix: &str,
    cert_policy: ClientCertPolicy,
) -> Result<Loaded, TlsError> {
    let stores = Stores::of(settings, prefix);
    // A file's version is read before its content, so that a change during loading triggers
    // another reload.
    let mut files = stores.files();
    let mut known = versions(&files);
    let incoming = Identity::read(stores.key.as_ref().ok_or_else(|| {
        let what = "not set; specify the file with this server's certificate and key";
        TlsError::new(format!("{prefix}keyStore.location"), what)
    })?)?;
    let separate = stores
        .outgoing_key
        .as_ref()
        .map(Identity::read)
        .transpose()?;
    let chains = separate.iter().chain([&incoming]).flat_map(|it| &it.chain);
    let crl_files = revocation::files(settings, &Vec::from_iter(chains.cloned()));
    known.extend(versions(&crl_files));
    let provider = Arc::new(provider(settings, prefix)?);
    let verifiers = Verifiers::load(settings, prefix, cert_policy, &provider, &crl_files)?;
    files.extend(crl_files);
    let certificates = match &separate {
        None => vec![incoming.assessed(Usage::Both, &verifiers)],
        Some(outgoing) => vec![
            incoming.assessed(Usage::Incoming, &verifiers),
            outgoing.assessed(Usage::Outgoing, &verifiers),
        ],
    };
    let protocols = protocols(settings, prefix)?;
    let outgoing = separate.as_ref().unwrap_or(&incoming);
    let resolver = |own: &Identity<'_>| {
        let resolver = identity(own.chain.clone(), own.key.clone_key(), &provider);
        resolver.map_err(|error| own.unusable(&error))
    };
    let mut accepting = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&protocols)
        .map_err(|error| incoming.unusable(&error))?
        .with_client_cert_verifier(verifiers.incoming)
        .with_cert_resolver(resolver(&incoming)?);
    let mut connecting = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&protocols)
        .map_err(|error| outgoing.unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(verifiers.outgoing)
        .with_client_cert_resolver(resolver(outgoing)?);
    // A resumed session skips the verifier, although its certificate may have expired or been revoked.
    accepting.session_storage = Arc::new(NoServerSessionStorage {});
    connecting.resumption = Resumption::disabled();
    Ok(Loaded {
        accepting: Arc::new(accepting),
        connecting: Arc::new(connecting),
        certificates,
        files,
        versions: known,
    })
}

/// Records how a peer with the same settings would judge a certificate of this server.
fn assess(
    certificate: &mut Certificate,
    chain: &[CertificateDer<'_>],
    usage: Usage,
    verifiers: &Verifiers,
) {
    let [own, intermediates @ ..] = chain else {
        return;
    };
    let asks_clients = verifiers.incoming.client_auth != ClientAuth::None;
    if asks_clients {
        certificate.is_beside_authority = verifiers
            .incoming
            .trust_store
            .certificates()
            .iter()
            .any(certificate::is_authority);
    }
    let is_valid_now = matches!(
        certificate.untimely(SystemTime::now()),
        None | Some(ValidityProblem::EndsSoon(_))
    );
    let is_server = certificate.for_servers && usage != Usage::Outgoing;
    let is_client = certificate.for_clients && usage != Usage::Incoming && asks_clients;
    let roles = [
        (Shown::ByServer, &verifiers.outgoing, is_server),
        (Shown::ByClient, &verifiers.incoming, is_client),
    ];
    for (shown, verifier, _) in roles.into_iter().filter(|role| role.2 && is_valid_now) {
        match verifier.verify(own, shown, intermediates, UnixTime::now()) {
            Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                certificate.is_trusted_here = !asks_clients;
            }
            Err(error) => certificate.rejection = Some(explain(&error)),
            Ok(()) => {}
        }
    }
}

/// Loads a trust store. Without a file, it trusts nothing.
fn trust_store(
    store: Option<&StoreFile<'_>>,
    provider: &CryptoProvider,
) -> Result<TrustStore, TlsError> {
    let mut trusted = TrustStore::new(provider.signature_verification_algorithms);
    let Some(store) = store else {
        return Ok(trusted);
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
