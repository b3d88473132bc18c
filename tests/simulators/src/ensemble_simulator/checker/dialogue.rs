//! Checks the order of packets on one quorum connection.

use std::collections::VecDeque;

use quorate_proto::Zxid;
use quorate_server::zab::Packet;
use quorate_simulation::Checked;

use super::{Chain, Z, demand};

/// The protocol state of a connection.
#[derive(Debug, Default)]
pub(super) struct Dialogue {
    /// The epoch that the leader announced.
    pub(super) epoch: Option<u32>,
    observer: bool,
    /// The last zxid that the learner reported.
    had: Zxid,
    /// The last zxid that the learner has or was sent.
    sent: Option<Zxid>,
    /// The zxid at which synchronization started. Everything up to it is committed.
    begun: Zxid,
    committed: Zxid,
    /// The last DURABLE.
    durable: Zxid,
    new_leader: bool,
    acknowledged: Option<Zxid>,
    up_to_date: bool,
    /// For each pending `sync`, the zxid that the learner must receive before the response.
    syncs: VecDeque<Zxid>,
}

impl Dialogue {
    /// Records a `sync` from the learner that arrived when `proposed` was the last proposal.
    pub(super) fn sync(&mut self, proposed: Zxid) {
        self.syncs.push_back(proposed);
    }

    /// The leader sends a packet.
    pub(super) fn leader_sends(&mut self, packet: &Packet, chain: &Chain) -> Checked {
        match packet {
            Packet::LeaderInfo { epoch, .. } => {
                demand!("M1", self.epoch.is_none(), "a second LEADERINFO");
                self.epoch = Some(*epoch);
            }
            Packet::Diff { .. } => self.begin(self.had)?,
            Packet::Truncate { zxid } | Packet::Snapshot { zxid } => self.begin(*zxid)?,
            Packet::Proposal(entry) => {
                let txn = Z(entry.zxid);
                let expected = !(self.observer && self.up_to_date);
                demand!("M6", expected, "an observer is sent the proposal {txn}");
                self.send(entry.zxid, chain)?;
            }
            Packet::Inform(entry) | Packet::InformAndActivate { entry, .. } => {
                let txn = Z(entry.zxid);
                demand!("M6", self.observer, "a follower is informed of {txn}");
                self.send(entry.zxid, chain)?;
            }
            Packet::Commit { zxid } | Packet::CommitAndActivate { zxid, .. } => {
                self.commit(*zxid, chain)?;
            }
            Packet::Durable { zxid } => self.durable = *zxid,
            Packet::Sync => self.answer_sync(chain)?,
            Packet::NewLeader { epoch, .. } => {
                let expected = self.sent.is_some() && !self.new_leader;
                demand!("M1", expected, "NEWLEADER out of its place");
                let is_named = self.epoch == Some(*epoch);
                demand!("M1", is_named, "NEWLEADER of epoch {epoch}");
                self.new_leader = true;
            }
            Packet::UpToDate => {
                let expected = self.acknowledged.is_some() && !self.up_to_date;
                demand!("M1", expected, "UPTODATE out of its place");
                self.up_to_date = true;
            }
            _ => {}
        }
        Ok(())
    }

    /// Starts synchronization from `zxid`.
    fn begin(&mut self, zxid: Zxid) -> Checked {
        let expected = self.epoch.is_some() && self.sent.is_none();
        demand!(
            "M1",
            expected,
            "a second DIFF, TRUNC or SNAP, or one without an epoch"
        );
        self.sent = Some(zxid);
        self.begun = zxid;
        Ok(())
    }

    fn send(&mut self, zxid: Zxid, chain: &Chain) -> Checked {
        demand!(
            "M4",
            self.sent.is_some() && chain.parent(zxid) == self.sent.map(|sent| sent.max(Zxid(0))),
            "{} is sent behind {}",
            Z(zxid),
            Z(self.sent.unwrap_or(Zxid(-1)))
        );
        self.sent = Some(zxid);
        Ok(())
    }

    fn commit(&mut self, zxid: Zxid, chain: &Chain) -> Checked {
        let (txn, committed) = (Z(zxid), Z(self.committed));
        let expected = !(self.observer && self.up_to_date);
        demand!("M6", expected, "an observer is sent the commit of {txn}");
        let sent = self.sent.unwrap_or(Zxid(0));
        demand!(
            "M2",
            zxid > self.committed && chain.contains(sent, zxid),
            "the commit of {txn} behind that of {committed}, and {} was proposed",
            Z(sent)
        );
        self.committed = zxid;
        Ok(())
    }

    fn answer_sync(&mut self, chain: &Chain) -> Checked {
        let proposed = self.syncs.pop_front().unwrap_or(Zxid(0));
        let told = if self.observer {
            self.sent.unwrap_or(Zxid(0))
        } else {
            let shared = self.durable.min(self.acknowledged.unwrap_or_default());
            self.committed.max(shared)
        };
        demand!(
            "C4",
            chain.contains(told, proposed) || proposed <= self.begun,
            "a sync behind {} is answered behind {}",
            Z(proposed),
            Z(told)
        );
        Ok(())
    }

    /// Checks a packet from the learner. Apache ZooKeeper may acknowledge proposals before
    /// NEWLEADER.
    pub(super) fn learner_sends(&mut self, packet: &Packet, is_foreign: bool) -> Checked {
        match packet {
            Packet::LearnerInfo { observer, .. } => self.observer = *observer,
            Packet::AckEpoch { last_zxid, .. } => self.had = *last_zxid,
            Packet::Ack { zxid } => {
                let joins = Zxid::new(self.epoch.unwrap_or(0), 0);
                demand!(
                    "M3",
                    match self.acknowledged {
                        None => self.new_leader && (is_foreign || *zxid == joins),
                        Some(last) => *zxid >= last || *zxid == joins,
                    },
                    "the acknowledgement of {} behind that of {}",
                    Z(*zxid),
                    Z(self.acknowledged.unwrap_or(Zxid(-1)))
                );
                self.acknowledged = self.acknowledged.max(Some(*zxid));
            }
            _ => {}
        }
        Ok(())
    }
}
