//! The Kerberos settings: the server's keys, and the identities of authenticated principals.

use std::collections::BTreeSet;

use quorate_kerberos::{Acceptor, Cause, Credentials, Error, Peer, Target, default_realm};

use super::auth_to_local::Principal;
use super::kerberos_logins::ServiceKeys;
use super::{Config, is_wildcard};
use crate::membership::{Members, ServerId};

/// The file in the data directory that records recent tokens.
const REPLAY_CACHE: &str = "kerberos.rcache";

impl Config {
    /// Returns true if clients can authenticate with SASL, by password or by Kerberos.
    pub(crate) fn offers_sasl(&self) -> bool {
        !self.sasl_users.is_empty() || self.kerberos.clients.is_some()
    }

    /// Passes `java.security.krb5.conf` to the library, if Kerberos is in use. The first call must
    /// precede the process's second thread.
    pub(crate) fn select_krb5_conf(&self) -> Result<(), Error> {
        let file = self
            .krb5_conf
            .as_deref()
            .filter(|_| self.kerberos.is_used());
        file.map_or(Ok(()), quorate_kerberos::use_configuration)
    }

    /// Checks the library and the keytabs, if Kerberos is in use. Does not contact the KDC.
    pub(crate) fn verify_kerberos(&self) -> Result<(), Error> {
        self.select_krb5_conf()?;
        let logins = &self.kerberos;
        for keys in logins.clients.iter().chain(&logins.peers) {
            keys.without_replay_cache().verify()?;
        }
        logins.own.as_ref().map_or(Ok(()), Credentials::verify)?;
        self.verify_default_realm()
    }

    /// Fails if clients would get other identities than intended, for lack of a default realm.
    fn verify_default_realm(&self) -> Result<(), Error> {
        let is_needed = self.kerberos.clients.is_some()
            && self.auth_to_local.has_default()
            && (self.kerberos_removes_host || self.kerberos_removes_realm);
        if is_needed && self.krb5_realm.is_none() && default_realm().is_none() {
            let what = "the rule DEFAULT of security.auth_to_local needs a default realm, which \
                 neither krb5.conf nor java.security.krb5.realm defines";
            return Err(Error::new(Cause::Configuration, what));
        }
        Ok(())
    }

    /// Returns the acceptor of a running server.
    pub(crate) fn acceptor(&self, keys: &ServiceKeys) -> Acceptor {
        Acceptor {
            replay_cache: Some(self.data_dir.join(REPLAY_CACHE)),
            ..keys.without_replay_cache()
        }
    }

    /// Returns the principal that a connecting peer must have. By default, it differs from this
    /// server's own only in the host, so that another service on a member's host cannot join.
    pub(crate) fn peer_pattern(&self) -> String {
        if let Some(pattern) = &self.quorum_peer_principal {
            return pattern.clone();
        }
        let learner = self.kerberos.learner.as_ref();
        on_any_host(learner.unwrap_or(&self.quorum_service_principal))
    }

    /// Returns the name of a client in `sasl` ACL entries. A principal that no rule maps keeps its
    /// host and realm, so that it cannot pass for a local user.
    pub(crate) fn sasl_name(&self, client: &Peer) -> String {
        let mapped = Principal::parse(&client.principal).and_then(|principal| {
            let realm = self
                .krb5_realm
                .as_deref()
                .or(client.default_realm.as_deref());
            let mut name = self.auth_to_local.short_name(principal, realm)?;
            if let Some(host) = principal.host.filter(|_| !self.kerberos_removes_host) {
                name.extend(["/", host]);
            }
            if !self.kerberos_removes_realm {
                name.extend(["@", principal.realm]);
            }
            Some(name)
        });
        mapped.unwrap_or_else(|| client.principal.clone())
    }
}

/// Replaces the host of a principal with `_HOST`.
fn on_any_host(principal: &str) -> String {
    let service = principal.split(['/', '@']).next().unwrap_or_default();
    let realm = principal.find('@').map_or("", |at| &principal[at..]);
    format!("{service}/_HOST{realm}")
}

/// Returns the service principal of the peer on `host`.
pub(crate) fn peer_target(service: &str, host: &str) -> Target {
    match Target::new(service, host) {
        // A bare name would make elections depend on DNS.
        bare @ Target::HostBased { .. } => Target::Principal(bare.to_string()),
        principal => principal,
    }
}

