//! Validates reconfiguration requests (spec: quorum protocol, section 9).

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_proto::{ErrorCode, ReconfigRequest, Zxid};

use super::{
    Link, Member, Members, Membership, MembershipRules, PeerType, ServerId, is_own_everywhere,
    is_wildcard,
};
use crate::logging::event;

/// The maximum size of a configuration. A vote carries two configurations and is limited to 512
/// KiB, so larger ones could make elections impossible.
const MAX_CONFIG_BYTES: usize = 64 << 10;

/// A leader's view of its ensemble: the configurations and the synchronized learners.
#[derive(Debug)]
pub struct Roster {
    me: ServerId,
    rules: MembershipRules,
    state: Mutex<RosterState>,
}

#[derive(Debug)]
struct RosterState {
    in_use: Membership,
    proposed: Option<Membership>,
    /// The synchronized learners, and whether each is an observer.
    learners: BTreeMap<Link, (ServerId, bool)>,
}

impl Roster {
    /// Creates the roster of the server `me`, without a leader or learners.
    pub fn new(me: ServerId, in_use: Membership, rules: MembershipRules) -> Self {
        let state = RosterState {
            in_use,
            proposed: None,
            learners: BTreeMap::new(),
        };
        Roster {
            me,
            rules,
            state: Mutex::new(state),
        }
    }

    /// Returns this server's id.
    pub fn me(&self) -> ServerId {
        self.me
    }

    /// Returns the configuration in use.
    pub fn committed(&self) -> Membership {
        self.state.lock().in_use.clone()
    }

    /// Returns the latest known configuration in the history up to `zxid`. After a restart it may
    /// be uncommitted.
    pub fn config_at(&self, zxid: Zxid) -> Membership {
        let state = self.state.lock();
        let part =
            |config: &&Membership| config.version > state.in_use.version && config.version <= zxid;
        let proposed = state.proposed.as_ref().filter(part);
        proposed.unwrap_or(&state.in_use).clone()
    }

    /// Sets the configuration in use.
    pub fn activate(&self, in_use: Membership) {
        self.state.lock().in_use = in_use;
    }

    /// Sets the proposed configuration.
    pub fn propose_config(&self, proposed: Membership) {
        self.state.lock().proposed = Some(proposed);
    }

    /// Discards the proposed configuration.
    pub fn forget_proposed(&self) {
        self.state.lock().proposed = None;
    }

    /// Adds a synchronized learner.
    pub fn join(&self, link: Link, sid: ServerId, observer: bool) {
        self.state.lock().learners.insert(link, (sid, observer));
    }

    /// Removes a learner.
    pub fn leave(&self, link: Link) {
        self.state.lock().learners.remove(&link);
    }

    /// Removes all learners.
    pub fn clear(&self) {
        self.state.lock().learners.clear();
    }

    /// Returns the learner at the other end of a link.
    pub fn learner(&self, link: Link) -> Option<ServerId> {
        self.state.lock().learners.get(&link).map(|(sid, _)| *sid)
    }

    /// Returns the numbers of voting followers, non-voting followers and observers.
    pub fn learners(&self) -> [usize; 3] {
        let state = self.state.lock();
        let mut counts = [0; 3];
        for (sid, observer) in state.learners.values() {
            let votes = state.in_use.is_voter(*sid);
            counts[if votes { 0 } else { 1 + usize::from(*observer) }] += 1;
        }
        counts
    }

