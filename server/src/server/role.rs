//! What an application needs before it connects: the server's role, and the members' addresses.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::Server;
use super::waiting::{RETRY_INTERVAL, Waiting};
use crate::config::{HostPort, Member, is_wildcard};
use crate::error::ServerError;
use crate::pipeline::Mode;

/// The role of a serving [`Server`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Role {
    /// The server belongs to no ensemble.
    Standalone,
    /// The server orders the ensemble's writes.
    Leader,
    /// The server follows the leader, and votes.
    Follower,
    /// The server follows the leader without a vote.
    Observer,
}

impl Server {
    /// Returns the server's role, or `None` while it has no leader and after it has stopped.
    ///
    /// An [embedded](crate::config::Config::embedded) member also has no role while another voter
    /// lists it at another address, because that voter could not follow it.
    ///
    /// Do not use this to elect the application's leader: two servers can briefly both report
    /// [`Role::Leader`].
    pub fn role(&self) -> Option<Role> {
        let role = match self.service.mode() {
            Mode::Paused(_) => return None,
            Mode::Standalone => Role::Standalone,
            Mode::Leading => Role::Leader,
            Mode::Following => Role::Follower,
            Mode::Observing => Role::Observer,
        };
        let is_misplaced = self
            .quorum
            .as_ref()
            .is_some_and(|it| it.is_listed_elsewhere());
        (self.service.status.is_running() && !is_misplaced).then_some(role)
    }

    /// Waits until the server has a [role](Server::role), and returns it.
    ///
    /// # Errors
    ///
    /// [`ServerError::NotServing`], with what is missing, if `time` elapses. The server keeps
    /// trying. If the server stops instead, returns the cause.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn serving(&self, time: Duration) -> Result<Role, Arc<ServerError>> {
        let mut mode = self.service.status.subscribe_mode();
        let mut waiting = Waiting::up_to(time);
        let role = async {
            loop {
                if let Some(role) = self.role() {
                    return Ok(role);
                }
                tokio::select! {
                    Err(cause) = self.stopped() => return Err(cause),
                    // The service outlives this future, so the channel cannot close.
                    _ = mode.changed() => {}
                    () = sleep(RETRY_INTERVAL) => waiting.report(&self.obstacles()),
                }
            }
        };
        timeout(time, role).await.unwrap_or_else(|_| {
            let reasons = self.obstacles();
            Err(Arc::new(ServerError::NotServing { time, reasons }))
        })
    }

    /// Returns what may keep the server from serving, with the causes before their effects.
    pub(super) fn obstacles(&self) -> Vec<String> {
        let problems = self.quorum.iter().flat_map(|it| it.voter_problems());
        problems.chain(self.service.quorum.obstacles()).collect()
    }

    /// Returns the client addresses of all members, separated by commas, with this server's first.
    /// A client that connects with it can fail over to the other members.
    ///
    /// It lists the ports without TLS. Another member is listed if its `server` line has one.
    pub fn connect_string(&self) -> String {
        let own_id = self.service.config.server_id();
        let membership = self.quorum.as_ref().map(|quorum| quorum.membership());
        let members = membership.iter().flat_map(|it| &it.members.servers);
        let (own, others): (Vec<_>, Vec<_>) = members.partition(|(id, _)| **id == own_id);
        // A certificate names the host, rather than the address that the port is bound to.
        let named = own.first().and_then(|(_, member)| client_address(member));
        let own = named.or_else(|| self.client_addr().map(local_address));
        let others = others.iter().filter_map(|(_, it)| client_address(it));
        Vec::from_iter(own.into_iter().chain(others)).join(",")
    }
}

/// Returns the address at which other hosts reach the client port of a member.
fn client_address(member: &Member) -> Option<String> {
    let client = member.client.as_ref().filter(|client| client.port != 0)?;
    let peers = member.addresses.iter().map(|address| &address.host);
    let mut hosts = [&client.host].into_iter().chain(peers);
    let host = hosts.find(|host| !is_wildcard(host))?;
    Some(HostPort::new(host, client.port).to_string())
}

/// Returns the address at which this host reaches a bound port.
fn local_address(mut bound: SocketAddr) -> String {
    if bound.ip().is_unspecified() {
        bound.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    bound.to_string()
}
