//! Derives a member's metrics from its peer's outputs and its disk completions.

use quorate_proto::TxnHeader;
use quorate_proto::jute::Decode;

use crate::pipeline::{Service, Summary};
use crate::zab::{Entry, Input, Millis, Output, Packet, QuorumPeer, Role};

/// A member's role and the time at which it started.
#[derive(Debug, Clone, Copy)]
pub(super) struct RoleTimer {
    role: Role,
    since: Millis,
    /// Whether the member is serving, as opposed to electing or synchronizing.
    serves: bool,
}

impl RoleTimer {
    /// Creates the timer of a member that has just started.
    pub(super) fn new(service: &Service, now: Millis) -> Self {
        service.telemetry.metrics.looking_count.add(1);
        RoleTimer {
            role: Role::Looking,
            since: now,
            serves: false,
        }
    }

    /// Records a role change, if there was one.
    pub(super) fn update(&mut self, peer: &QuorumPeer, now: Millis, service: &Service) {
        self.serves = peer.is_serving();
        let role = peer.role();
        if role == self.role {
            return;
        }
        let metrics = &service.telemetry.metrics;
        if self.role == Role::Looking {
            metrics.election_time.add(now - self.since, 1);
        } else if role == Role::Looking {
            metrics.looking_count.add(1);
        }
        self.role = role;
        self.since = now;
    }

    /// Updates the metrics for an output of the peer.
    pub(super) fn count(&self, output: &Output, now: Millis, service: &Service) {
        let metrics = &service.telemetry.metrics;
        match output {
            Output::SendSnapshot { .. } => metrics.snap_count.add(1),
            Output::Send {
                packet: Packet::Diff { .. } | Packet::Truncate { .. },
                ..
            } => metrics.diff_count.add(1),
            Output::Follow { observer, .. } => {
                let sync_time = if *observer {
                    &metrics.observer_sync_time
                } else {
                    &metrics.follower_sync_time
                };
                sync_time.add(now - self.since, 1);
            }
            Output::Append { entries, .. } if self.serves && self.role == Role::Following => {
                metrics
                    .learner_proposal_received_count
                    .add(entries.len() as u64);
                add_age(&metrics.proposal_latency, entries, service);
            }
            Output::Apply { entries } if self.serves => {
                let (counter, latency) = if self.role == Role::Leading {
                    (&metrics.commit_count, &metrics.quorum_ack_latency)
                } else {
                    (
                        &metrics.learner_commit_received_count,
                        &metrics.commit_propagation_latency,
                    )
                };
                counter.add(entries.len() as u64);
                add_age(latency, entries, service);
            }
            _ => {}
        }
    }
}

/// Counts a TRUNC or SNAP if `input` reports its completion.
pub(super) fn count_rewrite(input: &Input, service: &Service) {
    let metrics = &service.telemetry.metrics;
    match input {
        Input::Truncated { last_zxid: Some(_) } => metrics.learner_truncation_count.add(1),
        Input::Installed { .. } => metrics.learner_snapshot_count.add(1),
        _ => {}
    }
}

/// Records the time since the transactions were assigned their zxids. A batch uses the age of its
/// last transaction.
fn add_age(latency: &Summary, entries: &[Entry], service: &Service) {
    if let Some(last) = entries.last()
        && let Ok(header) = TxnHeader::from_slice(&last.bytes)
        // The clock of the leader may be ahead.
        && let Ok(age) = u64::try_from(service.clock.time_of_day().saturating_sub(header.time))
    {
        latency.add(age, entries.len() as u64);
    }
}
