//! Client authentication (spec: client protocol, section 11.1).

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorate_proto::sasl::{self, Purpose};
use quorate_proto::{AuthPacket, ErrorCode, Id};

use super::connection::{Connection, Flag, MAX_IDS_BYTES};
use crate::config::{Config, DigestAlgorithm};

/// Verifies a credential and adds its identities to the connection.
///
/// # Errors
///
/// Returns the reason for the log if authentication fails. It contains no secret.
pub(crate) fn authenticate(
    config: &Config,
    connection: &Connection,
    packet: &AuthPacket<'_>,
) -> Result<(), String> {
    let is_added = match packet.scheme {
        "ip" => connection.add_id(Id::new("ip", connection.address().ip().to_string())),
        "digest" if config.digest_auth_enabled => {
            let credential = packet.auth.unwrap_or_default();
            if !credential.contains(&b':') {
                connection.set(Flag::HasBareCredential);
            }
            let digest = digest(config.digest_algorithm, credential);
            let is_super = config
                .super_digest
                .as_ref()
                .is_some_and(|expected| expected.expose() == digest);
            (!is_super || connection.add_id(Id::new("super", "")))
                && connection.add_id(Id::new("digest", digest))
        }
        "digest" => {
            let setting = "DigestAuthenticationProvider.enabled";
            return Err(format!("the digest scheme is disabled ({setting})"));
        }
        // The TLS handshake has already added the identity, if there was a client certificate.
        "x509" if connection.ids().iter().any(|id| id.scheme == "x509") => true,
        "x509" => return Err("the x509 scheme needs a TLS client certificate".to_owned()),
        "ensemble" => return Err("the ensemble scheme needs ensembleAuthName".to_owned()),
        // A client that swaps the arguments sends its credential as the scheme.
        scheme if scheme.contains(':') => return Err("unknown scheme".to_owned()),
        scheme => return Err(format!("unknown scheme {:?}", excerpt(scheme))),
    };
    is_added.ok_or_else(too_many_ids)
}

fn too_many_ids() -> String {
    format!(
        "the identities of a connection are limited to {MAX_IDS_BYTES} bytes; use several \
         connections, or a single identity per client"
    )
}

/// Checks the credential of the `ensemble` scheme: the name of the ensemble that the client
/// expects. It grants no identity.
///
/// # Errors
///
/// Returns the reason for the log if this ensemble has other names.
pub(in crate::pipeline) fn check_ensemble(
    config: &Config,
    packet: &AuthPacket<'_>,
) -> Result<(), String> {
    let names = &config.ensemble_auth_names;
    let expected = packet.auth.unwrap_or_default();
    let is_named = names.iter().any(|name| name.as_bytes() == expected);
    if is_named || names.is_empty() || expected.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the client expects the ensemble {:?}, but ensembleAuthName is {}; check its connect string",
        excerpt(&String::from_utf8_lossy(expected)),
        names.join(",")
    ))
}

/// Shortens a client's text for the log.
fn excerpt(text: &str) -> &str {
    &text[..text.floor_char_boundary(64)]
}

/// Adds the identity of a client that presented a certificate with this subject.
pub(crate) fn add_subject(config: &Config, connection: &Connection, subject: String) {
    if config.x509_super_user.as_ref() == Some(&subject) {
        connection.add_id(Id::new("super", ""));
    }
    connection.add_id(Id::new("x509", subject));
}

/// The state of a client's SASL exchange.
#[derive(Debug, Default)]
pub(in crate::pipeline) enum SaslStage {
    /// The exchange has not started.
    #[default]
    Unused,
    /// The server has sent a challenge with this nonce.
    Challenged(String),
    /// The server has sent a Kerberos challenge.
    Kerberos,
    /// The exchange has succeeded or failed.
    Over,
}

/// The outcome of a valid Kerberos token.
#[derive(Debug)]
pub(crate) enum KerberosStep {
    /// The token to send to the client.
    Challenge(Vec<u8>),
    /// The client has authenticated as this user.
    User(String),
}

