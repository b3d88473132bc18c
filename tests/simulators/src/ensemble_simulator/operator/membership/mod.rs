//! Changes of the members on hosts whose `zoo.cfg` comes from a template (spec: server semantics,
//! section 7.3).
//!
//! A seed draws the hosts and a few `procedures`. Between their steps, `restarts` crash the servers,
//! and start them in any order. The `oracles` judge every start.

mod bug;
mod host;
mod oracles;
mod procedures;
mod restarts;

use std::collections::BTreeMap;

use fastrand::Rng;

pub use self::bug::MembershipBug;
use self::host::{Host, Template};
use super::{HOSTS, Operator};
use crate::ensemble_simulator::zoo_cfg::ZooCfg;

/// The state of one run.
struct Search<'a> {
    op: &'a mut Operator,
    bug: Option<MembershipBug>,
    /// The hosts whose servers may start, including removed ones.
    hosts: BTreeMap<usize, Host>,
    /// The hosts that have never had a server.
    spares: Vec<usize>,
    /// The kind of all hosts' files; `None` if each host draws its own.
    zoo_cfg: Option<ZooCfg>,
    /// The kind of all hosts' templates; `None` if each host draws its own.
    template: Option<Template>,
    /// The voters of the last change that is known to be committed.
    members: Vec<usize>,
    /// The voters of a change that may or may not have taken effect.
    pending: Option<Vec<usize>>,
    /// The first violation of the invariant. The run continues, to show the harm that follows.
    lowered: Option<String>,
}

pub(super) fn follow_random_changes(op: &mut Operator, bug: Option<MembershipBug>) {
    let spares = op.draw(&Vec::from_iter(1..=HOSTS), HOSTS);
    let rng = &mut op.world.rng;
    let mut search = Search {
        zoo_cfg: rng.bool().then(|| ZooCfg::draw(rng)),
        template: rng.bool().then(|| Template::draw(rng)),
        op,
        bug,
        hosts: BTreeMap::new(),
        spares,
        members: Vec::new(),
        pending: None,
        lowered: None,
    };
    search.found();
    for _ in 0..search.rng().u8(1..=3) {
        search.follow_any_procedure();
    }
    if let Some(lowered) = search.lowered {
        panic!("{lowered}");
    }
}

impl Search<'_> {
    fn rng(&mut self) -> &mut Rng {
        &mut self.op.world.rng
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.rng().u8(..count) == 0
    }

    /// Returns the record of a host, with all that its server has stored so far.
    fn host(&mut self, host: usize) -> &mut Host {
        let record = self.hosts.get_mut(&host).unwrap();
        for config in self.op.member(host).adopted.drain(..) {
            record.adopt(config);
        }
        record
    }

    /// Returns the hosts whose servers may start, in random order.
    fn shuffled_hosts(&mut self) -> Vec<usize> {
        let hosts = Vec::from_iter(self.hosts.keys().copied());
        self.op.draw(&hosts, hosts.len())
    }

    fn is_running(&self, host: usize) -> bool {
        self.op.peer(host, |_| ()).is_some()
    }
}
