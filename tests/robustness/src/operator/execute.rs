//! Carries out the steps of a round, and records their results in the ledger.

use std::time::{Duration, Instant};
use std::{mem, thread};

use quorate_proto::OpCode;
use quorate_testkit::interpose::Action;
use quorate_testkit::{PATIENCE, raw};

use super::hosts::{self, Backup};
use super::ledger::{Announcement, Ledger};
use super::plan::{OperatorPlan, Settings, Step};
use super::voters::Voters;
use crate::check::Violation;
use crate::clients::{Connection, Writers};
use crate::ensemble::{Ensemble, home, note};

/// The parent of all writes. An ensemble that empty members found lacks it, and acknowledges none.
pub(super) const PARENT: &str = "/writes";

/// How long a step waits for a result that faults can prevent. No check depends on it.
const STEP_TIMEOUT: Duration = Duration::from_millis(2500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct Operator<'a> {
    ensemble: &'a Ensemble,
    writers: &'a Writers,
    settings: Settings,
    pub(super) ledger: Ledger,
    backups: Vec<Backup>,
    /// The hosts of pending [`Step::KillAt`] steps.
    armed: Vec<usize>,
}

impl<'a> Operator<'a> {
    /// Configures and starts the first voters.
    pub(super) fn deploy(
        plan: &OperatorPlan,
        ensemble: &'a Ensemble,
        writers: &'a Writers,
    ) -> Self {
        let mut operator = Operator {
            ensemble,
            writers,
            settings: plan.settings,
            ledger: Ledger::new(plan.settings, plan.voters.clone()),
            backups: Vec::new(),
            armed: Vec::new(),
        };
        let is_sole_voter = plan.voters.0.len() == 1;
        for host in plan.voters.ids() {
            operator.configure(host);
            if !plan.settings.autocreate || plan.settings.unanimous_bootstrap && is_sole_voter {
                hosts::initialize(host);
            }
            operator.start(host);
        }
        operator
    }

    pub(super) fn run(&mut self, step: &Step) {
        note(format_args!("step {step:?}"));
        let ensemble = self.ensemble;
        match *step {
            Step::Work => self.work(),
            Step::Start(host) => self.start(host),
            Step::Stop(host) => self.stop(host),
            Step::Kill(ref hosts) => ensemble.kill(hosts),
            Step::KillAt(ref hosts, point) => {
                for &host in hosts {
                    ensemble.doom(host);
                    ensemble.control(host).arm(point, Action::Die);
                }
                self.armed.extend(hosts);
            }
            Step::Pause(host) => ensemble.set_paused(host, true),
            Step::SlowDisk(host, latency) => ensemble.control(host).set_sync_latency(latency),
            Step::Partition(ref hosts) => self.partition(hosts),
            Step::Heal => self.heal(),
            Step::Provision(host) => self.provision(host),
            Step::Reconfig(ref voters) => self.reconfigure(voters),
            Step::Regenerate { host, keeps_files } => self.regenerate(host, keeps_files),
            Step::NewDisk(host) => self.replace_disk(host),
            Step::Backup(host) => self.back_up(host),
            Step::Restore {
                host,
                age,
                passes_epoch,
            } => self.restore(host, age, passes_epoch),
            Step::Recover {
                host,
                ref survivors,
            } => {
                let recover = |_: &Self| hosts::recover(ensemble, host, survivors);
                self.rewind(host, Some(Voters::unweighted(survivors)), recover);
            }
        }
    }

    /// Ends all faults and boots every machine, including removed and lost ones, but no unrelated hosts.
    pub(super) fn heal_and_boot(&mut self) {
        note("heal everything");
        self.kill_armed();
        self.heal();
        let unrelated_hosts = self.ledger.unrelated_hosts();
        self.ensemble.kill(&unrelated_hosts);
        for host in self.ledger.hosts() {
            if !unrelated_hosts.contains(&host) {
                self.start(host);
            }
        }
    }

    fn work(&mut self) {
        let target = self.writers.acks().len() + 4;
        poll_briefly(|| (self.writers.acks().len() >= target).then_some(()));
        self.kill_armed();
    }

    fn kill_armed(&mut self) {
        self.ensemble.kill(&self.armed);
        for host in mem::take(&mut self.armed) {
            self.ensemble.control(host).disarm();
        }
    }

    fn start(&mut self, host: usize) {
        if self.ledger.configured.contains_key(&host) {
            self.ledger.record_start(host);
            self.ensemble.start(host);
        }
    }

    fn stop(&self, host: usize) {
        self.ensemble.terminate(host);
        poll_briefly(|| (!self.ensemble.is_running(host)).then_some(()));
        self.ensemble.kill(&[host]);
    }

    fn partition(&self, hosts: &[usize]) {
        let others = self.ensemble.ids().filter(|id| !hosts.contains(id));
        let links = others.flat_map(|a| hosts.iter().flat_map(move |b| [(a, *b), (*b, a)]));
        self.ensemble.edit_cuts(|cuts| *cuts = links.collect());
    }

