//! Checks that a serving member could rejoin its running peers with its changed settings.

use std::collections::BTreeSet;

use super::ensemble::probe_all;
use crate::cli::{report::CheckReport, status};
use crate::config::{Config, Ensemble};
use crate::zab::{Membership, ServerId};

const ADVICE: &str = "a rolling restart cannot apply this change in one step. Quorum TLS takes \
    three: add portUnification=true and the ssl.quorum stores, then sslQuorum=true, then remove \
    portUnification; disable it in the reverse order. For a new quorum password, first add a second \
    user to the JAAS section QuorumServer of every server. If downtime is acceptable, stop all \
    servers, then start them";

/// Fails if peers reject the handshake of this running server's configuration, and the other peers
/// are too few for a quorum.
pub(super) fn check(config: &Config, ensemble: &Ensemble, report: &mut CheckReport) {
    let Ok(runtime) = status::runtime() else {
        return;
    };
    // A server that is not serving has nothing to lose, and its restart may be the repair.
    if status::refusal(config).is_some() {
        return;
    }
    let found = runtime.block_on(probe_all(config, &ensemble.members, ensemble.my_id));
    let accepting = found.iter().filter(|found| found.election.is_ok());
    let accepting: BTreeSet<ServerId> = accepting.map(|found| found.sid).collect();
    let is_usable = |sid| sid == ensemble.my_id || accepting.contains(&sid);
    if Membership::from(ensemble).is_quorum(is_usable) {
        return;
    }
    let rejection = found
        .iter()
        .find_map(|found| Some((found.sid, found.rejection()?)));
    if let Some((sid, error)) = rejection {
        let what = format!("this server could not rejoin server {sid} after a restart: {error}");
        report.about("quorum").error(what, ADVICE);
    }
}
