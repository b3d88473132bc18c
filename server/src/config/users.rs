//! SASL credentials of clients, and of the servers of an ensemble.

use std::collections::BTreeMap;

use quorate_proto::java::properties;
use quorate_proto::sasl::{PasswordHash, Purpose};

use super::Secret;

/// The users that can authenticate with SASL DIGEST-MD5.
///
/// ```
/// use quorate_server::config::Config;
///
/// let mut config = Config::new("/var/lib/quorate");
/// config.sasl_users.add("alice", "secret");
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaslUsers {
    purpose: Purpose,
    /// A user with an empty password has no hash. It still counts as a user, because a server
    /// without users lets clients continue unauthenticated.
    hashes: BTreeMap<String, Option<PasswordHash>>,
    /// The other valid password of each user whose password is being changed.
    second_hashes: BTreeMap<String, PasswordHash>,
}

/// An empty set of client users.
impl Default for SaslUsers {
    fn default() -> Self {
        SaslUsers::new(Purpose::CLIENT)
    }
}

impl SaslUsers {
    pub(crate) fn new(purpose: Purpose) -> Self {
        SaslUsers {
            purpose,
            hashes: BTreeMap::new(),
            second_hashes: BTreeMap::new(),
        }
    }

    /// Adds a user, or changes its password. Only a hash of the password is stored.
    ///
    /// A user with an empty password cannot log in.
    pub fn add(&mut self, user: &str, password: &str) {
        let hash = (!password.is_empty()).then(|| PasswordHash::new(self.purpose, user, password));
        self.hashes.insert(user.to_owned(), hash);
    }

    /// Returns true if there are no users.
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    pub(crate) fn hash_of(&self, user: &str) -> Option<PasswordHash> {
        *self.hashes.get(user)?
    }

    /// Returns true if this user exists, but has an empty password.
    pub(crate) fn has_empty_password(&self, user: &str) -> bool {
        self.hashes.get(user) == Some(&None)
    }

    /// Returns the users that have an empty password.
    pub(super) fn without_password(&self) -> impl Iterator<Item = &str> {
        let users = self.hashes.keys().map(String::as_str);
        users.filter(|user| self.has_empty_password(user))
    }

    /// Accepts a second password for a user.
    pub(crate) fn add_second(&mut self, user: &str, password: &str) {
        let hash = PasswordHash::new(self.purpose, user, password);
        self.second_hashes.insert(user.to_owned(), hash);
    }

    pub(crate) fn second_hash_of(&self, user: &str) -> Option<PasswordHash> {
        self.second_hashes.get(user).copied()
    }

    /// Adds users from lines such as `alice:secret`, ignoring empty lines, `#` comments, and
    /// whitespace around names and passwords. Returns warnings about lines that may be mistakes.
    /// No message quotes the text.
    pub(super) fn add_lines(&mut self, text: &str) -> Result<Vec<String>, String> {
        let mut defined = BTreeMap::new();
        let mut warnings = Vec::new();
        for (number, line) in (1..).zip(text.lines().map(str::trim)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let Some((user, password)) = line.split_once(':') else {
                return Err(format!("line {number} is not of the form USER:PASSWORD"));
            };
            let user = user.trim();
            let password = password.trim();
            if let Some(what) = likely_mistake(line, user, password) {
                warnings.push(format!("line {number} {what}"));
            }
            if let Some((earlier, other)) = defined.insert(user, (number, password))
                && other != password
            {
                warnings.push(format!(
                    "line {number} replaces the password of line {earlier}"
                ));
            }
            self.add(user, password);
        }
        Ok(warnings)
    }
}

/// Describes the part of a line that may not be meant literally.
fn likely_mistake(line: &str, user: &str, password: &str) -> Option<&'static str> {
    let is_quoted = |text: &str| {
        let encloses = |quote| text.starts_with(quote) && text.ends_with(quote);
        text.len() > 1 && ['"', '\''].into_iter().any(encloses)
    };
    if properties::before_comment(line).is_some() {
        Some("seems to end with a comment, which is part of the password")
    } else if [line, user, password].into_iter().any(is_quoted) {
        Some("has quotes, which are part of the name or password")
    } else {
        user.is_empty().then_some("has an empty user name")
    }
}

/// The SASL credentials with which the servers of an ensemble authenticate each other.
///
/// ```
/// use quorate_server::config::{Config, ServerLogins};
///
/// let mut config = Config::new("/var/lib/quorate");
/// config.server_logins = ServerLogins::shared("zk", "secret");
/// config.quorum_sasl = true;
/// config.quorum_learner_requires_sasl = true;
/// config.quorum_server_requires_sasl = true;
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerLogins {
    /// The credentials accepted from peers.
    pub(crate) accepted: SaslUsers,
    /// The user name and password that this server presents to peers.
    pub(crate) own: Option<(String, Secret)>,
}

/// No credentials.
impl Default for ServerLogins {
    fn default() -> Self {
        ServerLogins {
            accepted: SaslUsers::new(Purpose::SERVER),
            own: None,
        }
    }
}

impl ServerLogins {
    /// Returns one user name and password that all servers share. A server with quorum SASL does
    /// not start if the password is empty.
    pub fn shared(user: &str, password: &str) -> Self {
        let mut logins = ServerLogins::default();
        logins.accepted.add(user, password);
        logins.own = Some((user.to_owned(), Secret::new(password)));
        logins
    }

    /// Returns a user whose accepted or presented password is empty, if there is one.
    pub(super) fn user_without_password(&self) -> Option<&str> {
        match &self.own {
            Some((user, password)) if password.expose().is_empty() => Some(user),
            _ => self.accepted.without_password().next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_parsed_from_lines() {
        let mut users = SaslUsers::default();
        users.add_lines("# ours\n\nalice:se:cret\n").unwrap();
        assert!(users.hash_of("alice").is_some() && users.hash_of("bob").is_none());
        assert!(users.add_lines("alice").unwrap_err().contains("line 1"));
    }

    #[test]
    fn users_file_is_read_literally_with_warnings() {
        let read = |text: &str| {
            let mut users = SaslUsers::default();
            users.add_lines(text).map(|warnings| (users, warnings))
        };
        for text in [" a : p#w\t", "  # ours\na:p#w\n \n", "a:p#w\na: p#w"] {
            assert_eq!(read(text), read("a:p#w"), "{text}");
        }
        for line in [
            "b:\"pw\"",
            "'b':pw",
            "\"b:pw\"",
            "b:pw # bob",
            "a:pw",
            ":pw",
        ] {
            let (users, warnings) = read(&format!("a:first\n{line}")).unwrap();
            let (user, password) = line.split_once(':').unwrap();
            let hash = PasswordHash::new(Purpose::CLIENT, user, password);
            assert_eq!(users.hash_of(user), Some(hash), "{line}");
            let warning = warnings.concat();
            assert!(
                warning.starts_with("line 2") && !warning.contains("pw"),
                "{warning}"
            );
        }
    }
}
