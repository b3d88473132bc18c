//! The settings that protect all ports of a replica.

use std::path::PathBuf;

use crate::config::{Config, ConfigError, ProblemKind, Secret, ServerLogins};

/// The SASL user of the members and their clients.
pub const USER: &str = "app";

/// What a replica requires of other replicas and of clients.
#[derive(Debug, Clone)]
pub enum Credentials {
    /// Nothing.
    None,
    /// A shared password.
    Password {
        /// The password that the replica presents and accepts.
        own: Secret,
        /// Another password that it accepts.
        other: Option<Secret>,
    },
    /// A certificate.
    Tls {
        /// The certificates of the trusted CAs.
        ca: PathBuf,
        /// The replica's certificate chain.
        certificate: PathBuf,
        /// Its private key.
        key: PathBuf,
    },
}

impl Credentials {
    /// Rejects an empty password, which is usually an unset variable.
    pub(crate) fn validate(&self) -> Result<(), ConfigError> {
        if let Credentials::Password { own, other } = self
            && other.iter().chain([own]).any(|it| it.expose().is_empty())
        {
            let what = "the password is empty".to_owned();
            let advice = "use a long random one, or `Security::none`";
            return Err(ConfigError::in_code(ProblemKind::BadValue, what, advice));
        }
        Ok(())
    }

    pub(crate) fn apply(&self, config: &mut Config) {
        match self {
            Credentials::None => {}
            Credentials::Password { own, other } => {
                config.server_logins = ServerLogins::shared(USER, own.expose());
                config.sasl_users.add(USER, own.expose());
                if let Some(other) = other {
                    config
                        .server_logins
                        .accepted
                        .add_second(USER, other.expose());
                    config.sasl_users.add_second(USER, other.expose());
                }
                config.quorum_sasl = true;
                config.quorum_learner_requires_sasl = true;
                config.quorum_server_requires_sasl = true;
                config.require_sasl = true;
            }
            Credentials::Tls {
                ca,
                certificate,
                key,
            } => {
                for tls in [&mut config.quorum_tls, &mut config.client_tls] {
                    tls.key_store = Some(certificate.clone());
                    tls.key_file = Some(key.clone());
                    tls.trust_store = Some(ca.clone());
                    // The members do not know the name of a new replica yet.
                    tls.verify_client_host_name = false;
                }
                config.ssl_quorum = true;
                config.client_port_unification = true;
                config.enforce_auth_enabled = true;
                config.enforce_auth_schemes = vec!["x509".into()];
            }
        }
    }
}
