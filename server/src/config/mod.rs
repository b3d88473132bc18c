//! Server configuration: the keys and defaults of `zoo.cfg`, typed and validated.
//!
//! A [`Config`] holds the settings. [`Source`] reads them from a file, from JVM options in the
//! environment, and from flags. An application that embeds the server starts from
//! [`Config::embedded`], [`Config::new`] or [`Config::temporary`] and sets the fields. [`Setting::all`] lists every key with its default
//! and description. Invalid settings cause a [`ConfigError`], which lists every problem with its
//! line. Warnings, such as a key that has no effect, are [`Notice`]s.

mod auth_to_local;
mod digest_algorithm;
mod dual_stack;
pub(crate) mod dynamic;
mod effective;
pub(crate) mod embedded;
mod error;
pub(crate) mod file_url;
mod kerberos;
mod kerberos_logins;
mod load;
mod lookup;
#[cfg(test)]
mod reconfig_tests;
mod rules;
mod settings;
mod shell;
mod start_options;
#[cfg(test)]
mod tests;
mod tls;
mod types;
mod unsupported;
mod users;
mod values;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use quorate_proto::java::text;

pub use auth_to_local::AuthToLocal;
pub use digest_algorithm::DigestAlgorithm;
pub(crate) use dual_stack::ipv4_twin;
pub(crate) use dynamic::DataFacts;
#[doc(hidden)]
pub use dynamic::DynamicFiles;
pub(crate) use dynamic::reject_data_of_a_member;
pub use error::{ConfigError, Notice, Problem, ProblemKind, SettingOrigin};
pub(crate) use kerberos::{authorize_peer, peer_hosts, peer_target};
#[cfg(feature = "program")]
pub(crate) use kerberos_logins::ServiceKeys;
pub use load::{LoadedConfig, Source};
#[doc(hidden)]
pub use load::{PartialConfig, similar_key};
pub(crate) use lookup::look_up;
pub use settings::{Config, Scope, Setting};
#[cfg(feature = "program")]
pub(crate) use text::read_text;
pub use tls::TlsSettings;
pub(crate) use types::Embedding;
#[cfg(feature = "program")]
pub(crate) use types::is_secret;
pub use types::{ClientAuth, FourLetterWords, Secret};
pub use users::{SaslUsers, ServerLogins};

pub use crate::membership::{Ensemble, HostPort, Member, Members, PeerAddress, PeerType};
use crate::membership::{Membership, ServerId};
#[doc(hidden)]
pub use crate::membership::{bracketed, is_own_everywhere, is_wildcard};
#[doc(inline)]
pub use crate::storage::snapshot::Compression;
use crate::storage::{StorageOptions, VERSION_DIR, log::LogOptions};

/// Apache ZooKeeper accepts at least this much beyond `jute.maxbuffer`, regardless of
/// `jute.maxbuffer.extrasize`.
const MIN_EXTRA_BYTES: usize = 1024;

impl Config {
    /// Returns the default configuration for `data_dir`, with no client port and no AdminServer.
    pub fn new(data_dir: impl Into<PathBuf>) -> Config {
        Config {
            data_dir: data_dir.into(),
            admin_enabled: false,
            ..Config::blank()
        }
    }