/// The response to a SASL token: the server's token, if any, or an error.
pub(in crate::pipeline) type SaslReply = Result<Option<Vec<u8>>, Rejection>;

/// A rejected login.
#[derive(Debug)]
pub(in crate::pipeline) struct Rejection {
    /// The error for the client.
    pub(in crate::pipeline) err: ErrorCode,
    /// The reason for the log.
    pub(in crate::pipeline) why: String,
}

impl Rejection {
    pub(in crate::pipeline) fn new(why: impl Into<String>) -> Self {
        Rejection {
            err: ErrorCode::AUTH_FAILED,
            why: why.into(),
        }
    }
}

impl SaslStage {
    /// Returns true if the client's next token belongs to a Kerberos exchange. The mechanism is not
    /// negotiated, so the first token selects it.
    pub(in crate::pipeline) fn is_kerberos(&self, config: &Config, token: &[u8]) -> bool {
        match self {
            SaslStage::Unused if config.kerberos.clients.is_some() => {
                quorate_kerberos::is_initial_token(token) || config.sasl_users.is_empty()
            }
            stage => matches!(stage, SaslStage::Kerberos),
        }
    }

    /// Processes the client's next DIGEST-MD5 token. Adds the user's identity to the connection
    /// when the exchange succeeds.
    pub(in crate::pipeline) fn take(
        &mut self,
        config: &Config,
        connection: &Connection,
        token: &[u8],
    ) -> SaslReply {
        match std::mem::replace(self, SaslStage::Over) {
            // On a null token, the Java client continues unauthenticated. Other clients retry until
            // they receive an error.
            SaslStage::Unused if config.sasl_users.is_empty() => Ok(None),
            SaslStage::Unused => {
                let nonce = nonce().map_err(|error| Rejection {
                    err: ErrorCode::SYSTEM_ERROR,
                    why: format!("cannot generate a SASL nonce: {error}"),
                })?;
                let challenge = sasl::challenge(Purpose::CLIENT, &nonce);
                *self = SaslStage::Challenged(nonce);
                Ok(Some(challenge.into_bytes()))
            }
            SaslStage::Challenged(nonce) => {
                let mut why = "malformed SASL DIGEST-MD5 response".to_owned();
                let hash_of = |user: &str| {
                    let hash = config.sasl_users.hash_of(user);
                    let is_disabled = config.sasl_users.has_empty_password(user);
                    let user = excerpt(user);
                    why = match hash {
                        Some(_) => format!("wrong password for the SASL user {user:?}"),
                        None if is_disabled => {
                            format!("the configured password of the SASL user {user:?} is empty")
                        }
                        None => format!("unknown SASL user {user:?}"),
                    };
                    hash
                };
                let second_hash_of = |user: &str| config.sasl_users.second_hash_of(user);
                let checked = sasl::check(Purpose::CLIENT, &nonce, token, hash_of)
                    .or_else(|| sasl::check(Purpose::CLIENT, &nonce, token, second_hash_of));
                match checked {
                    Some((user, proof)) => {
                        add_sasl_user(config, connection, user).map(|()| Some(proof.into_bytes()))
                    }
                    None => sasl_failure(config, why),
                }
            }
            SaslStage::Over if config.sasl_users.is_empty() => Err(Rejection::new(
                "no SASL users are configured for DIGEST-MD5",
            )),
            SaslStage::Kerberos | SaslStage::Over => {
                Err(Rejection::new("SASL token after the end of the exchange"))
            }
        }
    }

    /// Applies the outcome of a Kerberos token, which is `None` if the token was invalid.
    pub(in crate::pipeline) fn take_kerberos(
        &mut self,
        config: &Config,
        connection: &Connection,
        step: Option<KerberosStep>,
    ) -> SaslReply {
        *self = SaslStage::Over;
        match step {
            Some(KerberosStep::Challenge(token)) => {
                *self = SaslStage::Kerberos;
                Ok(Some(token))
            }
            // The Java client sends no other request until it has received a null token.
            Some(KerberosStep::User(user)) => {
                add_sasl_user(config, connection, user).map(|()| None)
            }
            None => sasl_failure(config, "invalid Kerberos token".to_owned()),
        }
    }
}

