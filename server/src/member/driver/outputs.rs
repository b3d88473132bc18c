//! Executes the outputs of the peer, while its lock is held.

use std::sync::Arc;

use quorate_proto::Zxid;

use super::{AfterStep, MemberDriver, RoleState};
use crate::member::lost_leader::LostLeader;
use crate::member::tree_facts::size_of;
use crate::member::{DiskWork, LinkEnd, MemberEnv, SnapshotSender, Socket};
use crate::pipeline::{Service, millis};
use crate::zab::election::Notification;
use crate::zab::{Link, Membership, Output, ServerId};

/// The log target, which operators' filters name.
const TARGET: &str = "quorate_server::member::driver";

/// What an output may affect.
pub(super) struct Executor<'a, S, E> {
    pub(super) driver: &'a MemberDriver<S>,
    pub(super) env: &'a E,
    pub(super) role_state: &'a mut RoleState,
    pub(super) after: &'a mut AfterStep<S>,
}

impl<S: Socket, E: MemberEnv<Socket = S>> Executor<'_, S, E> {
    pub(super) fn execute(&mut self, output: Output) {
        let env = self.env;
        let service = &self.driver.service;
        match output {
            Output::Notify { to, notification } => self.vote(to, notification),
            Output::Connect { link, to } => env.dial(link, to),
            Output::Send { link, packet } => self.queue(&[link], |it| it.push(&packet)),
            Output::Broadcast { links, entries } => {
                self.queue(&links, |it| it.push_proposals(&entries));
            }
            Output::Mark { link } => self.queue(&[link], LinkEnd::mark),
            Output::Close { link, reason } => self.driver.close(env, link, reason),
            Output::SendSnapshot { link, zxid } => self.send_snapshot(link, zxid),
            Output::ReadLog { link, after, upto } => env.read_log(link, after, upto),
            Output::Append { entries, position } => {
                env.work(DiskWork::Append { entries, position });
            }
            Output::WriteEpoch { file, epoch } => env.work(DiskWork::WriteEpoch { file, epoch }),
            Output::WriteIdentity(identity) => env.work(DiskWork::WriteIdentity(identity)),
            Output::SetAside { zxid } => env.work(DiskWork::SetAside { zxid }),
            Output::Truncate { zxid } => env.work(DiskWork::Truncate { zxid }),
            Output::Apply { entries } => {
                service.apply(entries);
                self.after.applies = true;
            }
            Output::Synced => {
                service.synced();
                self.after.applies = true;
            }
            Output::Looking {
                reason,
                handed_over,
                lost_leader,
            } => {
                self.report_looking(reason, lost_leader);
                service.end_role(handed_over);
            }
            Output::Resign { reason } => self.resign(reason),
            Output::Lead { epoch } => self.lead(epoch),
            Output::Follow {
                epoch,
                leader,
                link,
                features,
                observer,
            } => {
                self.report_following(epoch, leader, observer);
                service.follow(epoch, link, features, observer);
            }
            Output::LearnerJoined {
                link,
                sid,
                observer,
            } => self.admit(link, sid, observer),
            Output::LearnerLeft { link } => service.learner_left(link),
            Output::Ahead { leader, last_zxid } => self.report_ahead(leader, last_zxid),
            Output::Differs { sid, last_zxid } => report_difference(sid, last_zxid),
            Output::Deliver { from, packet } => self.after.deliver.push((from, packet)),
            Output::ProposeConfig { config } => self.propose_config(config),
            Output::HeardOfConfig { config } => self.add_config(config),
            Output::StoreConfig { config } => self.env.work(DiskWork::StoreConfig(config)),
            Output::Activate { config } => self.activate(config),
        }
    }

    /// Writes to the outboxes of those links that are still open.
    fn queue(&mut self, links: &[Link], write: impl Fn(&LinkEnd<S>)) {
        for link in links.iter().filter_map(|link| self.driver.links.get(*link)) {
            write(&link);
            self.after.flush_later(link);
        }
    }

    fn send_snapshot(&self, link: Link, zxid: Zxid) {
        if let Some(link) = self.driver.links.get(link) {
            self.env.send_snapshot(SnapshotSender::new(link, zxid));
        }
    }

    fn report_looking(&mut self, reason: &'static str, lost_leader: Option<ServerId>) {
        tracing::info!(target: TARGET, reason, "LOOKING: looking for a leader");
        if let Some(leader) = lost_leader {
            let at = self.env.now();
            self.role_state.lost_leader = Some(LostLeader { leader, reason, at });
        }
        self.role_state.serve_by = None;
    }

    fn resign(&mut self, reason: &'static str) {
        tracing::info!(target: TARGET, reason, "transferring leadership");
        self.after.resigns = true;
    }

    fn lead(&mut self, epoch: u32) {
        tracing::info!(target: TARGET, epoch, "LEADING: this server leads the ensemble");
        self.role_state.is_ahead = false;
        let service = &self.driver.service;
        let time_limit = service.config.tick_time * service.config.sync_limit;
        self.role_state.serve_by = Some(self.env.now() + millis(time_limit));
        service.lead(epoch);
    }

    fn report_following(&mut self, epoch: u32, leader: ServerId, observer: bool) {
        let role = if observer { "OBSERVING" } else { "FOLLOWING" };
        tracing::info!(
            target: TARGET,
            %leader, epoch, observer,
            "{role}: synchronized with the leader"
        );
        self.role_state.is_ahead = false;
    }

    fn admit(&self, link: Link, sid: ServerId, observer: bool) {
        tracing::info!(target: TARGET, server = %sid, observer, "learner synchronized");
        if !self.driver.has_member(sid)
            && let Some(link) = self.driver.links.get(link)
        {
            self.env.non_member_joined(&link, sid);
        }
        self.driver.service.learner_joined(link, sid, observer);
    }

    fn vote(&mut self, to: ServerId, mut notification: Notification) {
        // A vote must not wait for a long transaction, and an earlier size is good enough.
        let size = self.driver.service.try_tree().map(|tree| size_of(&tree));
        notification.tree = size.or(self.role_state.own_contents.tree);
        self.role_state.own_contents = notification.contents();
        self.env.vote(to, notification);
    }

    fn report_ahead(&mut self, leader: ServerId, last_zxid: Zxid) {
        let own = self.role_state.own_contents;
        let theirs = self
            .role_state
            .other_contents
            .get(&leader)
            .copied()
            .unwrap_or_default();
        tracing::error!(
            target: TARGET,
            %leader,
            zxid = %last_zxid,
            "not joining the leader: this server has transactions of a newer epoch than the \
             leader's, and keeps its files. The leader's {theirs}. This server's {own}. Back up \
             both sides with `quorate-server backup`, and then choose one: see \"Member with a \
             newer epoch\" in the manual. Until then this server can win the next election, and \
             the others then take its data"
        );
        self.role_state.is_ahead = true;
    }

    fn propose_config(&self, config: Membership) {
        self.env.work(DiskWork::ProposeConfig(config.clone()));
        let active = self.driver.config();
        let proposed = show_proposal(&self.driver.service, &active, config);
        self.set_configs(&Vec::from_iter([active].into_iter().chain(proposed)));
    }

    fn add_config(&self, config: Membership) {
        let mut configs = self.driver.configs();
        // Each election may report it again.
        if configs.iter().all(|known| known.version != config.version) {
            configs.push(Arc::new(config));
            self.set_configs(&configs);
        }
    }

    fn activate(&self, config: Membership) {
        self.env.work(DiskWork::Activate(config.clone()));
        self.driver.service.activate(config.clone());
        // A reconfiguration may have been proposed while this member was joining.
        let mut configs = self.driver.configs();
        configs.retain(|known| known.version > config.version);
        configs.insert(0, Arc::new(config));
        self.set_configs(&configs);
    }

    fn set_configs(&self, configs: &[Arc<Membership>]) {
        // Store them first: tasks woken by `reach` read them on another thread, and are woken only
        // once.
        *self.driver.configs.lock() = configs.to_vec();
        self.env.reach(configs);
    }
}

/// Passes a proposed configuration to the service, and returns it with the addresses to use. Proposing
/// the active configuration withdraws the earlier proposal.
pub(super) fn show_proposal(
    service: &Service,
    active: &Membership,
    mut proposed: Membership,
) -> Option<Arc<Membership>> {
    let is_withdrawal = proposed == *active;
    if proposed.replaces_lines(service.config.reconfig_enabled) {
        service.propose_config(proposed.clone());
    } else {
        // Only its quorums count. Clients never see it, and its addresses are those of another server.
        service.propose_config(active.clone());
        for (sid, server) in &mut proposed.members.servers {
            if let Some(line) = active.members.servers.get(sid) {
                server.addresses.clone_from(&line.addresses);
            }
        }
    }
    (!is_withdrawal).then(|| Arc::new(proposed))
}

fn report_difference(sid: ServerId, last_zxid: Zxid) {
    tracing::error!(
        target: TARGET,
        server = %sid,
        zxid = %last_zxid,
        "learner's history differs from the leader's at the same zxid: one of them ran outside the \
         ensemble, or its files were replaced. Sending a snapshot (SNAP); the learner keeps its own \
         data in `replaced` under its dataDir, unless it runs an earlier release"
    );
}
