//! Validation across settings: which are required, and which must be consistent.

use std::time::Duration;

use super::ProblemKind::{BadValue, Conflict, Missing, Unsupported};
use super::{Config, ConfigError, Problem, ProblemKind, SettingOrigin};
use crate::membership::MembershipRules;
use crate::tree::Tree;

/// Reports a problem if its first argument is true. The others are the key, the kind, the
/// description and the remedy.
type Rule<'a> = &'a mut dyn FnMut(bool, &str, ProblemKind, &str, &str);

impl Config {
    /// Returns the rules that the members must satisfy, at startup and in a reconfiguration.
    pub(crate) fn membership_rules(&self) -> MembershipRules {
        MembershipRules {
            standalone_enabled: self.standalone_enabled,
            multi_address_enabled: self.multi_address_enabled,
            extended_types_enabled: self.extended_types_enabled,
            listen_on_all_ips: self.quorum_listen_on_all_ips,
        }
    }

    /// Rejects a tree with TTL znodes from version 3.5.3, if the settings declare that it may have
    /// some. They would never expire: their owner looks like a negative session id.
    pub(crate) fn check_ttl_nodes(&self, tree: &Tree) -> Result<(), ConfigError> {
        let owners = tree.ephemeral_owners();
        let mut ttls = owners.filter(|id| id.0 < 0 && tree.session_timeout(*id).is_none());
        if !self.emulate_353_ttl_nodes || ttls.next().is_none() {
            return Ok(());
        }
        Err(ConfigError::from(Problem {
            origin: SettingOrigin::Code,
            key: "emulate353TTLNodes".to_owned(),
            kind: ProblemKind::Unsupported,
            what: "the data holds TTL znodes from version 3.5.3, which are not supported"
                .to_owned(),
            advice: "delete or recreate them with Apache ZooKeeper first".to_owned(),
        }))
    }