    fn heal(&self) {
        self.ensemble.edit_cuts(Vec::clear);
        for host in self.ensemble.ids() {
            self.ensemble.heal_disk(host);
            self.ensemble.set_paused(host, false);
        }
    }

    fn configure(&mut self, host: usize) {
        let voters = self.ledger.voters.including(host);
        hosts::write_config(self.ensemble, host, self.settings, &voters);
        self.ledger.configured.insert(host, voters);
    }

    fn provision(&mut self, host: usize) {
        if !self.ledger.configured.contains_key(&host) {
            hosts::remove_dynamic_files(host);
            self.configure(host);
        }
        self.start(host);
        poll_briefly(|| self.ensemble.mode(host));
    }

    fn reconfigure(&mut self, voters: &Voters) {
        let ensemble = self.ensemble;
        let connection = poll_briefly(|| {
            let leader = ensemble.address(ensemble.leader()?);
            let mut connection = Connection::open(leader, STEP_TIMEOUT).ok()?;
            connection.call(OpCode::Exists, &raw::read(PARENT)).ok()?;
            Some(connection)
        });
        let Some(mut connection) = connection else {
            return note("skipped: no leader");
        };
        let mut unsynced = voters.ids();
        unsynced.retain(|id| !self.ledger.voters.contains(*id) && ensemble.mode(*id).is_none());
        if !self.ledger.try_propose(voters, &unsynced) {
            return note("skipped: too few of the new voters have data");
        }
        let members = voters.lines(|id| ensemble.server_line(id)).join(",");
        let mut request = raw::reconfig(None, None);
        request.new_members = Some(&members);
        match connection.call(OpCode::Reconfig, &request) {
            Ok(_) => self.ledger.confirm(),
            Err(error) => note(format_args!("reconfig not acknowledged: {error}")),
        }
        // A machine that was added too early boots by the end of the round.
        unsynced.retain(|id| !self.ledger.configured.contains_key(id));
        unsynced.into_iter().for_each(|host| self.configure(host));
    }

    fn regenerate(&mut self, host: usize, keeps_files: bool) {
        if !self
            .ledger
            .known_voters()
            .is_some_and(|it| it.contains(host))
        {
            return note("skipped: the host is not known to be a member");
        }
        self.ensemble.kill(&[host]);
        if !keeps_files {
            hosts::remove_dynamic_files(host);
        }
        self.configure(host);
    }

    fn replace_disk(&mut self, host: usize) {
        if !self.ledger.try_wipe(host) {
            return note("skipped: the disk may have the last copy of a write");
        }
        self.ensemble.kill(&[host]);
        home(host).replace_disk(host);
    }

    fn back_up(&mut self, host: usize) {
        if self.ledger.has_rivals() || self.ledger.is_empty(host) {
            return note("skipped: the zxid of the backup would not identify its writes");
        }
        let backup = hosts::back_up(self.ensemble, host, self.backups.len());
        self.backups.extend(backup);
    }

    fn restore(&mut self, host: usize, age: usize, passes_epoch: bool) {
        self.rewind(host, None, |operator| {
            let backup = operator.backups.iter().rev().cycle().nth(age)?;
            let epoch = operator.ledger.rewind_epoch().filter(|_| passes_epoch);
            hosts::restore(operator.ensemble, host, backup, epoch)
        });
    }

    /// Runs `restore` or `recover`, which must fail while it can reach a running member.
    fn rewind(
        &mut self,
        host: usize,
        survivors: Option<Voters>,
        command: impl FnOnce(&Self) -> Option<Announcement>,
    ) {
        let (ensemble, ledger) = (self.ensemble, &self.ledger);
        if ledger.is_empty(host) && ledger.configured[&host] != ledger.voters {
            note("skipped: the host has lost the membership with its disk");
            return;
        }
        // A server that is still starting would lose the race for its data directory, and exit.
        let is_starting = || ensemble.is_active(host) && ensemble.status(host).is_none();
        ensemble.wait(PATIENCE, || (!is_starting()).then_some(()));
        let running: Vec<usize> = ensemble
            .ids()
            .filter(|id| ensemble.is_running(*id))
            .collect();
        let mut visible = ledger.peers().ids();
        visible.retain(|id| ensemble.is_reachable(host, *id));
        let Some(announcement) = command(self) else {
            return;
        };
        if let Some(id) = visible.iter().find(|id| ensemble.is_reachable(host, **id)) {
            let evidence = format!("host {host} was rewound while it could reach member {id}");
            ensemble.report(Violation::UnsafeCommand(evidence));
        }
        self.ledger.record_rewind(announcement, survivors, &running);
    }
}

fn poll_briefly<T>(mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let value = poll();
        if value.is_some() || start.elapsed() > STEP_TIMEOUT {
            return value;
        }
        thread::sleep(POLL_INTERVAL);
    }
}
