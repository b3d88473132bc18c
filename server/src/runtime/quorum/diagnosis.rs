//! Explains what keeps a member from the other voters: their names, their ports or their lists.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::MemberRuntime;
use super::names::{is_same_host, loopback_obstacle};
use super::resolver::SYSTEM;
use crate::config::{Embedding, HostPort, Members, PeerAddress};
use crate::zab::{Input, Membership, ServerId};

/// The configuration in the last vote of each other member.
#[derive(Debug, Default)]
pub(super) struct ReportedLists(Mutex<BTreeMap<ServerId, Bytes>>);

impl MemberRuntime {
    /// Records the list in a vote, if each member of the ensemble has a list of its own.
    pub(super) fn note_list(&self, input: &Input) {
        if self.service.config.embedding == Some(Embedding::Fixed)
            && let Input::Notified { from, notification } = input
            && self.member.has_member(*from)
        {
            self.lists
                .0
                .lock()
                .insert(*from, notification.config.clone());
        }
    }

    /// Returns the list of another member, if that one is connected.
    fn list_of(&self, sid: ServerId) -> Option<Members> {
        let text = self.lists.0.lock().get(&sid)?.clone();
        let config: Membership = String::from_utf8_lossy(&text).parse().ok()?;
        self.member.peer().hears_from(sid).then_some(config.members)
    }

    /// Returns whether a connected voter has another address for this member, and so could not
    /// follow it if it were elected.
    pub(crate) fn is_listed_elsewhere(&self) -> bool {
        let own_id = self.service.config.server_id();
        let membership = self.membership();
        let Some(own) = address_in(&membership.members, own_id) else {
            return false;
        };
        let is_own = |at: &PeerAddress| {
            at.quorum_port == own.quorum_port && is_same_host(&at.host, &own.host)
        };
        let mut lists = membership
            .members
            .voters()
            .filter_map(|(sid, _)| self.list_of(sid));
        lists.any(|list| address_in(&list, own_id).is_some_and(|at| !is_own(at)))
    }

    /// Describes the problem with each voter that has one.
    pub(crate) fn voter_problems(&self) -> Vec<String> {
        let membership = self.membership();
        let voters = membership.members.voters();
        voters
            .filter_map(|(sid, _)| self.problem_of(sid, &membership.members))
            .collect()
    }

    /// Describes the missing voters and the remedy, if those that respond are not a quorum.
    pub(super) fn missing_quorum(&self) -> Option<String> {
        let own_id = self.service.config.server_id();
        let is_present = |sid| sid == own_id || self.member.peer().hears_from(sid);
        let problems = self.voter_problems();
        if problems.is_empty() || self.membership().is_quorum(is_present) {
            return None;
        }
        Some(format!(
            "too few voters are reachable for a quorum: {}. Start them, or restore the network \
             connection. Only if they are lost for good, see \"Lost quorum\" in the manual",
            problems.join(", and ")
        ))
    }

    /// Explains that the members reject this server because its host is not a member, if the
    /// evidence suggests that. They complete the TLS handshake, and then close without a reason, as
    /// does a member that cannot connect back.
    pub(super) fn rejection(&self) -> Option<String> {
        let config = &self.service.config;
        if !config.ssl_quorum || config.embedding.is_some() {
            return None;
        }
        let own_id = config.server_id();
        if !self.member.has_member(own_id) {
            return Some(format!(
                "server {own_id} is not a member, so the members may reject its certificate: stop \
                 it, or see \"Adding a server\" in the manual"
            ));
        }
        let membership = self.membership();
        let mut voters = membership.members.voters().map(|(sid, _)| sid);
        let rejects = |sid: &ServerId| {
            self.security.has_unanswered_handshake(*sid) && !self.member.peer().hears_from(*sid)
        };
        let peer = voters.find(rejects)?;
        Some(format!(
            "server {peer} is running, but sends no vote after the TLS handshake. If \
             `quorate-cli config` on a member lacks this server, it is rejected because its host is \
             not a member: stop it, or see \"Adding a server\" or \"Readmitting lost servers with \
             reconfig\" in the manual. Otherwise make sure that server {peer} can reach this \
             server's election port"
        ))
    }

    fn problem_of(&self, sid: ServerId, members: &Members) -> Option<String> {
        let PeerAddress {
            host,
            election_port,
            ..
        } = address_in(members, sid)?;
        let config = &self.service.config;
        if sid == config.server_id() {
            return loopback_obstacle(host, hosts(members))
                .filter(|_| !config.quorum_listen_on_all_ips);
        }
        if let Some(list) = self.list_of(sid).filter(|list| list != members) {
            return Some(format!(
                "server {sid} runs with another list of members ({}): restart it with this list",
                Vec::from_iter(hosts(&list)).join(", ")
            ));
        }
        if self.member.peer().hears_from(sid) {
            None
        } else if SYSTEM.last_known(host).is_empty() {
            Some(format!("the name {host} of server {sid} does not resolve"))
        } else {
            let address = HostPort::new(host, *election_port);
            Some(format!("server {sid} does not respond at {address}"))
        }
    }
}

fn address_in(members: &Members, sid: ServerId) -> Option<&PeerAddress> {
    members.servers.get(&sid)?.addresses.first()
}

fn hosts(members: &Members) -> impl Iterator<Item = &str> {
    let addresses = members.servers.values().flat_map(|it| &it.addresses);
    addresses.map(|address| address.host.as_str())
}