    /// Returns the default configuration with a free loopback port and a new temporary data
    /// directory. The directory is removed when the last clone of the configuration is dropped.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn temporary() -> Result<Config, std::io::Error> {
        let scratch = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let mut config = Config::new(scratch.path());
        config.client_port = Some(0);
        config.client_port_address = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
        config.scratch = Some(Arc::new(scratch));
        Ok(config)
    }

    /// Returns whether an empty data directory becomes a new database without the file
    /// `initialize`.
    fn may_create_database(&self) -> bool {
        // No peer could notify a sole voter that its ensemble has grown.
        let voters = self.ensemble.as_ref().map(|it| it.members.voters().count());
        let needs_marker = self.unanimous_bootstrap && self.reconfig_enabled && voters == Some(1);
        self.db_autocreate && !needs_marker
    }

    /// Like [`Config::may_create_database`], but also considers the stored membership. This blocks.
    pub(crate) fn may_create_database_at_startup(&self) -> bool {
        let is_sole_voter = |ensemble: &Ensemble| {
            let effective =
                DynamicFiles::new(self).effective(ensemble.into(), DataFacts::default());
            effective.is_ok_and(|it| {
                let voters = it.committed.members.voters();
                voters.map(|(id, _)| id).eq([ensemble.my_id])
            })
        };
        let is_guarded = self.unanimous_bootstrap && self.reconfig_enabled;
        let needs_marker = is_guarded && self.ensemble.as_ref().is_some_and(is_sole_voter);
        self.may_create_database() && !needs_marker
    }

    /// Returns true if the settings are from the file that an embedded member has written.
    pub(crate) fn is_from_embedded_file(&self) -> bool {
        let own = self.data_dir.join(types::EMBEDDED_FILE);
        self.file.as_ref().is_some_and(|file| {
            file.ends_with(types::EMBEDDED_FILE)
                && file.canonicalize().ok() == own.canonicalize().ok()
        })
    }

    /// Returns the storage options for this configuration.
    #[doc(hidden)]
    pub fn storage_options(&self) -> StorageOptions {
        StorageOptions {
            data_dir: self.data_dir.clone(),
            log_dir: self.data_log_root().to_owned(),
            create_dirs: self.datadir_autocreate,
            create_database: self.may_create_database(),
            trust_empty_snapshot: self.snapshot_trust_empty,
            compression: self.snapshot_compression,
            digests: self.digest_enabled,
            snap_count: self.snap_count,
            snap_size_limit: self.snap_size_limit,
            log: LogOptions {
                preallocation: self.pre_alloc_size,
                size_limit: self.txn_log_size_limit,
                force_sync: self.force_sync,
                slow_sync: self.fsync_warning_threshold,
            },
            members: self.ensemble.as_ref().map(Membership::from),
        }
    }

    /// Returns the directory of the snapshots and epoch files: `version-2` in `data_dir`.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.data_dir.join(VERSION_DIR)
    }

    /// Returns the directory of the transaction log: `version-2` in `data_log_dir`, or else in
    /// `data_dir`.
    pub fn log_dir(&self) -> PathBuf {
        self.data_log_root().join(VERSION_DIR)
    }

    /// Returns the parent of [`Config::log_dir`].
    pub fn data_log_root(&self) -> &Path {
        self.data_log_dir.as_deref().unwrap_or(&self.data_dir)
    }

    /// Returns the bind address of the client port, if configured. Port 0 picks a free port.
    ///
    /// Without `clientPortAddress` the host is the wildcard `[::]`, which the server binds for both
    /// IPv4 and IPv6, falling back to `0.0.0.0` on a machine without IPv6.
    pub fn client_address(&self) -> Option<SocketAddr> {
        socket_address(self.client_port_address, self.client_port)
    }

    /// Returns the bind address of the secure client port, like [`Config::client_address`].
    pub fn secure_client_address(&self) -> Option<SocketAddr> {
        socket_address(self.secure_client_port_address, self.secure_client_port)
    }

    /// Returns the bind address of the AdminServer, like [`Config::client_address`].
    pub(crate) fn operators_address(&self) -> Option<SocketAddr> {
        socket_address(self.admin_address, self.admin_port).filter(|_| self.admin_enabled)
    }

    /// Returns the bind address of the Prometheus HTTP port, like [`Config::client_address`].
    pub fn prometheus_address(&self) -> Option<SocketAddr> {
        socket_address(self.metrics_address, self.metrics_port).filter(|_| self.prometheus_enabled)
    }

    /// Returns the bind address of the Prometheus HTTPS port, like [`Config::client_address`].
    pub fn secure_prometheus_address(&self) -> Option<SocketAddr> {
        let port = self.secure_metrics_port;
        socket_address(self.metrics_address, port).filter(|_| self.prometheus_enabled)
    }

    /// Returns true if the AdminServer accepts HTTPS.
    pub fn offers_https(&self) -> bool {
        self.admin_enabled && (self.admin_force_https || self.admin_port_unification)
    }

    /// Returns true if clients can use TLS.
    pub fn offers_tls(&self) -> bool {
        self.secure_client_port.is_some() || self.client_port_unification
    }

    /// Returns the enabled authentication schemes that prove an identity, unlike `ip`.
    pub(crate) fn provable_schemes(&self) -> Vec<&'static str> {
        let offered = [
            ("digest", self.digest_auth_enabled),
            ("sasl", self.offers_sasl()),
            ("x509", self.offers_tls()),
        ];
        let offered = offered.into_iter().filter(|(_, offered)| *offered);
        offered.map(|(scheme, _)| scheme).collect()
    }

    /// Returns true if clients must authenticate.
    pub(crate) fn demands_login(&self) -> bool {
        self.require_sasl || self.enforce_auth_enabled
    }

    /// Returns true if this scheme satisfies the authentication requirement.
    pub(crate) fn accepts_login_by(&self, scheme: &str) -> bool {
        if self.require_sasl {
            scheme == "sasl"
        } else {
            self.enforce_auth_schemes
                .iter()
                .any(|known| known == scheme)
        }
    }

    /// Returns true if this SASL user is a superuser.
    pub(crate) fn is_sasl_super_user(&self, user: &str) -> bool {
        let mut names = self
            .sasl_super_user
            .iter()
            .chain(&self.more_sasl_super_users);
        names.any(|name| name == user)
    }

    /// Returns true if this four-letter word is enabled. Read-only mode enables `isro`, which
    /// clients use to find a read-write server.
    pub(crate) fn answers(&self, word: &str) -> bool {
        self.four_letter_words.allows(word) || self.read_only_mode_enabled && word == "isro"
    }

    /// Returns whether clients may authenticate with the `ensemble` scheme.
    pub(crate) fn has_ensemble_scheme(&self) -> bool {
        self.ensemble_provider || !self.ensemble_auth_names.is_empty()
    }

    /// Returns the range of session timeouts that a client can negotiate.
    pub fn session_timeouts(&self) -> RangeInclusive<Duration> {
        let shortest = self.min_session_timeout.unwrap_or(self.tick_time * 2);
        let longest = self.max_session_timeout.unwrap_or(self.tick_time * 20);
        shortest..=longest
    }

    /// Returns the maximum transaction size in bytes that every member, including an Apache server,
    /// accepts from its leader.
    pub(crate) fn longest_txn(&self) -> usize {
        let extra = self.jute_max_buffer_extra_size;
        let extra = extra.unwrap_or(self.jute_max_buffer).max(MIN_EXTRA_BYTES);
        self.jute_max_buffer.saturating_add(extra)
    }

    /// Returns this server's id: `myid` in an ensemble, or 0 if it is standalone.
    pub fn server_id(&self) -> ServerId {
        let ensemble = self.ensemble.as_ref();
        ensemble.map_or(ServerId(0), |ensemble| ensemble.my_id)
    }

    /// Returns this server's entry among the members, if it has one.
    #[doc(hidden)]
    pub fn own_member(&self) -> Option<&Member> {
        let ensemble = self.ensemble.as_ref()?;
        ensemble.members.servers.get(&ensemble.my_id)
    }

    /// Validates the configuration.
    ///
    /// # Errors
    /// Returns every problem found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        ConfigError::check(self.problems())
    }
}

/// Returns the bind address if a port is set. The host defaults to the wildcard.
fn socket_address(host: Option<IpAddr>, port: Option<u16>) -> Option<SocketAddr> {
    let host = host.unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
    Some(SocketAddr::new(host, port?))
}