/// Returns the hosts of the servers other than `me`, for which this server needs tickets.
pub(crate) fn peer_hosts(members: &Members, me: ServerId) -> BTreeSet<&str> {
    let others = members.servers.iter().filter(|(sid, _)| **sid != me);
    let addresses = others.flat_map(|(_, member)| &member.addresses);
    let hosts = addresses.map(|address| address.host.as_str());
    hosts.filter(|host| !is_wildcard(host)).collect()
}

/// Checks that a principal belongs to a member: its host must be one of `hosts`, and it must match
/// the [`pattern`](Config::peer_pattern).
pub(crate) fn authorize_peer(peer: &Peer, hosts: &[String], pattern: &str) -> Result<(), String> {
    let name = &peer.principal;
    let is_member = |host: &&str| hosts.iter().any(|known| known.eq_ignore_ascii_case(host));
    let host = Principal::parse(name).and_then(|principal| principal.host);
    let Some(host) = host.filter(is_member) else {
        return Err(format!(
            "the principal {name:?} is not service/HOST@REALM with the host of a server line ({})",
            hosts.join(", ")
        ));
    };
    let mut expected = peer_target(pattern, host).to_string();
    if let Some(realm) = peer.default_realm.as_deref()
        && !expected.contains('@')
    {
        expected.extend(["@", realm]);
    }
    if is_same_service(name, &expected) {
        return Ok(());
    }
    Err(format!(
        "the principal {name:?} is not {expected}; see quorum.auth.kerberos.peerPrincipal"
    ))
}

/// Returns whether two principals are equal, apart from the case of their hosts.
fn is_same_service(one: &str, other: &str) -> bool {
    let parts = |text| {
        let Principal { name, host, realm } = Principal::parse(text)?;
        Some((name, host?.to_ascii_lowercase(), realm))
    };
    parts(one).is_some_and(|one| Some(one) == parts(other))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn peer(principal: &str) -> Peer {
        Peer {
            principal: principal.to_owned(),
            default_realm: Some("HOME".to_owned()),
        }
    }

    #[test]
    fn kerberos_host_and_realm_are_removed_only_from_mapped_principals() {
        let mut config = Config::new("data");
        for (removes, expected) in [
            ((false, false), "hbase/worker@HOME"),
            ((true, false), "hbase@HOME"),
            ((false, true), "hbase/worker"),
            ((true, true), "hbase"),
        ] {
            (config.kerberos_removes_host, config.kerberos_removes_realm) = removes;
            assert_eq!(config.sasl_name(&peer("hbase/worker@HOME")), expected);
            for unmapped in ["super@AWAY", "hbase/worker@AWAY", r"hbase\/worker@HOME"] {
                assert_eq!(config.sasl_name(&peer(unmapped)), unmapped);
            }
        }
    }

    #[test]
    fn kerberos_peer_pattern_keeps_the_service_and_the_realm() {
        assert_eq!(on_any_host("zk/zk1@HOME"), "zk/_HOST@HOME");
        assert_eq!(on_any_host("zk/zk1"), "zk/_HOST");
        assert_eq!(on_any_host("zk"), "zk/_HOST");
    }

    #[test]
    fn kerberos_peer_needs_a_member_host_and_the_configured_principal() {
        let hosts = ["ZK1".to_owned()];
        for (principal, pattern, is_admitted) in [
            ("zk/zk1@HOME", "zk/_HOST", true),
            ("zk/ZK1@HOME", "zk/_HOST", true),
            ("zk/zk1@HOME", "zk/Zk1", true),
            ("ZK/zk1@HOME", "zk/_HOST", false),
            ("zk/zk1@home", "zk/_HOST", false),
            ("zk/zk1@AWAY", "zk/_HOST", false),
            ("zk/zk1@AWAY", "zk/_HOST@AWAY", true),
            ("HTTP/zk1@HOME", "zk/_HOST", false),
            ("zk/zk2@HOME", "zk/_HOST", false),
            ("zk1@HOME", "zk/_HOST", false),
            ("zk/zk1/x@HOME", "zk/_HOST", false),
        ] {
            let outcome = authorize_peer(&peer(principal), &hosts, pattern);
            assert_eq!(outcome.is_ok(), is_admitted, "{principal}: {outcome:?}");
        }
    }
}
