//! Random kills, pauses, restarts and copies, beside changes of the ensemble's leader.

use std::fs;
use std::path::PathBuf;

use fastrand::Rng;
use futures::FutureExt;
use futures::future::select_all;
use quorate_client::SessionId;
use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::{env_number, seed, soon};

use super::harness::{Bed, Holder, exit_of, patient, program};

/// The number of programs that compete for the lock, each with its own file.
const PROGRAMS: usize = 4;
/// This many of them have a reaper.
const REAPED: usize = 2;

struct Storm {
    bed: Bed,
    holders: Vec<Holder>,
    /// The program that holds the lock, and its session.
    holding: Option<(usize, SessionId)>,
    handovers: usize,
}

impl Storm {
    fn file(&self, program: usize) -> PathBuf {
        self.bed.path(&format!("session-{program}"))
    }

    fn start(&self, program: usize) -> Holder {
        let command = self
            .bed
            .command_for(self.bed.servers(), &self.file(program));
        self.bed.start(command)
    }

    /// Fails on any loss, and on a grant while a live process holds the lock.
    fn observe(&mut self, program: usize, event: &str) {
        if let Some(session) = event.strip_prefix("holding ") {
            assert_eq!(self.holding, None, "{program} holds the lock too");
            self.holding = Some((program, SessionId::parse(session).unwrap()));
            self.handovers += 1;
        } else {
            assert!(event.starts_with("connected"), "{program}: {event}");
        }
    }

    /// Observes the events so far, and waits for a holder. No session expires within that wait.
    async fn settle(&mut self) {
        loop {
            let events = self.holders.iter_mut().map(|it| Box::pin(it.event()));
            let next = select_all(events).map(|(event, program, _)| (program, event));
            let next = match self.holding {
                Some(_) => next.now_or_never(),
                None => Some(soon("a holder", next).await),
            };
            let Some((program, event)) = next else {
                return;
            };
            self.observe(program, &event);
        }
    }

    /// Kills a program. Its successor starts just before the kill, or right after it.
    async fn restart(&mut self, program: usize, starts_early: bool) {
        // The successor could overtake a predecessor that has yet to lock the file.
        let is_holder = self.holding.is_some_and(|(holder, _)| holder == program);
        let early = (starts_early && is_holder).then(|| self.start(program));
        for event in self.holders.remove(program).kill_and_drain().await {
            self.observe(program, &event);
        }
        let held = self.holding.take_if(|(holder, _)| *holder == program);
        if let Some((_, session)) = held.filter(|_| program < REAPED && early.is_none()) {
            self.bed.until_closed(session).await;
        }
        let successor = early.unwrap_or_else(|| self.start(program));
        self.holders.insert(program, successor);
    }

    async fn pause(&self, program: usize) {
        self.holders[program].pause().await;
        self.bed.expect_in_use(&self.file(program)).await;
        self.holders[program].resume();
    }

    async fn copy(&self, program: usize, by_reap: bool) {
        let copy = self.bed.path("copy");
        fs::copy(self.file(program), &copy).unwrap();
        if by_reap {
            let reaper = self.bed.reap_command(&[], &copy).spawn().unwrap();
            exit_of(reaper).await.ends_with(1);
        } else {
            let builder = self.bed.builder().session_file(&copy);
            builder.connect(self.bed.servers()).await.unwrap();
        }
        fs::remove_file(copy).unwrap();
    }
}

#[tokio::test]
async fn random_faults_end_no_live_session_and_give_no_overlap() {
    let steps = env_number("QUORATE_SESSION_FILE_STEPS").unwrap_or(30);
    let mut rng = Rng::with_seed(seed());
    let mut cluster = Cluster::start(Seat::voters(3, program), patient(Cluster::settings()));
    let servers = Vec::from_iter(cluster.addresses().iter().map(ToString::to_string));
    let mut storm = Storm {
        bed: Bed::on(servers.join(",")).await,
        holders: Vec::new(),
        holding: None,
        handovers: 0,
    };
    storm.holders = Vec::from_iter((0..PROGRAMS).map(|program| storm.start(program)));
    let reap = |program| {
        storm
            .bed
            .reap_command(&["--follow"], &storm.file(program))
            .spawn()
    };
    let _reapers = Vec::from_iter((0..REAPED).map(|program| reap(program).unwrap()));
    for step in 0..steps {
        storm.settle().await;
        let (holder, session) = storm.holding.unwrap();
        assert!(storm.bed.has_lock_node(session).await, "step {step}");
        // The fault of this step then meets an election.
        let stopped = (step % 20 == 10).then(|| cluster.settle());
        if let Some(leader) = stopped {
            cluster.kill(leader);
        }
        match rng.u8(..10) {
            0..4 => storm.restart(holder, rng.bool()).await,
            4..7 => storm.restart(rng.usize(..PROGRAMS), false).await,
            7 => storm.pause(holder).await,
            _ => storm.copy(holder, rng.bool()).await,
        }
        if let Some(leader) = stopped {
            cluster.restart(leader);
        }
    }
    storm.settle().await;
    eprintln!("{steps} faults, {} handovers", storm.handovers);
}