fn add_sasl_user(config: &Config, connection: &Connection, user: String) -> Result<(), Rejection> {
    let is_super = config.is_sasl_super_user(&user);
    let added = (!is_super || connection.add_id(Id::new("super", "")))
        && connection.add_id(Id::new("sasl", user));
    added
        .then_some(())
        .ok_or_else(|| Rejection::new(too_many_ids()))
}

/// Returns the response to an invalid token.
fn sasl_failure(config: &Config, why: String) -> SaslReply {
    let demanded = config.demands_login() && config.accepts_login_by("sasl");
    match (demanded, config.allow_sasl_failed_clients) {
        (true, _) => Err(Rejection {
            err: ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH,
            why,
        }),
        (false, true) => Ok(None),
        (false, false) => Err(Rejection::new(why)),
    }
}

/// Returns a fresh, unpredictable nonce.
pub(crate) fn nonce() -> Result<String, getrandom::Error> {
    let mut random = [0; 30];
    getrandom::fill(&mut random)?;
    Ok(STANDARD.encode(random))
}

/// Returns the digest identity for `user:password`: the user and a hash of the whole credential.
pub(in crate::pipeline) fn digest(algorithm: DigestAlgorithm, credential: &[u8]) -> String {
    let text = String::from_utf8_lossy(credential);
    let user = text.split_once(':').map_or(&*text, |(user, _)| user);
    format!(
        "{user}:{}",
        STANDARD.encode(algorithm.hash(text.as_bytes()))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::clients::connection::user_name;

    #[test]
    fn credential_without_a_colon_is_not_reported_as_a_user() {
        for (credential, reported) in [("ann:secret", "digest:ann"), ("secret", "digest")] {
            let connection = Connection::new(0, ([10, 0, 0, 1], 1).into(), 0);
            let packet = AuthPacket {
                kind: 0,
                scheme: "digest",
                auth: Some(credential.as_bytes()),
            };
            authenticate(&Config::new("unused"), &connection, &packet).unwrap();
            assert_eq!(connection.users(), [reported]);
        }
    }

    #[test]
    fn rejected_sasl_login_names_the_user() {
        let config = Config::new("unused");
        let connection = Connection::new(0, ([10, 0, 0, 1], 1).into(), 0);
        let mut stage = SaslStage::Challenged("nonce".to_owned());
        let reply = stage.take(&config, &connection, b"username=\"ann\"");
        assert_eq!(reply.unwrap_err().why, "unknown SASL user \"ann\"");
    }

    #[test]
    fn sasl_user_with_an_empty_password_is_rejected() {
        let mut config = Config::new("unused");
        config.sasl_users.add("ann", "");
        let connection = Connection::new(0, ([10, 0, 0, 1], 1).into(), 0);
        let mut stage = SaslStage::Unused;
        let challenge = stage.take(&config, &connection, b"").unwrap();
        assert!(challenge.is_some());
        let reply = stage.take(&config, &connection, b"username=\"ann\"");
        assert!(reply.unwrap_err().why.ends_with("\"ann\" is empty"));
    }

    #[test]
    fn digests_match_the_published_vector() {
        for (name, hash) in [
            ("SHA", "+owfoSBn/am19roBPzR1/MfCblE="),
            ("SHA-256", "kxh2pgNG/qhqZVqq4BSnkfayhGzPArQO8qoKOlmribo="),
            ("sha3-256", "W/lNMocYk6NiUk+DvvD6tDzx9EHjPpjXcNGSwz1EasI="),
        ] {
            let id = digest(name.parse().unwrap(), b"user1:12345");
            assert_eq!(id, format!("user1:{hash}"));
            assert_eq!(user_name(&Id::new("digest", id)), "user1");
        }
    }
}
