//! The one table of settings, with the field, key, default, unit and meaning of each. It generates
//! the struct [`Config`], its defaults, the reader of `zoo.cfg` and the listing of keys.

use std::{
    net::{IpAddr, Ipv4Addr},
    path::PathBuf,
    sync::{Arc, LazyLock},
    time::Duration,
};

use tempfile::TempDir;

use super::{
    tls::{self, TlsSettings},
    types::{FourLetterWords, Secret},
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
    /// In `zoo.cfg`, with or without the prefix `zookeeper.`, and as the JVM property `zookeeper.KEY`.
    Property,
    /// In `zoo.cfg` and as a JVM property, both under its bare name.
    Jvm,
}

/// One setting of the table.
#[derive(Debug, Clone, Copy)]
pub struct Setting {
    /// The key as `zoo.cfg` spells it.
    pub key: &'static str,
    /// Where the key may be set.
    pub scope: Scope,
    /// The unit of a bare number, or the possible values; empty if the name tells it.
    pub unit: &'static str,
    /// What the setting does, in lines.
    pub(super) lines: &'static [&'static str],
    pub(super) set: fn(&mut Config, &str) -> Result<(), String>,
    pub(super) show: fn(&Config) -> String,
}

impl Setting {
    /// Returns every setting, in a sensible order for reading.
    pub fn all() -> &'static [Setting] {
        static ALL: LazyLock<Vec<Setting>> = LazyLock::new(|| {
            [SETTINGS, tls::METRICS_TLS, tls::CLIENT_TLS, tls::QUORUM_TLS].concat()
        });
        &ALL
    }

    /// Returns what the setting does.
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
        /// The settings of a server, typed.
        ///
        /// The fields carry the names of their `zoo.cfg` keys. Built from a file by
        /// [`Source`](super::Source), or in code:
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
            /// The users who authenticate by SASL, also those from files.
            pub sasl_users: SaslUsers,
            /// Further users of SASL who may do everything; keys `superUser.ANY`.
            pub more_sasl_super_users: Vec<String>,
            /// How the servers of an ensemble prove to each other by SASL that they belong to it, also from
            /// files.
            pub server_logins: ServerLogins,
            /// How TLS is used with clients; keys `ssl.*`.
            pub client_tls: TlsSettings,
            /// How TLS is used with other members; keys `ssl.quorum.*`.
            pub quorum_tls: TlsSettings,
            /// How TLS is used with Prometheus; keys `metricsProvider.ssl.*`.
            pub metrics_tls: TlsSettings,
            /// The ensemble that this server belongs to; `None` for a server that stands alone.
            ///
            /// Keys `server.N`, `group.G`, `weight.N`, and the file `myid`.
            pub ensemble: Option<Ensemble>,
            /// The file that they were read from; `None` if they were made in code.
            pub file: Option<PathBuf>,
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
                    client_tls: TlsSettings::new(false),
                    quorum_tls: TlsSettings::new(true),
                    metrics_tls: TlsSettings::new(false),
                    ensemble: None,
                    file: None,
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
    /// Directory of the snapshots, `myid` and the epoch files; and of the transaction log unless
    /// `dataLogDir` is set. Required.
    "dataDir" File DIRECTORY => data_dir: PathBuf = PathBuf::new();
    /// Directory of the transaction log. A disk of its own makes writes faster.
    "dataLogDir" File OPTIONAL_PATH => data_log_dir: Option<PathBuf> = None;
    /// Creates missing data directories at the start.
    "datadir.autocreate" Property PROPERTY_SWITCH => datadir_autocreate: bool = true;
    /// Takes an empty data directory for a new server; when off, an empty directory needs the file
    /// `initialize` beside `version-2` to be believed.
    "db.autocreate" Property PROPERTY_SWITCH => db_autocreate: bool = true;

    /// Port for clients; 0 lets the system choose. Not set: no port for clients is opened.
    "clientPort" File PORT => client_port: Option<u16> = None;
    /// Address that the client port is bound to; all addresses if not set.
    "clientPortAddress" File HOST => client_port_address: Option<IpAddr> = None;
    /// Port for clients that use TLS; 0 lets the system choose. Needs `ssl.keyStore.location`.
    "secureClientPort" File PORT => secure_client_port: Option<u16> = None;
    /// Address that the port for TLS is bound to; all addresses if not set.
    "secureClientPortAddress" File HOST => secure_client_port_address: Option<IpAddr> = None;
    /// Takes clients with and without TLS on `clientPort`.
    "client.portUnification" Property PROPERTY_SWITCH => client_port_unification: bool = false;
    /// Subject of a certificate whose owner may do everything, as `CN=admin,O=Example`.
    "X509AuthenticationProvider.superUser" Property OPTIONAL_NAME => x509_super_user: Option<String> = None;
    /// Connections that the system holds ready before the server accepts them.
    "clientPortListenBacklog" File COUNT_OR_OFF => client_port_listen_backlog: Option<u32> = None;
    /// Connections that one client address may hold open on each port; more are closed at once.
    "maxClientCnxns" File COUNT_OR_OFF => max_client_cnxns: Option<u32> = Some(60);
    /// Connections that the server holds open on each port for clients; more are closed at once.
    "maxCnxns" Property COUNT_OR_OFF => max_cnxns: Option<u32> = None;
    /// Sessions that clients may open or resume at once; 0: any number. Beyond that, connections are closed.
    /// Once half of them are used, the same address cannot get two in a row while others want one.
    "connection_throttle_tokens" Property COUNT => connection_throttle_tokens: u32 = 0;
    /// Time after which `connection_throttle_fill_count` further ones are allowed.
    "connection_throttle_fill_time" Property MILLIS => connection_throttle_fill_time: Duration = Duration::from_millis(1);
    /// How many further ones.
    "connection_throttle_fill_count" Property COUNT => connection_throttle_fill_count: u32 = 1;
    /// Turns on TCP keep-alive for client connections.
    "clientTcpKeepAlive" Property PROPERTY_SWITCH => client_tcp_keep_alive: bool = false;
    /// How long a connection may stay open without a session. It is
    /// closed after one to two times this long.
    "nio.sessionlessCnxnTimeout" Property MILLIS => sessionless_cnxn_timeout: Duration = Duration::from_millis(10_000);
    /// Four-letter words that are answered beside `srvr`, and beside `isro` with `readonlymode.enabled`; `*`
    /// for all.
    "4lw.commands.whitelist" Property WORDS => four_letter_words: FourLetterWords = FourLetterWords::from_list("");

    /// The unit of time: sessions expire, and the limits of an ensemble count, in ticks.
    "tickTime" File MILLIS => tick_time: Duration = Duration::from_millis(3000);
    /// Shortest session timeout that a client can have; 2 ticks if not set.
    "minSessionTimeout" File MILLIS_OR_DEFAULT => min_session_timeout: Option<Duration> = None;
    /// Longest session timeout that a client can have; 20 ticks if not set.
    "maxSessionTimeout" File MILLIS_OR_DEFAULT => max_session_timeout: Option<Duration> = None;

    /// Largest frame that is read from a client. Clients need the same setting to read and write
    /// nodes this large.
    "jute.maxbuffer" Jvm BYTES => jute_max_buffer: usize = 0xf_ffff;
    /// How much longer than `jute.maxbuffer` a transaction may be; as much again if not set. A write
    /// whose transaction would be longer is refused. The servers of an ensemble need the same setting.
    "jute.maxbuffer.extrasize" Property OPTIONAL_BYTES => jute_max_buffer_extra_size: Option<usize> = None;
    /// Bytes from which on a request counts as large while it is coming in.
    "largeRequestThreshold" Property BYTES_OR_OFF => large_request_threshold: Option<u64> = None;
    /// Bytes that all large requests may have together. A connection with a further one is closed.
    "largeRequestMaxBytes" Property BYTES_COUNT => large_request_max_bytes: u64 = 100 * 1024 * 1024;
    /// Requests that the whole server may have in progress. Above it, a connection that still waits for
    /// an answer is not read from. Large requests also take turns: those of 4 KiB or more can have 2 MiB
    /// in progress, and those of 64 KiB or more another 2 MiB.
    "globalOutstandingLimit" Property COUNT => global_outstanding_limit: u32 = 1000;
    /// Memory that the tree may take. Above it, writes that add data are refused as if they exceeded a quota;
    /// znodes can still be deleted. The servers of an ensemble need the same setting. The watches of a server's
    /// clients may take as much again.
    "memoryLimit" File BYTES_OR_OFF => memory_limit: Option<u64> = None;
    /// How long a server that stops may take to answer the requests in work and to close; beyond it
    /// the program `quorate-server` ends at once.
    "request_throttler.shutdownTimeout" Property MILLIS => shutdown_timeout: Duration = Duration::from_millis(10_000);

    /// Transactions between two snapshots: one is taken after between half and all of this number.
    "snapCount" Property COUNT => snap_count: u32 = 100_000;
    /// Bytes of log between two snapshots, likewise; 0: only `snapCount` counts.
    "snapSizeLimitInKb" Property KIB_OR_OFF => snap_size_limit: Option<u64> = Some(4_194_304 * 1024);
    /// Size at which a new log file is begun without a snapshot.
    "txnLogSizeLimitInKb" Property KIB_OR_OFF => txn_log_size_limit: Option<u64> = None;
    /// Step by which log files grow ahead of what is written.
    "preAllocSize" Property KIB => pre_alloc_size: u64 = 65_536 * 1024;
    /// Waits for the disk before a write is acknowledged. `no` is fast and loses acknowledged writes
    /// when the machine fails: the server then starts with what came before the first one that is
    /// missing, and keeps the logs with later ones in `replaced` below `dataDir`.
    "forceSync" Property YES_UNLESS_NO => force_sync: bool = true;
    /// A sync of the log, or a client's request, that takes longer is told in a warning.
    "fsync.warningthresholdms" Property MILLIS => fsync_warning_threshold: Duration = Duration::from_millis(1000);
    /// Compression of the snapshots that are written. All kinds are read.
    "snapshot.compression.method" Property COMPRESSION => snapshot_compression: Compression = Compression::None;
    /// Believes a transaction log without any snapshot, as servers before 3.5 could leave behind. One
    /// start is enough.
    "snapshot.trust.empty" Property PROPERTY_SWITCH => snapshot_trust_empty: bool = false;
    /// Keeps a digest of the tree in transactions and snapshots, and compares it on replay.
    "digest.enabled" Property PROPERTY_SWITCH => digest_enabled: bool = true;
    /// Writes the ephemeral nodes of a closing session into its transaction.
    "closeSessionTxn.enabled" Property PROPERTY_SWITCH => close_session_txn_enabled: bool = true;
    /// Snapshots that purging leaves, with the logs they need; 3 at least.
    "autopurge.snapRetainCount" File COUNT => autopurge_snap_retain_count: u32 = 3;
    /// Time between two purges of old snapshots and logs, the first of which is at the start; not set: only
    /// `quorate-server purge` does it.
    "autopurge.purgeInterval" File HOURS_OR_OFF => autopurge_purge_interval: Option<Duration> = None;

    /// Allows TTL nodes.
    "extendedTypesEnabled" Property PROPERTY_SWITCH => extended_types_enabled: bool = false;
    /// Refuses writes beyond a hard quota.
    "enforceQuota" Property PROPERTY_SWITCH => enforce_quota: bool = false;
    /// Time between two searches for containers and TTL nodes to remove.
    "znode.container.checkIntervalMs" Jvm MILLIS => container_check_interval: Duration = Duration::from_millis(60_000);
    /// Containers and TTL nodes removed a minute at most.
    "znode.container.maxPerMinute" Jvm COUNT => container_max_per_minute: u32 = 10_000;
    /// Age after which a container that never had a child is removed too.
    "znode.container.maxNeverUsedIntervalMs" Jvm MILLIS_OR_OFF => container_max_never_used_interval: Option<Duration> = None;

    /// Checks no permissions at all.
    "skipACL" Property NO_UNLESS_YES => skip_acl: bool = false;
    /// Offers the authentication scheme `digest`.
    "DigestAuthenticationProvider.enabled" Property PROPERTY_SWITCH => digest_auth_enabled: bool = true;
    /// `super:` and the digest of the superuser's password, who may do everything.
    "DigestAuthenticationProvider.superDigest" Property SECRET => super_digest: Option<Secret> = None;
    /// JAAS file of which a section has the users who authenticate by SASL, as `user_NAME="PASSWORD"`. It
    /// may have further ones for servers, see `quorum.auth.enableSasl`.
    "java.security.auth.login.config" Jvm OPTIONAL_PATH => jaas_file: Option<PathBuf> = None;
    /// The section of that file.
    "sasl.serverconfig" Property NAME => jaas_section: String = "Server".to_owned();
    /// File with a line `NAME:PASSWORD` for each user who authenticates by SASL. Only its owner may read it.
    "sasl.users.path" Property OPTIONAL_PATH => sasl_users_file: Option<PathBuf> = None;
    /// Password of the user `super` of SASL, in place of one from a file.
    "SASLAuthenticationProvider.superPassword" Property SECRET => sasl_super_password: Option<Secret> = None;
    /// User of SASL who may do everything. `superUser.ANY` names further ones.
    "superUser" Property OPTIONAL_NAME => sasl_super_user: Option<String> = None;
    /// Serves clients that fail to authenticate by SASL, without an identity.
    "allowSaslFailedClients" Property PROPERTY_SWITCH => allow_sasl_failed_clients: bool = false;
    /// Refuses sessions that did not authenticate by SASL, whatever `enforce.auth` says.
    "sessionRequireClientSASLAuth" Property SWITCH => require_sasl: bool = false;
    /// Refuses sessions that did not authenticate in one of `enforce.auth.schemes`.
    "enforce.auth.enabled" Property SWITCH => enforce_auth_enabled: bool = false;
    /// Schemes of which a session must have used one.
    "enforce.auth.schemes" Property NAMES => enforce_auth_schemes: Vec<String> = Vec::new();

    /// Logs who changes what, with the target `audit`.
    "audit.enable" Property SWITCH => audit_enabled: bool = false;

    /// Ticks that a follower has to connect to its leader and copy its state. Required in an ensemble.
    "initLimit" File COUNT => init_limit: u32 = 0;
    /// Ticks that a follower may lag behind its leader. Required in an ensemble.
    "syncLimit" File COUNT => sync_limit: u32 = 0;
    /// How long the leader may be silent before another one is elected; 0 waits for `syncLimit` ticks, and
    /// so does an ensemble with a server of Apache ZooKeeper.
    "leaderSilenceLimit" File MILLIS => leader_silence_limit: Duration = Duration::from_millis(700);
    /// Ticks that a follower tries to connect to its leader; `initLimit` if not set.
    "connectToLearnerMasterLimit" File COUNT_OR_OFF => connect_to_learner_master_limit: Option<u32> = None;
    /// Uses TLS between servers, on the quorum and the election port. Needs `ssl.quorum.keyStore.location`
    /// and `ssl.quorum.trustStore.location`.
    "sslQuorum" File SWITCH => ssl_quorum: bool = false;
    /// Accepts other servers with and without TLS, while TLS is brought in on one after the other.
    "portUnification" File SWITCH => port_unification: bool = false;
    /// Accepts servers that authenticate by SASL. A name and password for all are in `quorum.auth.user` and
    /// `quorum.auth.passwordPath`, or in sections of the file of `java.security.auth.login.config`.
    "quorum.auth.enableSasl" File SWITCH => quorum_sasl: bool = false;
    /// Authenticates by SASL at other servers, all of which need `quorum.auth.enableSasl` first.
    "quorum.auth.learnerRequireSasl" File SWITCH => quorum_learner_requires_sasl: bool = false;
    /// Refuses servers that do not authenticate by SASL. All need `quorum.auth.learnerRequireSasl` first.
    "quorum.auth.serverRequireSasl" File SWITCH => quorum_server_requires_sasl: bool = false;
    /// Name with which the servers of the ensemble authenticate to each other.
    "quorum.auth.user" File OPTIONAL_NAME => quorum_user: Option<String> = None;
    /// File with the password for that name. Only its owner may read it.
    "quorum.auth.passwordPath" File OPTIONAL_PATH => quorum_password_file: Option<PathBuf> = None;
    /// The section of the JAAS file with the names that other servers may use, as `user_NAME="PASSWORD"`.
    "quorum.auth.server.saslLoginContext" File NAME => quorum_jaas_section: String = "QuorumServer".to_owned();
    /// The section of the JAAS file with this server's own `username` and `password`.
    "quorum.auth.learner.saslLoginContext" File NAME => quorum_learner_jaas_section: String = "QuorumLearner".to_owned();
    /// What this server is, if its `server.N` line does not say.
    "peerType" File PEER_TYPE => peer_type: PeerType = PeerType::Participant;
    /// A single server stands alone; when off it forms an ensemble of one, which can grow.
    "standaloneEnabled" File SWITCH => standalone_enabled: bool = true;
    /// Allows changes of the ensemble's members while it runs. They are written into this file, or into
    /// `dataDir` where it cannot be rewritten.
    "reconfigEnabled" File SWITCH => reconfig_enabled: bool = false;
    /// File that holds the `server.N`, `group.G` and `weight.N` lines.
    "dynamicConfigFile" File OPTIONAL_PATH => dynamic_config_file: Option<PathBuf> = None;
    /// Binds the ports for other servers to all addresses.
    "quorumListenOnAllIPs" File SWITCH => quorum_listen_on_all_ips: bool = false;
    /// Allows several addresses a server, separated by `|`.
    "multiAddress.enabled" File SWITCH => multi_address_enabled: bool = false;
    /// Lets the leader serve clients.
    "leaderServes" Property YES_UNLESS_NO => leader_serves: bool = true;
    /// Sessions of an ensemble live on the server that their client is connected to, and cost no
    /// write, until they create an ephemeral node.
    "localSessionsEnabled" File SWITCH => local_sessions_enabled: bool = false;
    /// Makes such a session known to all servers when it creates an ephemeral node; when off, it
    /// cannot create any.
    "localSessionsUpgradingEnabled" File SWITCH => local_sessions_upgrading_enabled: bool = false;
    /// A server that is cut off from the others serves reads to clients that accept that.
    "readonlymode.enabled" Jvm PROPERTY_SWITCH => read_only_mode_enabled: bool = false;
    /// Transactions kept in memory to bring followers up to date.
    "commitLogCount" Property COUNT => commit_log_count: u32 = 500;
    /// Always sends followers a snapshot.
    "forceSnapshotSync" Property PROPERTY_SWITCH => force_snapshot_sync: bool = false;
    /// How long connecting to another server's election port may take.
    "cnxTimeout" Property MILLIS => cnx_timeout: Duration = Duration::from_millis(5000);
    /// How often a start tries again, a second apart, to open the ports for other servers: while another
    /// process has them, or while this server's own name or address is not there yet. 0: until it succeeds.
    "electionPortBindRetry" Property COUNT_OR_OFF => election_port_bind_retry: Option<u32> = Some(3);
    /// Shortest pause before election votes are sent again.
    "fastleader.minNotificationInterval" Property MILLIS => min_notification_interval: Duration = Duration::from_millis(200);
    /// Longest pause before election votes are sent again.
    "fastleader.maxNotificationInterval" Property MILLIS => max_notification_interval: Duration = Duration::from_millis(60_000);

    /// Answers operators by HTTP, as in `curl localhost:8080/commands/monitor`.
    "admin.enableServer" Property PROPERTY_SWITCH => admin_enabled: bool = true;
    /// Address that the port for operators is bound to. Whoever can reach it may ask for connections,
    /// watches, paths and settings, but not for data.
    "admin.serverAddress" Property HOST => admin_address: Option<IpAddr> = Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    /// Port for operators; 0 lets the system choose.
    "admin.serverPort" Property PORT => admin_port: Option<u16> = Some(8080);
    /// Names by which browsers and proxies may ask for that port while it is open to this machine only.
    /// `localhost` and addresses always work.
    "admin.allowedHosts" Property NAMES => admin_allowed_hosts: Vec<String> = Vec::new();
    /// Path of the commands.
    "admin.commandURL" Property NAME => admin_command_url: String = "/commands".to_owned();
    /// How long a connection of an operator may be silent, or take nothing.
    "admin.idleTimeout" Property MILLIS => admin_idle_timeout: Duration = Duration::from_millis(30_000);
    /// Takes operators with TLS alone. Needs `ssl.quorum.keyStore.location`.
    "admin.forceHttps" Property SWITCH => admin_force_https: bool = false;
    /// Takes operators with and without TLS. Needs `ssl.quorum.keyStore.location`.
    "admin.portUnification" Property PROPERTY_SWITCH => admin_port_unification: bool = false;
    /// Operators who use TLS have to show a certificate.
    "admin.needClientAuth" Property SWITCH => admin_need_client_auth: bool = false;
    /// Shortest time between two restorations by HTTP.
    "admin.rateLimiterIntervalInMS" Property MILLIS => admin_rate_limit: Duration = Duration::from_millis(300_000);
    /// Lets operators take snapshots by HTTP.
    "admin.snapshot.enabled" Property PROPERTY_SWITCH => admin_snapshot_enabled: bool = true;
    /// Lets operators replace all data by a snapshot by HTTP.
    "admin.restore.enabled" Property PROPERTY_SWITCH => admin_restore_enabled: bool = true;
    /// Shows the ensemble, sessions, znodes and recipes in the browser, at `/console` on the port for
    /// operators, and changes znodes there.
    "admin.console.enabled" Property PROPERTY_SWITCH => admin_console_enabled: bool = false;
    /// `org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider` opens a port for Prometheus.
    "metricsProvider.className" File METRICS_PROVIDER => prometheus_enabled: bool = false;
    /// Address that the port for Prometheus is bound to; all addresses if not set.
    "metricsProvider.httpHost" File HOST => metrics_address: Option<IpAddr> = None;
    /// Port on which Prometheus finds `/metrics`; 0 lets the system choose. It has no default if
    /// `metricsProvider.httpsPort` is set.
    "metricsProvider.httpPort" File PORT => metrics_port: Option<u16> = Some(7000);
    /// The same with TLS. Needs `metricsProvider.ssl.keyStore.location`. The same number for both makes one port
    /// that takes both.
    "metricsProvider.httpsPort" File PORT => secure_metrics_port: Option<u16> = None;
}
