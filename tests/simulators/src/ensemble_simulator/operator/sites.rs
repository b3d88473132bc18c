//! Two sites whose hosts have the same names, like two namespaces with one manifest.

use std::collections::BTreeSet;

use quorate_server::zab::{Membership, QuorumPeer};

use super::{HOSTS, Operator};
use crate::ensemble_simulator::zoo_cfg;

/// What the ensemble at a site owes.
#[derive(Debug, Default)]
pub(super) struct Site {
    /// The index of its first host in the world.
    pub(super) first: usize,
    /// The members that the ensemble must have.
    pub(super) intended: Membership,
    /// The znodes of the acknowledged writes that no command has discarded.
    pub(super) kept: BTreeSet<String>,
    /// The znodes that must not return.
    pub(super) discarded: BTreeSet<String>,
}

impl Site {
    pub(super) fn starting_at(first: usize) -> Self {
        Site {
            first,
            ..Site::default()
        }
    }
}

impl Operator {
    /// Works at the other site.
    pub fn at_other_site<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        self.switch_sites();
        let result = work(self);
        self.switch_sites();
        result
    }

    /// Works at this site, and then at the other.
    pub fn at_both_sites(&mut self, work: impl Fn(&mut Self)) {
        work(self);
        self.at_other_site(work);
    }

    pub(super) fn switch_sites(&mut self) {
        std::mem::swap(&mut self.site, &mut self.other_site);
    }

    /// Lets a host's name lead the servers of this site to the other site's host with that number.
    pub fn misroute(&mut self, host: usize) {
        let at = self.at(host);
        self.world.note(|| format!("! misroute {}", at + 1));
        self.world.net.misrouted.insert(at);
    }

    /// Lets every name lead to its own site again, and closes the connections between the sites.
    pub fn correct_routes(&mut self) {
        self.world.note(|| "! correct routes");
        self.world.net.misrouted.clear();
        for (a, b) in (0..HOSTS).flat_map(|a| (HOSTS..2 * HOSTS).map(move |b| (a, b))) {
            self.world.part(a, b);
        }
    }

    /// Replaces a host's data with a file copy from the other site's host with that number.
    pub fn copy_disk_from_other_site(&mut self, host: usize) {
        self.at_both_sites(|it| it.stop(&[host]));
        let copy = self.at_other_site(|it| it.disk(host).lose_power(0));
        let member = self.member(host);
        zoo_cfg::write(&copy, &member.configured);
        member.disk = copy;
    }

    /// Returns the leader and its epoch, if there is one.
    pub(super) fn term(&self) -> Option<(usize, u32)> {
        let leader = self.leaders().next()?;
        Some((leader, self.peer(leader, QuorumPeer::epoch)?))
    }
}