    /// Returns all errors that prevent startup with this configuration.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut found = Vec::new();
        let mut rule = |broken: bool, key: &str, kind: ProblemKind, what: &str, advice: &str| {
            if broken {
                found.push(Problem {
                    origin: SettingOrigin::Code,
                    key: key.to_owned(),
                    kind,
                    what: what.to_owned(),
                    advice: advice.to_owned(),
                });
            }
        };
        self.check_directory_and_ports(&mut rule);
        self.check_client_tls(&mut rule);
        self.check_timeouts(&mut rule);
        self.check_limits(&mut rule);
        self.check_client_authentication(&mut rule);
        self.check_https(&mut rule);
        self.check_quorum_authentication(&mut rule);
        self.check_ensemble(&mut rule);
        found
    }

    fn check_directory_and_ports(&self, rule: Rule<'_>) {
        rule(
            self.data_dir.as_os_str().is_empty(),
            "dataDir",
            Missing,
            "dataDir is not set",
            "set the data directory, as in dataDir=/var/lib/zookeeper",
        );
        rule(
            self.client_port_address.is_some() && self.client_port.is_none(),
            "clientPortAddress",
            Conflict,
            "clientPortAddress is set but clientPort is not set",
            "add the port, as in clientPort=2181",
        );
        rule(
            self.secure_client_port_address.is_some() && self.secure_client_port.is_none(),
            "secureClientPortAddress",
            Conflict,
            "secureClientPortAddress is set but secureClientPort is not set",
            "add the port, as in secureClientPort=2281",
        );
    }

    fn check_client_tls(&self, rule: Rule<'_>) {
        let members_use_tls = self.ssl_quorum || self.port_unification;
        let secures_metrics = self.secure_prometheus_address().is_some();
        rule(
            (self.offers_tls() || members_use_tls || self.offers_https() || secures_metrics)
                && !cfg!(feature = "tls"),
            if self.offers_tls() {
                "secureClientPort"
            } else {
                "sslQuorum"
            },
            Unsupported,
            "this server was built without TLS",
            "build it with the Cargo feature tls",
        );
        rule(
            self.offers_tls() && self.client_tls.key_store.is_none(),
            "ssl.keyStore.location",
            Missing,
            "client TLS is enabled, but ssl.keyStore.location is not set",
            "specify the file with this server's certificate and key (PEM, PKCS12 or JKS)",
        );
        rule(
            self.offers_tls() && self.client_tls.lacks_trust_store(),
            "ssl.trustStore.location",
            Missing,
            "client certificates are requested, but ssl.trustStore.location specifies no CA",
            "specify the file with the CAs that sign them, or set ssl.clientAuth=none",
        );
    }

    fn check_timeouts(&self, rule: Rule<'_>) {
        rule(
            self.tick_time.is_zero(),
            "tickTime",
            BadValue,
            "tickTime must be greater than 0",
            "specify it in milliseconds, as in tickTime=2000",
        );
        rule(
            self.session_timeouts().is_empty(),
            "minSessionTimeout",
            Conflict,
            &format!(
                "minSessionTimeout ({} ms) must not be larger than maxSessionTimeout ({} ms)",
                self.session_timeouts().start().as_millis(),
                self.session_timeouts().end().as_millis(),
            ),
            "they default to 2 and 20 ticks; set both, or change tickTime",
        );
        rule(
            *self.session_timeouts().end() > MAX_SESSION_TIMEOUT,
            "maxSessionTimeout",
            BadValue,
            "maxSessionTimeout does not fit the 32 bits of the protocol",
            "lower it, or tickTime, to 2147483647 ms at most",
        );
    }

    fn check_limits(&self, rule: Rule<'_>) {
        rule(
            i32::try_from(self.jute_max_buffer).is_err(),
            "jute.maxbuffer",
            BadValue,
            "jute.maxbuffer does not fit the 32 bits of the protocol",
            "lower it to 2147483647 at most",
        );
        rule(
            self.jute_max_buffer < MIN_FRAME_BYTES,
            "jute.maxbuffer",
            BadValue,
            "jute.maxbuffer is smaller than a connect request",
            "raise it; its default is 1048575 bytes",
        );
        rule(
            self.container_check_interval.is_zero(),
            "znode.container.checkIntervalMs",
            BadValue,
            "znode.container.checkIntervalMs must be greater than 0",
            "raise it; its default is 60000 ms",
        );
        rule(
            self.container_max_per_minute == 0,
            "znode.container.maxPerMinute",
            BadValue,
            "znode.container.maxPerMinute must be greater than 0",
            "raise it; its default is 10000",
        );
    }

    fn check_client_authentication(&self, rule: Rule<'_>) {
        rule(
            self.enforce_auth_enabled && !self.require_sasl && self.enforce_auth_schemes.is_empty(),
            "enforce.auth.schemes",
            Missing,
            "enforce.auth.enabled is true but enforce.auth.schemes is empty",
            "list the accepted schemes, as in enforce.auth.schemes=digest",
        );
        rule(
            self.require_sasl && !self.offers_sasl(),
            "sessionRequireClientSASLAuth",
            Conflict,
            "SASL authentication is required, but no users are defined",
            "define them in the file of sasl.users.path or java.security.auth.login.config",
        );
        for scheme in &self.enforce_auth_schemes {
            let offered = scheme == "ip" || self.provable_schemes().contains(&scheme.as_str());
            rule(
                self.enforce_auth_enabled && !offered && !self.require_sasl,
                "enforce.auth.schemes",
                Unsupported,
                &format!("the authentication scheme {scheme:?} is not available"),
                "the available schemes are digest, ip, x509 (with client TLS) and sasl (with \
                 users defined)",
            );
        }
    }

    fn check_https(&self, rule: Rule<'_>) {
        let secures_metrics = self.secure_prometheus_address().is_some();
        rule(
            self.offers_https() && self.quorum_tls.key_store.is_none(),
            "ssl.quorum.keyStore.location",
            Missing,
            "AdminServer HTTPS is enabled, but ssl.quorum.keyStore.location is not set",
            "specify the file with this server's certificate and key (PEM, PKCS12 or JKS)",
        );
        rule(
            self.offers_https()
                && self.admin_need_client_auth
                && self.quorum_tls.trust_store.is_none(),
            "ssl.quorum.trustStore.location",
            Missing,
            "the AdminServer requires client certificates, but ssl.quorum.trustStore.location \
             specifies no CA",
            "specify the file with the CAs that sign them, or remove admin.needClientAuth",
        );
        rule(
            secures_metrics && self.metrics_tls.key_store.is_none(),
            "metricsProvider.ssl.keyStore.location",
            Missing,
            "HTTPS for metrics is enabled, but metricsProvider.ssl.keyStore.location is not set",
            "specify the file with this server's certificate and key (PEM, PKCS12 or JKS)",
        );
        rule(
            secures_metrics && self.metrics_tls.lacks_trust_store(),
            "metricsProvider.ssl.trustStore.location",
            Missing,
            "the metrics port requires client certificates, but \
             metricsProvider.ssl.trustStore.location specifies no CA",
            "specify the file with the CAs that sign them, or set \
             metricsProvider.ssl.need.client.auth=false",
        );
    }

    fn check_quorum_authentication(&self, rule: Rule<'_>) {
        for (enabled, key, needed, missing) in [
            (
                self.quorum_learner_requires_sasl,
                "quorum.auth.learnerRequireSasl",
                "quorum.auth.enableSasl",
                !self.quorum_sasl,
            ),
            (
                self.quorum_server_requires_sasl,
                "quorum.auth.serverRequireSasl",
                "quorum.auth.learnerRequireSasl",
                !self.quorum_learner_requires_sasl,
            ),
        ] {
            rule(
                enabled && missing,
                key,
                Conflict,
                &format!("{needed} is disabled, so cannot enable {key}"),
                &format!("set {needed}=true on all servers first"),
            );
        }
        let logins = &self.server_logins;
        let has_own = logins.own.is_some() || self.kerberos.own.is_some();
        let has_logins = (!logins.accepted.is_empty() || self.kerberos.peers.is_some())
            && (has_own || !self.quorum_learner_requires_sasl);
        rule(
            self.quorum_sasl && !has_logins,
            "quorum.auth.enableSasl",
            Missing,
            "quorum SASL authentication is enabled, but no password is configured",
            "set quorum.auth.user and quorum.auth.passwordPath, or java.security.auth.login.config",
        );
        if let Some(user) = logins.user_without_password() {
            rule(
                self.quorum_sasl,
                "quorum.auth.enableSasl",
                BadValue,
                &format!("the quorum password of the user {user:?} is empty"),
                "give all servers a long random password",
            );
        }
    }

    fn check_ensemble(&self, rule: Rule<'_>) {
        let members_use_tls = self.ssl_quorum || self.port_unification;
        for (store, key, holds) in [
            (
                &self.quorum_tls.key_store,
                "ssl.quorum.keyStore.location",
                "this server's certificate and key",
            ),
            (
                &self.quorum_tls.trust_store,
                "ssl.quorum.trustStore.location",
                "the CAs that sign the certificates of all servers",
            ),
        ] {
            rule(
                members_use_tls && store.is_none(),
                key,
                Missing,
                &format!("quorum TLS is enabled, but {key} is not set"),
                &format!("specify the file with {holds} (PEM, PKCS12 or JKS)"),
            );
        }
        if self.ensemble.is_some() {
            rule(
                self.init_limit == 0,
                "initLimit",
                Missing,
                "initLimit is not set, or 0",
                "an ensemble requires it; the usual value is 10 ticks",
            );
            rule(
                self.sync_limit == 0,
                "syncLimit",
                Missing,
                "syncLimit is not set, or 0",
                "an ensemble requires it; the usual value is 5 ticks",
            );
        }
    }
}

/// The protocol encodes timeouts as 32-bit milliseconds.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_millis(i32::MAX as u64);

/// Length of a connect request with a password and the read-only flag.
const MIN_FRAME_BYTES: usize = 45;