    /// Validates a request, and returns the resulting members. `in_flight` is the version of the
    /// most recently proposed configuration.
    pub fn change(
        &self,
        request: &ReconfigRequest<'_>,
        in_flight: Option<Zxid>,
    ) -> Result<Members, ErrorCode> {
        let state = self.state.lock();
        let in_use = &state.in_use;
        let proposed = state.proposed.as_ref().map(|proposed| proposed.version);
        if proposed.max(in_flight) > Some(in_use.version) {
            return Err(ErrorCode::RECONFIG_IN_PROGRESS);
        }
        let expected = request.config_id;
        if expected != -1 && Zxid(expected) != in_use.version {
            return Err(ErrorCode::BAD_VERSION);
        }
        let texts = [request.joining, request.leaving, request.new_members];
        let mut texts = texts.into_iter().flatten();
        if texts.any(|text| text.len() > MAX_CONFIG_BYTES) {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        let members = match request.new_members {
            Some(members) => whole(members)?,
            None => changed(&in_use.members, request)?,
        };
        let next = Membership {
            version: Zxid(0),
            members,
        };
        let text = next.to_string();
        if text.len() > MAX_CONFIG_BYTES {
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        // Validate the text that every member will parse.
        let next: Membership = text.parse().map_err(|_| ErrorCode::BAD_ARGUMENTS)?;
        let valid = self.rules.check_all(&next.members);
        if let Err(reason) = valid.and_then(|()| check_distinct(&in_use.members, &next.members)) {
            event!(WARN, "reconfig rejected: {reason}");
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        if let Some(hidden) = next.members.hidden().next() {
            event!(WARN,
                server = %hidden,
                "reconfig rejected: the server has a wildcard address, which its peers cannot \
                 connect to; specify its host, as in reconfig -add server.{hidden}=HOST:…"
            );
            return Err(ErrorCode::BAD_ARGUMENTS);
        }
        // An observer acknowledges nothing until the new configuration is active. A follower that
        // was demoted to observer will reconnect as one.
        let observes = |sid| {
            let member = in_use.members.servers.get(&sid);
            member.is_some_and(|member| member.role == PeerType::Observer)
        };
        let acknowledges =
            |sid| !observes(sid) && state.learners.values().any(|at| *at == (sid, false));
        let here = |sid| sid == self.me || acknowledges(sid);
        if !next.is_quorum(here) {
            return Err(ErrorCode::NEW_CONFIG_NO_QUORUM);
        }
        Ok(next.members)
    }
}

/// Parses a complete membership, separated by newlines or commas.
fn whole(text: &str) -> Result<Members, ErrorCode> {
    match Members::read(&text.replace(',', "\n")) {
        Ok((members, Zxid(0))) => Ok(members),
        _ => Err(ErrorCode::BAD_ARGUMENTS),
    }
}

/// Applies an incremental reconfiguration.
fn changed(members: &Members, request: &ReconfigRequest<'_>) -> Result<Members, ErrorCode> {
    if members.hierarchical {
        // An incremental request cannot specify groups.
        return Err(ErrorCode::BAD_ARGUMENTS);
    }
    let mut members = members.clone();
    for sid in list(request.leaving) {
        let sid = sid.parse().map_err(|_| ErrorCode::BAD_ARGUMENTS)?;
        members.servers.remove(&ServerId(sid));
    }
    for joining in list(request.joining) {
        let (sid, member) = joiner(joining).ok_or(ErrorCode::BAD_ARGUMENTS)?;
        members.servers.insert(sid, member);
    }
    Ok(members)
}

fn list(text: Option<&str>) -> impl Iterator<Item = &str> {
    let items = text.unwrap_or_default().split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// Parses `server.N=…`, or `N=…` as documented by `zkCli.sh`. A client address is required.
fn joiner(text: &str) -> Option<(ServerId, Member)> {
    let (server, member) = text.split_once('=')?;
    let server = server.trim();
    let sid = server.trim_prefix("server.");
    let sid = ServerId(sid.parse().ok()?);
    let member: Member = member.trim().parse().ok()?;
    let serves = member.client.is_some() || member.secure_client.is_some();
    serves.then_some((sid, member))
}

/// Checks that no new or changed member has an address of another member.
fn check_distinct(before: &Members, after: &Members) -> Result<(), String> {
    for (id, member) in &after.servers {
        if before.servers.get(id) == Some(member) {
            continue;
        }
        let own: Vec<_> = addresses(member).collect();
        for (other_id, other) in after.servers.iter().filter(|(other, _)| *other != id) {
            if let Some((host, port)) = addresses(other).find(|address| own.contains(address)) {
                return Err(format!(
                    "servers {id} and {other_id} both use port {port} of {host}"
                ));
            }
        }
    }
    Ok(())
}

/// Returns the addresses of a member that name one particular socket. Members on different hosts
/// can each serve clients on loopback, but they can reach each other there only on a single host.
fn addresses(member: &Member) -> impl Iterator<Item = (&str, u16)> {
    let peers = member.addresses.iter().flat_map(|address| {
        [address.quorum_port, address.election_port].map(|port| (address.host.as_str(), port))
    });
    let clients = [&member.client, &member.secure_client];
    let clients = clients.into_iter().flatten();
    let clients = clients.map(|client| (client.host.as_str(), client.port));
    let peers = peers.filter(|(host, _)| !is_wildcard(host));
    peers.chain(clients.filter(|(host, _)| !is_own_everywhere(host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str = "server.1=a:1:2;3\nserver.2=b:1:2;3\nserver.3=c:1:2;3";

    fn rules() -> MembershipRules {
        MembershipRules {
            standalone_enabled: true,
            ..MembershipRules::default()
        }
    }

    fn roster(learners: &[i64]) -> Roster {
        let members = format!("{THREE}\nversion=100000000").parse().unwrap();
        let roster = Roster::new(ServerId(1), members, rules());
        for sid in learners {
            roster.join(Link(sid.cast_unsigned()), ServerId(*sid), false);
        }
        roster
    }

    fn request<'a>(joining: &'a str, leaving: &'a str) -> ReconfigRequest<'a> {
        ReconfigRequest {
            joining: Some(joining),
            leaving: Some(leaving),
            new_members: None,
            config_id: -1,
        }
    }

    #[test]
    fn members_are_added_replaced_and_removed() {
        let roster = roster(&[2, 4]);
        let request = request("server.4=d:1:2:observer;;3,2=b:5:6;7;b:8", "3,99");
        let members = roster.change(&request, None).unwrap();
        let expected = "server.1=a:1:2:participant;0.0.0.0:3\n\
                        server.2=b:5:6:participant;0.0.0.0:7;b:8\n\
                        server.4=d:1:2:observer;;0.0.0.0:3";
        assert_eq!(members.to_string(), expected);
        let whole = ReconfigRequest {
            joining: None,
            leaving: None,
            new_members: Some("server.1=a:1:2;3,server.4=d:1:2;3"),
            config_id: 1 << 32,
        };
        assert_eq!(roster.change(&whole, None).unwrap().servers.len(), 2);
    }

    #[test]
    fn reconfig_requires_the_current_version_and_no_pending_change() {
        let roster = roster(&[2, 3]);
        let mut asked = request("", "3");
        asked.config_id = 7;
        assert_eq!(roster.change(&asked, None), Err(ErrorCode::BAD_VERSION));
        asked.config_id = -1;
        let busy = Err(ErrorCode::RECONFIG_IN_PROGRESS);
        assert_eq!(roster.change(&asked, Some(Zxid((1 << 32) + 1))), busy);
        assert!(
            roster.change(&asked, Some(Zxid(1 << 32))).is_ok(),
            "that version is committed"
        );
        let mut proposed = roster.committed();
        proposed.version.0 += 5;
        roster.propose_config(proposed.clone());
        assert_eq!(roster.change(&asked, None), busy);
        roster.activate(proposed);
        assert!(roster.change(&asked, None).is_ok());
    }

    #[test]
    fn reconfig_to_an_invalid_ensemble_is_rejected() {
        let wrong = Err(ErrorCode::BAD_ARGUMENTS);
        for (joining, leaving) in [
            ("", "2,3"),
            ("", "x"),
            ("server.4", ""),
            ("server.4=d:1:2", ""),
            ("server.4=d:1:1;3", ""),
            ("server.x=d:1:2;3", ""),
            ("server.4=a:1:9;3", ""),
            ("server.4=0.0.0.0:1:2;3", ""),
            ("server.4=a:8:9;3;a:2", ""),
            ("server.4=d:1:2;;", ""),
            ("server.4=d:1:2;3;4;5", ""),
        ] {
            let asked = request(joining, leaving);
            assert_eq!(roster(&[2, 3]).change(&asked, None), wrong, "{asked:?}");
        }
        for new_members in [
            "",
            "server.1=a:1:2",
            "server.1",
            "x=y",
            "server.1=a:1:2:observer",
            r"server.1=a:1:2;3,server.2=b\rb:1:2;3",
            r"server.1=a:1:2;3,server.2=b\\:1:2;3",
        ] {
            let asked = ReconfigRequest {
                new_members: Some(new_members),
                ..request("", "")
            };
            assert_eq!(roster(&[2, 3]).change(&asked, None), wrong, "{asked:?}");
        }
    }

    #[test]
    fn configuration_too_large_for_a_vote_is_rejected() {
        let observers = |count| {
            let member = |sid| format!("server.{sid}=host{sid}:1:2:observer;3");
            (10..10 + count).map(member).collect::<Vec<_>>().join(",")
        };
        let roster = roster(&[2, 3]);
        assert!(roster.change(&request(&observers(100), ""), None).is_ok());
        // The first request is within the limit, but the resulting configuration is not.
        for count in [1700, 5000] {
            let endless = roster.change(&request(&observers(count), ""), None);
            assert_eq!(endless.err(), Some(ErrorCode::BAD_ARGUMENTS), "{count}");
        }
    }

    #[test]
    fn reconfig_requires_a_connected_quorum_of_the_new_members() {
        let asked = request("server.4=d:1:2;3,server.5=e:1:2;3", "");
        let absent = Err(ErrorCode::NEW_CONFIG_NO_QUORUM);
        assert_eq!(roster(&[2]).change(&asked, None), absent);
        assert!(roster(&[2, 5]).change(&asked, None).is_ok());
        let roster = roster(&[2]);
        roster.join(Link(5), ServerId(5), true);
        assert_eq!(roster.change(&asked, None), absent, "5 only observes");
    }

    #[test]
    fn demoted_observer_does_not_count_while_it_still_follows() {
        let text = format!("{THREE}\nserver.4=d:1:2:observer;3\nversion=100000000");
        let roster = Roster::new(ServerId(1), text.parse().unwrap(), rules());
        roster.join(Link(4), ServerId(4), false);
        let asked = request("server.4=d:1:2;3", "2");
        let absent = Err(ErrorCode::NEW_CONFIG_NO_QUORUM);
        assert_eq!(roster.change(&asked, None), absent);
        roster.join(Link(3), ServerId(3), false);
        assert!(roster.change(&asked, None).is_ok());
    }
}
