//! The table of settings, with the field, key, default, unit and description of each. It generates
//! the [`Config`] struct, its defaults, the `zoo.cfg` reader and the list of keys.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::{Arc, LazyLock},
    time::Duration,
};

use tempfile::TempDir;

use super::{
    DigestAlgorithm,
    auth_to_local::AuthToLocal,
    kerberos_logins::KerberosLogins,
    tls::TlsSettings,
    types::{Embedding, FourLetterWords, Secret},
    users::{SaslUsers, ServerLogins},
    values,
};
use crate::membership::{Ensemble, PeerType};
use crate::storage::snapshot::Compression;

/// Where a key may be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Only in `zoo.cfg`, under its bare name.
    File,
    /// In `zoo.cfg`, with or without the prefix `zookeeper.`, and as the JVM property
    /// `zookeeper.KEY`.
    Property,
    /// In `zoo.cfg` and as a JVM property, both under its bare name.
    Jvm,
}

/// The definition of one setting.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The key as written in `zoo.cfg`.
    pub key: &'static str,
    /// Where the key may be set.
    pub scope: Scope,
    /// The unit of a bare number, or the allowed values. Empty if neither applies.
    pub unit: &'static str,
    /// The lines of the description.
    lines: &'static [&'static str],
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
    pub(super) show: fn(&Config) -> String,
}

impl Setting {
    /// Returns all settings, grouped by topic.
    pub fn all() -> &'static [Setting] {
        static ALL: LazyLock<Vec<Setting>> =
            LazyLock::new(|| [SETTINGS, METRICS_TLS, CLIENT_TLS, QUORUM_TLS].concat());
        &ALL
    }

    /// Returns the setting's description.
    pub fn meaning(&self) -> String {
        let lines: Vec<&str> = self.lines.iter().map(|line| line.trim()).collect();
        lines.join(" ")
    }

    /// Returns the default in the syntax of `zoo.cfg`; empty for "not set".
    pub fn default_text(&self) -> String {
        (self.show)(&Config::blank())
    }

    /// Returns the value in `config` in the syntax of `zoo.cfg`; empty for "not set". Secrets are
    /// shown as `(hidden)`.
    pub fn text_in(&self, config: &Config) -> String {
        (self.show)(config)
    }
}

