//! Reports the servers of other ensembles that contact this member (spec: election, section 10.2).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::zab::{EnsembleId, ServerId};

/// How long a server is reported after its last contact. It reconnects more often than that.
const REPORT_FOR: Duration = Duration::from_secs(60);
/// The maximum number of reported servers, since an unauthenticated peer chooses its ids.
const MAX_REPORTED: usize = 16;

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct ForeignServers {
    /// The id in this member's last vote.
    own: Mutex<EnsembleId>,
    contacts: Mutex<BTreeMap<(ServerId, IpAddr), (EnsembleId, Instant)>>,
}

impl ForeignServers {
    pub(super) fn set_own_id(&self, id: EnsembleId) {
        *self.own.lock() = id;
    }

    /// Records a contact, and logs a new foreign server. Returns whether the server is foreign.
    pub(super) fn note(&self, sid: ServerId, from: IpAddr, id: EnsembleId) -> bool {
        let (own, from) = (*self.own.lock(), from.to_canonical());
        let mut contacts = self.contacts.lock();
        contacts.retain(|_, (_, at)| at.elapsed() < REPORT_FOR);
        let is_new = contacts.remove(&(sid, from)).is_none();
        let is_foreign = own.is_foreign(id);
        if is_foreign && contacts.len() < MAX_REPORTED {
            contacts.insert((sid, from), (id, Instant::now()));
            if is_new {
                tracing::error!("{}", describe(sid, from, id, own));
            }
        }
        is_foreign
    }

    /// Describes each foreign server that has recently made contact.
    pub(super) fn reports(&self) -> Vec<String> {
        let own = *self.own.lock();
        let contacts = self.contacts.lock();
        let current = contacts
            .iter()
            .filter(|(_, (id, at))| own.is_foreign(*id) && at.elapsed() < REPORT_FOR);
        current
            .map(|((sid, from), (id, _))| describe(*sid, *from, *id, own))
            .collect()
    }
}

fn describe(sid: ServerId, from: IpAddr, id: EnsembleId, own: EnsembleId) -> String {
    format!(
        "ignoring server {sid} at {from}, which belongs to another ensemble: its id is {id}, and \
         this server's is {own}. If that address is wrong, correct the server lines or the name \
         service. If one of the two has the wrong data, stop it and move its version-2 directories \
         away"
    )
}
