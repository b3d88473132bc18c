//! Formats inputs, outputs and packets for traces.

use std::fmt;

use quorate_server::zab::election::Notification;
use quorate_server::zab::{Entry, Input, LogRead, Output, Packet, ServerId};

use super::checker::Z;

/// A wrapper that formats a value for a trace.
pub(super) struct Show<'a, T>(pub(super) &'a T);

fn vote(vote: &Notification) -> String {
    let (leader, last, state) = (vote.leader, Z(vote.zxid), vote.state);
    let (round, epoch) = (vote.round, vote.epoch);
    format!("{leader} ({last}, epoch {epoch}, round {round}, {state:?})")
}

fn span(entries: &[Entry]) -> String {
    match entries {
        [] => "nothing".to_owned(),
        [one] => Z(one.zxid).to_string(),
        [first, .., last] => format!("{}..{}", Z(first.zxid), Z(last.zxid)),
    }
}

impl fmt::Display for Show<'_, Packet> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Packet::Proposal(entry) => write!(f, "PROPOSAL {}", Z(entry.zxid)),
            Packet::Inform(entry) => write!(f, "INFORM {}", Z(entry.zxid)),
            Packet::Commit { zxid } => write!(f, "COMMIT {}", Z(*zxid)),
            Packet::Durable { zxid } => write!(f, "DURABLE {}", Z(*zxid)),
            Packet::Ack { zxid } => write!(f, "ACK {}", Z(*zxid)),
            Packet::Diff { zxid } => write!(f, "DIFF {}", Z(*zxid)),
            Packet::Truncate { zxid } => write!(f, "TRUNC {}", Z(*zxid)),
            Packet::Snapshot { zxid } => write!(f, "SNAP {}", Z(*zxid)),
            Packet::NewLeader { epoch, .. } => write!(f, "NEWLEADER {epoch}"),
            Packet::LeaderInfo { epoch, .. } => write!(f, "LEADERINFO {epoch}"),
            Packet::LearnerInfo { sid, accepted, .. } => {
                write!(f, "LEARNERINFO of {sid}, accepted {accepted}")
            }
            Packet::AckEpoch {
                last_zxid, current, ..
            } => write!(f, "ACKEPOCH {}, current {current:?}", Z(*last_zxid)),
            Packet::ProposeId(_) => write!(f, "PROPOSEID"),
            Packet::Members { .. } => write!(f, "MEMBERS"),
            Packet::CommitId(_) => write!(f, "COMMITID"),
            Packet::UpToDate => write!(f, "UPTODATE"),
            Packet::HandOver { to } => write!(f, "HANDOVER to {to}"),
            Packet::CommitAndActivate { zxid, leader } => {
                write!(f, "COMMITANDACTIVATE {}, {leader} leads", Z(*zxid))
            }
            Packet::Ping { zxid, .. } => write!(f, "PING {}", Z(*zxid)),
            Packet::Request(request) => {
                write!(f, "REQUEST {:x}/{}", request.session, request.cxid)
            }
            other => write!(f, "{other:?}"),
        }
    }
}

impl fmt::Display for Show<'_, Input> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Input::Received { link, packet } => write!(f, "{link:?}: {}", Show(packet)),
            Input::Notified { from, notification } => {
                write!(f, "vote of {from} for {}", vote(notification))
            }
            Input::Propose { entries, .. } => write!(f, "propose {}", span(entries)),
            Input::LogRead {
                link,
                read: LogRead::Entries(entries),
            } => write!(f, "{link:?}: read {}", span(entries)),
            Input::Truncated {
                last_zxid: Some(zxid),
            } => write!(f, "truncated to {}", Z(*zxid)),
            Input::Installed { link, zxid, .. } => write!(f, "{link:?}: installed {}", Z(*zxid)),
            Input::SnapshotBegun { link, zxid } => write!(f, "{link:?}: dumping {}", Z(*zxid)),
            other => write!(f, "{other:?}"),
        }
    }
}

impl fmt::Display for Show<'_, Output> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Output::Notify { to, notification } => {
                write!(f, "to {to}: vote for {}", vote(notification))
            }
            Output::Send { link, packet } => write!(f, "{link:?}: {}", Show(packet)),
            Output::Broadcast { links, entries } => {
                write!(f, "{links:?}: PROPOSALs {}", span(entries))
            }
            Output::Append { entries, position } => {
                write!(f, "append {} as {}", span(entries), position.0)
            }
            Output::Apply { entries } => write!(f, "apply {}", span(entries)),
            Output::Truncate { zxid } => write!(f, "truncate to {}", Z(*zxid)),
            Output::ReadLog { link, after, upto } => {
                write!(f, "{link:?}: read {} to {}", Z(*after), Z(*upto))
            }
            Output::Deliver { from, packet } => write!(f, "deliver {} of {from:?}", Show(packet)),
            Output::ProposeConfig { config } => write!(f, "propose config {:x}", config.version),
            Output::StoreConfig {
                config: Some(config),
            } => write!(f, "store config {:x}", config.version),
            Output::StoreConfig { config: None } => write!(f, "forget the stored config"),
            Output::HeardOfConfig { config } => write!(f, "heard of {:x}", config.version),
            Output::Activate { config } => {
                let voters: Vec<ServerId> = config.members.voters().map(|(sid, _)| sid).collect();
                write!(f, "activate {:x}, in which {voters:?} vote", config.version)
            }
            other => write!(f, "{other:?}"),
        }
    }
}
