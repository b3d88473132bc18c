//! Reports the servers of other ensembles that contact this member (spec: election, section 10.2).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::zab::election::Notification;
use crate::zab::{ClientData, Contents, EnsembleId, Role, ServerId};

/// How long a foreign server is reported after its last contact. It reconnects more often than that.
const REPORT_FOR: Duration = Duration::from_secs(60);
/// The same for a server that keeps its connection, and may repeat its vote only once a minute.
const REPORT_CONNECTED_FOR: Duration = Duration::from_secs(90);
/// The maximum number of reported servers, since an unauthenticated peer chooses its ids.
const MAX_REPORTED: usize = 16;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ForeignServers {
    /// This member, as of its last vote.
    own: Mutex<Side>,
    contacts: Mutex<BTreeMap<(ServerId, IpAddr), Contact>>,
}

/// A server's role and data.
#[derive(Debug, Clone, Copy, Default)]
struct Side {
    role: Option<Role>,
    contents: Contents,
}

#[derive(Debug, Clone, Copy)]
struct Contact {
    side: Side,
    until: Instant,
}

impl From<&Notification> for Side {
    fn from(vote: &Notification) -> Side {
        Side {
            role: Some(vote.state),
            contents: vote.contents(),
        }
    }
}

impl Side {
    fn is_foreign(self, other: Side) -> bool {
        let id = self.contents.ensemble_id;
        id.is_foreign(other.contents.ensemble_id)
    }

    /// Returns whether this side has data, and stays out because `other` leads an unused ensemble.
    fn outranks(self, other: Side) -> bool {
        let theirs = other.contents;
        let has_data = self.contents.client_data == ClientData::Committed;
        let is_unused = theirs.client_data.is_unused(theirs.ensemble_id);
        let roles = (self.role, other.role);
        has_data && is_unused && roles == (Some(Role::Looking), Some(Role::Leading))
    }
}

impl ForeignServers {
    pub(super) fn note_own_vote(&self, vote: &Notification) {
        *self.own.lock() = Side::from(vote);
    }

    /// Records a vote, and logs a new server of another ensemble. Returns whether its id is foreign.
    pub(super) fn note_vote(&self, sid: ServerId, from: IpAddr, vote: &Notification) -> bool {
        self.note(sid, from, |_| Side::from(vote))
    }

    /// Like [`note_vote`](Self::note_vote), for a learner, which reports only its id.
    pub(super) fn note_learner(
        &self,
        sid: ServerId,
        from: IpAddr,
        ensemble_id: EnsembleId,
    ) -> bool {
        self.note(sid, from, |earlier| {
            let contents = Contents {
                ensemble_id,
                ..Contents::default()
            };
            let same = earlier.filter(|it| it.contents.ensemble_id == ensemble_id);
            same.unwrap_or(Side {
                role: None,
                contents,
            })
        })
    }

    fn note(&self, sid: ServerId, from: IpAddr, update: impl FnOnce(Option<Side>) -> Side) -> bool {
        let own = *self.own.lock();
        let from = from.to_canonical();
        let now = Instant::now();
        let mut contacts = self.contacts.lock();
        contacts.retain(|_, contact| now < contact.until);
        let earlier = contacts.remove(&(sid, from)).map(|contact| contact.side);
        let side = update(earlier);
        let is_foreign = own.is_foreign(side);
        if let Some(report) = describe(sid, from, side, own)
            && contacts.len() < MAX_REPORTED
        {
            let lifetime = if is_foreign {
                REPORT_FOR
            } else {
                REPORT_CONNECTED_FOR
            };
            let until = now + lifetime;
            contacts.insert((sid, from), Contact { side, until });
            if earlier.is_none() {
                tracing::error!("{report}");
            }
        }
        is_foreign
    }

    /// Describes each server of another ensemble that has recently made contact.
    pub(super) fn reports(&self) -> Vec<String> {
        let own = *self.own.lock();
        let contacts = self.contacts.lock();
        let current = contacts.iter().filter(|(_, it)| Instant::now() < it.until);
        current
            .filter_map(|((sid, from), contact)| describe(*sid, *from, contact.side, own))
            .collect()
    }
}

/// Describes both sides and the remedy, if they belong to different ensembles.
fn describe(sid: ServerId, from: IpAddr, theirs: Side, own: Side) -> Option<String> {
    if !own.is_foreign(theirs) && !own.outranks(theirs) && !theirs.outranks(own) {
        return None;
    }
    // Each side prints this report. If neither serves, advice to empty one could remove all data.
    let is_looking = |side: Side| side.role == Some(Role::Looking);
    let remedy = if is_looking(own) && is_looking(theirs) {
        REMEDY_WITHOUT_LEADER
    } else {
        REMEDY
    };
    Some(format!(
        "ignoring server {sid} at {from}, which belongs to another ensemble: its {}. This server's \
         {}. If that address is wrong, correct the list of members or the name service. Otherwise \
         {remedy} \"Server of another ensemble\" in the manual",
        theirs.contents, own.contents
    ))
}

const REMEDY: &str = "the side that serves may be the wrong one, as after a member has run \
    standalone. To keep the other side's data, empty this server's dataDir and dataLogDir, except \
    for myid. To keep this server's data, stop all servers of the other side, and do that there. \
    Before you remove any data, see";

const REMEDY_WITHOUT_LEADER: &str = "start any missing members, and remove no data. If there is \
    still no leader, as after each member has run standalone, back up each server with \
    `quorate-server backup --force`, and compare the files with `quorate-server snapshot diff`. \
    Then stop all servers, and run `quorate-server restore` with the right file on each. See";

#[cfg(test)]
mod tests {
    use super::*;

    fn side(role: Role, number: u64) -> Side {
        let ensemble_id = EnsembleId {
            restore_epoch: 0,
            number,
        };
        Side {
            role: Some(role),
            contents: Contents {
                ensemble_id,
                ..Contents::default()
            },
        }
    }

    #[test]
    fn servers_without_a_leader_are_not_advised_to_remove_data() {
        for (theirs, may_empty) in [(Role::Looking, false), (Role::Leading, true)] {
            let (theirs, own) = (side(theirs, 1), side(Role::Looking, 2));
            let report = describe(ServerId(2), [127, 0, 0, 1].into(), theirs, own).unwrap();
            assert_eq!(report.contains("empty this server"), may_empty, "{report}");
            assert_eq!(report.contains("restore`"), !may_empty, "{report}");
            assert!(!report.contains("ensembleId"), "{report}");
        }
    }
}