macro_rules! settings {
    ($(
        $(#[doc = $line:literal])+
        $key:literal $scope:ident $format:ident => $field:ident: $type:ty = $default:expr;
    )+) => {
        /// The configuration of a server.
        ///
        /// The fields are named after their `zoo.cfg` keys. Load it from a file with
        /// [`Source`](super::Source), or build it in code:
        ///
        /// ```
        /// use std::time::Duration;
        /// use quorate_server::config::Config;
        ///
        /// let mut config = Config::new("/var/lib/quorate");
        /// config.client_port = Some(2181);
        /// config.tick_time = Duration::from_secs(2);
        /// config.validate()?;
        /// assert_eq!(*config.session_timeouts().start(), Duration::from_secs(4));
        /// # Ok::<(), quorate_server::config::ConfigError>(())
        /// ```
        #[derive(Debug, Clone)]
        #[non_exhaustive]
        pub struct Config {
            $(
                $(#[doc = $line])+
                #[doc = concat!("\n\nKey `", $key, "`; default `", stringify!($default), "`.")]
                pub $field: $type,
            )+
            /// The SASL users, including those loaded from files.
            pub sasl_users: SaslUsers,
            /// Additional SASL superusers; keys `superUser.ANY`.
            pub more_sasl_super_users: Vec<String>,
            /// The SASL credentials for authentication between servers, including those loaded from
            /// files.
            pub server_logins: ServerLogins,
            /// The Kerberos principals and keytabs in the JAAS file.
            pub(crate) kerberos: KerberosLogins,
            /// Whether an `authProvider.*` key names the provider of the `ensemble` scheme.
            pub(super) ensemble_provider: bool,
            /// TLS settings for clients; keys `ssl.*`.
            pub client_tls: TlsSettings,
            /// TLS settings for peers; keys `ssl.quorum.*`.
            pub quorum_tls: TlsSettings,
            /// TLS settings for the Prometheus port; keys `metricsProvider.ssl.*`.
            pub metrics_tls: TlsSettings,
            /// The ensemble that this server belongs to, or `None` if it is standalone.
            ///
            /// Keys `server.N`, `group.G`, `weight.N`, and the file `myid`.
            pub ensemble: Option<Ensemble>,
            /// The file that the configuration was read from, or `None` if it was built in code.
            pub file: Option<PathBuf>,
            /// Set if the member runs inside the replica of an application.
            pub(crate) embedding: Option<Embedding>,
            /// Keeps a temporary data directory until the last clone of the settings is dropped.
            pub(super) scratch: Option<Arc<TempDir>>,
        }

        impl Config {
            /// Returns the defaults, without a data directory.
            pub(super) fn blank() -> Config {
                Config {
                    $($field: $default,)+
                    sasl_users: SaslUsers::default(),
                    more_sasl_super_users: Vec::new(),
                    server_logins: ServerLogins::default(),
                    kerberos: KerberosLogins::default(),
                    ensemble_provider: false,
                    client_tls: TlsSettings::new(false),
                    quorum_tls: TlsSettings::new(true),
                    metrics_tls: TlsSettings::new(false),
                    ensemble: None,
                    file: None,
                    embedding: None,
                    scratch: None,
                }
            }
        }

        static SETTINGS: &[Setting] = &[$(
            Setting {
                key: $key,
                scope: Scope::$scope,
                unit: values::$format.unit,
                lines: &[$($line),+],
                set: |config, text| {
                    config.$field = (values::$format.parse)(text)?;
                    Ok(())
                },
                show: |config| (values::$format.show)(&config.$field),
            },
        )+];
    };
}

settings! {
    /// Directory for snapshots, `myid`, the epoch files and, unless `dataLogDir` is set, the
    /// transaction log. Required.
    "dataDir" File DIRECTORY => data_dir: PathBuf = PathBuf::new();
    /// Directory for the transaction log. A dedicated disk speeds up writes.
    "dataLogDir" File OPTIONAL_PATH => data_log_dir: Option<PathBuf> = None;
    /// Creates missing data directories at startup.
    "datadir.autocreate" Property PROPERTY_SWITCH => datadir_autocreate: bool = true;
    /// Treats an empty data directory as a new server. If false, it counts as data loss unless a
    /// file `initialize` exists next to `version-2`.
    "db.autocreate" Property PROPERTY_SWITCH => db_autocreate: bool = true;
    /// A member without data votes only once it has heard from all other voters, so a new ensemble
    /// needs all of them. A sole voter with `reconfigEnabled` needs the file `initialize`.
    "unanimousBootstrap" File SWITCH => unanimous_bootstrap: bool = false;

    /// Client port; 0 picks a free port. If unset, the port is not opened.
    "clientPort" File PORT => client_port: Option<u16> = None;
    /// Bind address of the client port; all addresses if unset.
    "clientPortAddress" File HOST => client_port_address: Option<IpAddr> = None;
    /// Client port for TLS; 0 picks a free port. Requires `ssl.keyStore.location`.
    "secureClientPort" File PORT => secure_client_port: Option<u16> = None;
    /// Bind address of the secure client port; all addresses if unset.
    "secureClientPortAddress" File HOST => secure_client_port_address: Option<IpAddr> = None;
    /// Accepts both TLS and plaintext on `clientPort`.
    "client.portUnification" Property PROPERTY_SWITCH => client_port_unification: bool = false;
    /// Certificate subject of a superuser, such as `CN=admin,O=Example`.
    "X509AuthenticationProvider.superUser" Property OPTIONAL_NAME => x509_super_user: Option<String> = None;
    /// TCP listen backlog of the client port.
    "clientPortListenBacklog" File COUNT_OR_OFF => client_port_listen_backlog: Option<u32> = None;
    /// Maximum connections per client address and port; excess ones are closed immediately.
    "maxClientCnxns" File COUNT_OR_OFF => max_client_cnxns: Option<u32> = Some(60);
    /// Maximum connections per client port; excess ones are closed immediately.
    "maxCnxns" Property COUNT_OR_OFF => max_cnxns: Option<u32> = None;
    /// Size of the token bucket for opening or resuming sessions; 0 is unlimited. Without a token,
    /// a connection is closed. Below half the tokens, competing addresses take turns.
    "connection_throttle_tokens" Property COUNT => connection_throttle_tokens: u32 = 0;
    /// Refill interval of the token bucket.
    "connection_throttle_fill_time" Property MILLIS => connection_throttle_fill_time: Duration = Duration::from_millis(1);
    /// Tokens added per refill.
    "connection_throttle_fill_count" Property COUNT => connection_throttle_fill_count: u32 = 1;
    /// Enables TCP keepalive on client connections.
    "clientTcpKeepAlive" Property PROPERTY_SWITCH => client_tcp_keep_alive: bool = false;
    /// Timeout for connections without a session, which are closed after one to two times this
    /// value.
    "nio.sessionlessCnxnTimeout" Property MILLIS => sessionless_cnxn_timeout: Duration = Duration::from_millis(10_000);
    /// Enabled four-letter words; `*` for all. `srvr` is always enabled, and so is `isro` with
    /// `readonlymode.enabled`.
    "4lw.commands.whitelist" Property WORDS => four_letter_words: FourLetterWords = FourLetterWords::from_list("");

    /// Length of a tick, the unit of session expiry and of `initLimit` and `syncLimit`.
    "tickTime" File MILLIS => tick_time: Duration = Duration::from_millis(3000);
    /// Minimum session timeout; 2 ticks if unset.
    "minSessionTimeout" File MILLIS_OR_DEFAULT => min_session_timeout: Option<Duration> = None;
    /// Maximum session timeout; 20 ticks if unset.
    "maxSessionTimeout" File MILLIS_OR_DEFAULT => max_session_timeout: Option<Duration> = None;

    /// Maximum request size. Clients need the same setting to read and write znodes this large.
    "jute.maxbuffer" Jvm BYTES => jute_max_buffer: usize = 0xf_ffff;
    /// Bytes by which a transaction may exceed `jute.maxbuffer`; defaults to that value. Larger
    /// writes are rejected. Must be the same on all servers.
    "jute.maxbuffer.extrasize" Property OPTIONAL_BYTES => jute_max_buffer_extra_size: Option<usize> = None;
    /// Size at which an incoming request counts as large.
    "largeRequestThreshold" Property BYTES_OR_OFF => large_request_threshold: Option<u64> = None;
    /// Maximum total size of large requests. A connection that exceeds it is closed.
    "largeRequestMaxBytes" Property BYTES_COUNT => large_request_max_bytes: u64 = 100 * 1024 * 1024;
    /// Maximum in-flight requests on the server. Above it, connections with a pending response are
    /// not read. In-flight requests of 4 KiB or more are also limited to 2 MiB, and those of 64 KiB
    /// or more to another 2 MiB.
    "globalOutstandingLimit" Property COUNT => global_outstanding_limit: u32 = 1000;
    /// Maximum operations in a multiRead; 0 is unlimited. A larger request fails.
    "multiRead.maxOps" Property COUNT_OR_OFF => multi_read_max_ops: Option<u32> = None;
    /// Maximum response size of a multiRead; 0 allows 1 GiB. A request that exceeds it fails.
    "multiRead.maxResponseBytes" Property BYTES_OR_OFF => multi_read_max_response_bytes: Option<u64> = Some(64 * 1024 * 1024);
    /// Memory limit for znodes, ACLs and sessions. Above it, writes that add data or ACLs fail as
    /// if over quota; deletes still work. Must be the same on all servers. Watches have a separate
    /// limit of the same size.
    "memoryLimit" File BYTES_OR_OFF => memory_limit: Option<u64> = None;
    /// Graceful shutdown timeout for finishing in-flight requests; `quorate-server` then exits
    /// immediately.
    "request_throttler.shutdownTimeout" Property MILLIS => shutdown_timeout: Duration = Duration::from_millis(10_000);

    /// Transactions between snapshots; the actual interval is between half and all of this number.
    "snapCount" Property COUNT => snap_count: u32 = 100_000;
    /// Log size between snapshots, varied like `snapCount`; 0 disables this trigger.
    "snapSizeLimitInKb" Property KIB_OR_OFF => snap_size_limit: Option<u64> = Some(4_194_304 * 1024);
    /// Size at which the log rolls to a new file without a snapshot.
    "txnLogSizeLimitInKb" Property KIB_OR_OFF => txn_log_size_limit: Option<u64> = None;
    /// Preallocation increment for log files.
    "preAllocSize" Property KIB => pre_alloc_size: u64 = 65_536 * 1024;
    /// Fsyncs the log before acknowledging a write. `no` is faster, but a machine crash loses
    /// acknowledged writes: the server recovers up to the first missing one, and moves logs with
    /// later ones to `replaced` in `dataDir`.
    "forceSync" Property YES_UNLESS_NO => force_sync: bool = true;
    /// Logs a warning for a log fsync or a client request that takes longer.
    "fsync.warningthresholdms" Property MILLIS => fsync_warning_threshold: Duration = Duration::from_millis(1000);
    /// Compression for new snapshots. All formats can be read.
    "snapshot.compression.method" Property COMPRESSION => snapshot_compression: Compression = Compression::None;
    /// Accepts a transaction log without a snapshot, as left by versions before 3.5. Needed for one
    /// start only.
    "snapshot.trust.empty" Property PROPERTY_SWITCH => snapshot_trust_empty: bool = false;
    /// Stores a digest of the tree in transactions and snapshots, and verifies it on replay.
    "digest.enabled" Property PROPERTY_SWITCH => digest_enabled: bool = true;
    /// Lists a session's ephemeral znodes in its `closeSession` transaction.
    "closeSessionTxn.enabled" Property PROPERTY_SWITCH => close_session_txn_enabled: bool = true;
    /// Snapshots that a purge keeps, with the logs they need; at least 3.
    "autopurge.snapRetainCount" File COUNT => autopurge_snap_retain_count: u32 = 3;
    /// Interval between purges of old snapshots and logs, starting at startup. If unset, use
    /// `quorate-server purge`.
    "autopurge.purgeInterval" File HOURS_OR_OFF => autopurge_purge_interval: Option<Duration> = None;

    /// Enables TTL znodes.
    "extendedTypesEnabled" Property PROPERTY_SWITCH => extended_types_enabled: bool = false;
    /// Declares that the data may hold TTL znodes from version 3.5.3, which are not supported. The
    /// server does not start if it finds any.
    "emulate353TTLNodes" Property PROPERTY_SWITCH => emulate_353_ttl_nodes: bool = false;
    /// Rejects writes that exceed a hard quota.
    "enforceQuota" Property PROPERTY_SWITCH => enforce_quota: bool = false;
    /// Interval between scans for container and TTL znodes to delete.
    "znode.container.checkIntervalMs" Jvm MILLIS => container_check_interval: Duration = Duration::from_millis(60_000);
    /// Maximum container and TTL znodes deleted per minute. The default is effectively unlimited.
    "znode.container.maxPerMinute" Jvm COUNT => container_max_per_minute: u32 = 2_147_483_647;
    /// Age at which a container that never had a child is also deleted.
    "znode.container.maxNeverUsedIntervalMs" Jvm MILLIS_OR_OFF => container_max_never_used_interval: Option<Duration> = None;

    /// Disables all ACL checks.
    "skipACL" Property NO_UNLESS_YES => skip_acl: bool = false;
    /// Checks a write's permission on the client's server, so that a rejected write costs no
    /// transaction.
    "enableEagerACLCheck" Property PROPERTY_SWITCH => eager_acl_check: bool = false;
    /// Names of this ensemble. A client that authenticates with the scheme `ensemble` and another
    /// name is disconnected.
    "ensembleAuthName" Property NAMES => ensemble_auth_names: Vec<String> = Vec::new();
    /// Enables the `digest` authentication scheme.
    "DigestAuthenticationProvider.enabled" Property PROPERTY_SWITCH => digest_auth_enabled: bool = true;
    /// Hash algorithm of the `digest` scheme, such as `SHA-256` or `SHA3-256`. Must be the same on
    /// all servers. Existing ACLs match only with the algorithm that they were made with.
    "DigestAuthenticationProvider.digestAlg" Property DIGEST_ALGORITHM => digest_algorithm: DigestAlgorithm = DigestAlgorithm::Sha1;
    /// Superuser credentials: `super:` followed by the password digest.
    "DigestAuthenticationProvider.superDigest" Property SECRET => super_digest: Option<Secret> = None;
    /// JAAS file with the SASL users, as `user_NAME="PASSWORD"`, or a Kerberos login module. It may
    /// also have sections for peers; see `quorum.auth.enableSasl`.
    "java.security.auth.login.config" Jvm PATH_OR_URL => jaas_file: Option<PathBuf> = None;
    /// JAAS section with the client users.
    "sasl.serverconfig" Property NAME => jaas_section: String = "Server".to_owned();
    /// File with one `NAME:PASSWORD` line per SASL user. Only its owner and group may read it.
    "sasl.users.path" Property OPTIONAL_PATH => sasl_users_file: Option<PathBuf> = None;
    /// Password of the SASL user `super`; overrides one from a file.
    "SASLAuthenticationProvider.superPassword" Property SECRET => sasl_super_password: Option<Secret> = None;
    /// Kerberos configuration file; if unset, that of `KRB5_CONFIG`, or `/etc/krb5.conf`.
    "java.security.krb5.conf" Jvm OPTIONAL_PATH => krb5_conf: Option<PathBuf> = None;
    /// Default Kerberos realm; overrides that of `krb5.conf`.
    "java.security.krb5.realm" Jvm OPTIONAL_NAME => krb5_realm: Option<String> = None;
    /// Rules that map a client's Kerberos principal to a short name.
    "security.auth_to_local" Property NAME_RULES => auth_to_local: AuthToLocal = AuthToLocal::default();
    /// Omits the host of a client's Kerberos principal from its `sasl` identity.
    "kerberos.removeHostFromPrincipal" Property PROPERTY_SWITCH => kerberos_removes_host: bool = false;
    /// Omits the realm of a client's Kerberos principal from its `sasl` identity.
    "kerberos.removeRealmFromPrincipal" Property PROPERTY_SWITCH => kerberos_removes_realm: bool = false;
    /// SASL superuser. `superUser.ANY` adds more.
    "superUser" Property OPTIONAL_NAME => sasl_super_user: Option<String> = None;
    /// Serves clients that fail SASL authentication, as unauthenticated.
    "allowSaslFailedClients" Property PROPERTY_SWITCH => allow_sasl_failed_clients: bool = false;
    /// Rejects sessions without SASL authentication; overrides `enforce.auth`.
    "sessionRequireClientSASLAuth" Property SWITCH => require_sasl: bool = false;
    /// Rejects sessions that have not authenticated with one of `enforce.auth.schemes`.
    "enforce.auth.enabled" Property SWITCH => enforce_auth_enabled: bool = false;
    /// Schemes that satisfy `enforce.auth.enabled`.
    "enforce.auth.schemes" Property NAMES => enforce_auth_schemes: Vec<String> = Vec::new();

    /// Enables the audit log of changes, with the log target `audit`.
    "audit.enable" Property SWITCH => audit_enabled: bool = false;

    /// Ticks allowed for a follower to connect to the leader and synchronize. Required in an
    /// ensemble.
    "initLimit" File COUNT => init_limit: u32 = 0;
    /// Ticks that a follower may lag behind its leader. Required in an ensemble.
    "syncLimit" File COUNT => sync_limit: u32 = 0;
    /// Leader heartbeat timeout, after which a new election starts. With 0, or with an Apache
    /// server in the ensemble, `syncLimit` applies.
    "leaderSilenceLimit" File MILLIS => leader_silence_limit: Duration = Duration::from_millis(700);
    /// Ticks allowed for a follower to connect to the leader; `initLimit` if unset.
    "connectToLearnerMasterLimit" File COUNT_OR_OFF => connect_to_learner_master_limit: Option<u32> = None;
    /// Enables TLS on the quorum and election ports. Requires `ssl.quorum.keyStore.location` and
    /// `ssl.quorum.trustStore.location`.
    "sslQuorum" File SWITCH => ssl_quorum: bool = false;
    /// Accepts both TLS and plaintext from peers, for a rolling migration to TLS.
    "portUnification" File SWITCH => port_unification: bool = false;
    /// Accepts SASL authentication from peers. Credentials come from `quorum.auth.user` and
    /// `quorum.auth.passwordPath`, or from `java.security.auth.login.config`.
    "quorum.auth.enableSasl" File SWITCH => quorum_sasl: bool = false;
    /// Authenticates to peers with SASL. Set `quorum.auth.enableSasl` on all servers first.
    "quorum.auth.learnerRequireSasl" File SWITCH => quorum_learner_requires_sasl: bool = false;
    /// Rejects peers without SASL authentication. Set `quorum.auth.learnerRequireSasl` on all
    /// servers first.
    "quorum.auth.serverRequireSasl" File SWITCH => quorum_server_requires_sasl: bool = false;
    /// SASL user name that all servers use with each other.
    "quorum.auth.user" File OPTIONAL_NAME => quorum_user: Option<String> = None;
    /// File with the password of `quorum.auth.user`. Only its owner and group may read it.
    "quorum.auth.passwordPath" File OPTIONAL_PATH => quorum_password_file: Option<PathBuf> = None;
    /// JAAS section with the accepted peer credentials, as `user_NAME="PASSWORD"`.
    "quorum.auth.server.saslLoginContext" File NAME => quorum_jaas_section: String = "QuorumServer".to_owned();
    /// JAAS section with this server's own `username` and `password`.
    "quorum.auth.learner.saslLoginContext" File NAME => quorum_learner_jaas_section: String = "QuorumLearner".to_owned();
    /// Kerberos principal for which this server requests the tickets for its peers. `_HOST` stands
    /// for the host in a peer's `server.N` line.
    "quorum.auth.kerberos.servicePrincipal" File NAME => quorum_service_principal: String = "zkquorum/localhost".to_owned();
    /// Kerberos principal that a connecting peer must have, such as `zookeeper/_HOST@EXAMPLE.COM`.
    /// If unset, it is the principal of `QuorumLearner`, or else `servicePrincipal`, with `_HOST` as
    /// the host.
    "quorum.auth.kerberos.peerPrincipal" File OPTIONAL_NAME => quorum_peer_principal: Option<String> = None;
    /// This server's role, if its `server.N` line has none.
    "peerType" File PEER_TYPE => peer_type: PeerType = PeerType::Participant;
    /// Runs a single server as standalone. If false, it forms an ensemble of one, which can grow.
    "standaloneEnabled" File SWITCH => standalone_enabled: bool = true;
    /// Enables `reconfig`. The server then takes the addresses of its members from its stored
    /// membership, and copies that to a writable configuration file.
    "reconfigEnabled" File SWITCH => reconfig_enabled: bool = false;
    /// File with the `server.N`, `group.G` and `weight.N` lines.
    "dynamicConfigFile" File OPTIONAL_PATH => dynamic_config_file: Option<PathBuf> = None;
    /// Binds the quorum and election ports to all addresses.
    "quorumListenOnAllIPs" File SWITCH => quorum_listen_on_all_ips: bool = false;
    /// Allows multiple addresses per server, separated by `|`.
    "multiAddress.enabled" Property SWITCH => multi_address_enabled: bool = false;
    /// Lets the leader serve clients.
    "leaderServes" Property YES_UNLESS_NO => leader_serves: bool = true;
    /// Enables local sessions, which exist only on the client's server and cost no write until they
    /// create an ephemeral znode.
    "localSessionsEnabled" File SWITCH => local_sessions_enabled: bool = false;
    /// Upgrades a local session to a global one when it creates an ephemeral znode. If false, it
    /// cannot create any.
    "localSessionsUpgradingEnabled" File SWITCH => local_sessions_upgrading_enabled: bool = false;
    /// Lets a server that is partitioned from the quorum serve read-only clients.
    "readonlymode.enabled" Jvm PROPERTY_SWITCH => read_only_mode_enabled: bool = false;
    /// Transactions kept in memory for DIFF synchronization of followers.
    "commitLogCount" Property COUNT => commit_log_count: u32 = 500;
    /// Always synchronizes followers with a snapshot (SNAP).
    "forceSnapshotSync" Property PROPERTY_SWITCH => force_snapshot_sync: bool = false;
    /// Connect timeout for a peer's election port.
    "cnxTimeout" Property MILLIS => cnx_timeout: Duration = Duration::from_millis(5000);
    /// Retries, one second apart, for binding the quorum and election ports at startup while they
    /// are in use or this server's name or address is unavailable; 0 retries forever.
    "electionPortBindRetry" Property COUNT_OR_OFF => election_port_bind_retry: Option<u32> = Some(3);
    /// Minimum interval before election notifications are resent.
    "fastleader.minNotificationInterval" Property MILLIS => min_notification_interval: Duration = Duration::from_millis(200);
    /// Maximum interval before election notifications are resent.
    "fastleader.maxNotificationInterval" Property MILLIS => max_notification_interval: Duration = Duration::from_millis(60_000);

    /// Enables the HTTP AdminServer, as in `curl localhost:8080/commands/monitor`.
    "admin.enableServer" Property PROPERTY_SWITCH => admin_enabled: bool = true;
    /// Bind address of the AdminServer. Any client that reaches it can read connections, watches,
    /// paths and settings, but not znode data.
    "admin.serverAddress" Property HOST => admin_address: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    /// AdminServer port; 0 picks a free port.
    "admin.serverPort" Property PORT => admin_port: Option<u16> = Some(8080);
    /// Host names accepted from browsers and proxies while the AdminServer is bound to loopback.
    /// `localhost` and IP addresses are always accepted.
    "admin.allowedHosts" Property NAMES => admin_allowed_hosts: Vec<String> = Vec::new();
    /// URL path of the commands.
    "admin.commandURL" Property NAME => admin_command_url: String = "/commands".to_owned();
    /// Timeout for idle or stalled AdminServer connections.
    "admin.idleTimeout" Property MILLIS => admin_idle_timeout: Duration = Duration::from_millis(30_000);
    /// Accepts only HTTPS. Requires `ssl.quorum.keyStore.location`.
    "admin.forceHttps" Property SWITCH => admin_force_https: bool = false;
    /// Accepts both HTTP and HTTPS. Requires `ssl.quorum.keyStore.location`.
    "admin.portUnification" Property PROPERTY_SWITCH => admin_port_unification: bool = false;
    /// Requires a client certificate for HTTPS.
    "admin.needClientAuth" Property SWITCH => admin_need_client_auth: bool = false;
    /// Minimum interval between restores over HTTP.
    "admin.rateLimiterIntervalInMS" Property MILLIS => admin_rate_limit: Duration = Duration::from_millis(300_000);
    /// Enables the `snapshot` command, which returns all data. Restrict the ACL of `/` first,
    /// because it authorizes the command.
    "admin.snapshot.enabled" Property PROPERTY_SWITCH => admin_snapshot_enabled: bool = false;
    /// Enables the `restore` command, which replaces all data. Restrict the ACL of `/` first,
    /// because it authorizes the command.
    "admin.restore.enabled" Property PROPERTY_SWITCH => admin_restore_enabled: bool = false;
    /// Enables the web console at `/console` on the AdminServer. It shows the ensemble, sessions,
    /// znodes and recipes, and edits znodes.
    "admin.console.enabled" Property PROPERTY_SWITCH => admin_console_enabled: bool = false;
    /// `org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider` enables the Prometheus
    /// port.
    "metricsProvider.className" File METRICS_PROVIDER => prometheus_enabled: bool = false;
    /// Bind address of the Prometheus port; all addresses if unset.
    "metricsProvider.httpHost" File HOST => metrics_address: Option<IpAddr> = None;
    /// HTTP port for `/metrics`; 0 picks a free port. It has no default if
    /// `metricsProvider.httpsPort` is set.
    "metricsProvider.httpPort" File PORT => metrics_port: Option<u16> = Some(7000);
    /// HTTPS port for `/metrics`. Requires `metricsProvider.ssl.keyStore.location`. If it equals
    /// the HTTP port, that port accepts both.
    "metricsProvider.httpsPort" File PORT => secure_metrics_port: Option<u16> = None;
}

macro_rules! tls_rows {
    ($name:ident, $scope:ident, $prefix:literal, $family:ident: $(
        $(#[doc = $line:literal])+
        $key:literal $format:ident => $field:ident;
    )+) => {
        static $name: &[Setting] = &[$(
            Setting {
                key: concat!($prefix, $key),
                scope: Scope::$scope,
                unit: values::$format.unit,
                lines: &[$($line),+],
                set: |config: &mut Config, text| {
                    config.$family.$field = (values::$format.parse)(text)?;
                    Ok(())
                },
                show: |config| (values::$format.show)(&config.$family.$field),
            },
        )+];
    };
}

macro_rules! tls_family {
    ($name:ident, $prefix:literal, $family:ident) => {
        tls_rows! { $name, Property, $prefix, $family:
            /// File with this server's certificate and key: PEM, PKCS12 or JKS, detected from the
            /// content.
            "keyStore.location" OPTIONAL_PATH => key_store;
            /// PEM file with the private key, if `keyStore.location` has only the certificates.
            "keyStore.keyPath" OPTIONAL_PATH => key_file;
            /// Password of the key store and its key.
            "keyStore.password" SECRET => key_store_password;
            /// File with that password; overrides `keyStore.password`.
            "keyStore.passwordPath" OPTIONAL_PATH => key_store_password_file;
            /// File with the trusted CAs: PEM, PKCS12 or JKS.
            "trustStore.location" OPTIONAL_PATH => trust_store;
            /// Password of the trust store.
            "trustStore.password" SECRET => trust_store_password;
            /// File with that password; overrides `trustStore.password`.
            "trustStore.passwordPath" OPTIONAL_PATH => trust_store_password_file;
            /// File with the certificate and key for outgoing connections; `keyStore.location` if
            /// unset.
            "client.keyStore.location" OPTIONAL_PATH => client_key_store;
            /// PEM file with the private key, if `client.keyStore.location` has only the
            /// certificates.
            "client.keyStore.keyPath" OPTIONAL_PATH => client_key_file;
            /// Password of that key store and its key.
            "client.keyStore.password" SECRET => client_key_store_password;
            /// File with that password; overrides `client.keyStore.password`.
            "client.keyStore.passwordPath" OPTIONAL_PATH => client_key_store_password_file;
            /// File with the trusted CAs for incoming connections; `trustStore.location` if unset.
            "server.trustStore.location" OPTIONAL_PATH => server_trust_store;
            /// Password of that trust store.
            "server.trustStore.password" SECRET => server_trust_store_password;
            /// File with that password; overrides `server.trustStore.password`.
            "server.trustStore.passwordPath" OPTIONAL_PATH => server_trust_store_password_file;
            /// The only enabled TLS version; TLSv1.2 and TLSv1.3 if unset.
            "protocol" OPTIONAL_NAME => protocol;
            /// Enabled TLS versions; overrides `protocol`.
            "enabledProtocols" NAMES => enabled_protocols;
            /// Enabled cipher suites, by IANA name, in order of preference; all if unset.
            "ciphersuites" NAMES => cipher_suites;
            /// Whether a client certificate is required.
            "clientAuth" CLIENT_AUTH => client_auth;
            /// Verifies the server's host name on outgoing connections.
            "hostnameVerification" SWITCH => verify_host_name;
            /// Verifies the client's host name on incoming connections.
            "clientHostnameVerification" SWITCH => verify_client_host_name;
            /// Lets an IP address match the host name that it has in reverse DNS.
            "allowReverseDnsLookup" SWITCH => allow_reverse_dns;
            /// File with certificate revocation lists (CRLs): PEM, or one in DER.
            "crl.location" OPTIONAL_PATH => crl_file;
            /// Rejects a certificate unless each of its CAs has an unexpired CRL.
            "crl" SWITCH => require_crl;
        }
    };
}

tls_family!(CLIENT_TLS, "ssl.", client_tls);
tls_family!(QUORUM_TLS, "ssl.quorum.", quorum_tls);

tls_rows! { METRICS_TLS, File, "metricsProvider.ssl.", metrics_tls:
    /// File with the certificate and key for `metricsProvider.httpsPort`: PEM, PKCS12 or JKS,
    /// detected from the content.
    "keyStore.location" OPTIONAL_PATH => key_store;
    /// PEM file with the private key, if `keyStore.location` has only the certificates.
    "keyStore.keyPath" OPTIONAL_PATH => key_file;
    /// Password of the key store and its key.
    "keyStore.password" SECRET => key_store_password;
    /// File with the CAs that sign scrapers' certificates: PEM, PKCS12 or JKS.
    "trustStore.location" OPTIONAL_PATH => trust_store;
    /// Password of the trust store.
    "trustStore.password" SECRET => trust_store_password;
    /// Requires a client certificate for HTTPS scrapes.
    "need.client.auth" CLIENT_AUTH_NEEDED => client_auth;
    /// Enabled TLS versions; TLSv1.2 and TLSv1.3 if unset.
    "enabledProtocols" NAMES => enabled_protocols;
    /// Enabled cipher suites, by IANA name, in order of preference; all if unset.
    "ciphersuites" NAMES => cipher_suites;
}
