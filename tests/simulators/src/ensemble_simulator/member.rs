//! A simulated member: the state that survives restarts, and the running process, if any.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use quorate_proto::Zxid;
use quorate_server::ServerError;
use quorate_server::config::{Config, DynamicFiles, Ensemble};
use quorate_server::member::{self, Backlog, DiskWork, Host, MemberDisk, Startup};
use quorate_server::pipeline;
use quorate_server::storage::disk::Disk;
use quorate_server::storage::log::LogOptions;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::storage::purge::MIN_RETAINED;
use quorate_server::storage::recovery::RecoveryReport;
use quorate_server::storage::snapshot::{Progress, SnapshotHead, SnapshotSource, SnapshotTail};
use quorate_server::storage::{Fingerprint, Storage, StorageError, StorageOptions};
use quorate_server::tree::{NodeWalk, Tree};
use quorate_server::zab::{
    Input, Link, Membership, Millis, Packet, Recovered, Role, ServerId, Settings,
};

use super::Micros;
use super::around::{Around, Handle, WireSocket};
use super::checker::{Change, Seen};
use super::clock::Clock;
use super::flaw::{Flaw, FlawedDisk};
use super::links::SentTree;
use super::member_bug::MemberBug;
use super::network::WireEnd;
use super::operator::EditBug;
use super::process::Call;
use super::process_disk::{CrashPoint, ProcessDisk};
use super::service::{self, HostedService};
use super::zoo_cfg::{self, ZooCfg};
use crate::damage::{Archive, Files};

/// The bytes returned per log read; small, so that several reads are needed.
const READ: usize = 600;
/// The directory of a member's snapshots and configurations.
pub(super) const DATA: &str = "/data/version-2";
/// The `dataDir`, in which an operator's servers and replicas store their memberships.
pub(super) const DATA_DIR: &str = "/data";
/// The snapshot bytes serialized between two opportunities to apply transactions.
pub(super) const TREE_BYTES: usize = 300;

/// A member of the ensemble.
#[derive(Debug)]
pub struct Member {
    /// Its index in the world.
    pub index: usize,
    /// Its server id.
    pub id: ServerId,
    /// Its configuration file, if it is a server that an operator has set up.
    pub zoo_cfg: Option<ZooCfg>,
    /// Its `reconfigEnabled`, if the operator has set that for this server alone.
    pub reconfig_enabled: Option<bool>,
    /// Whether its lines may be so unrelated to its stored membership that it refuses to start.
    pub may_reject_lines: bool,
    /// A planted bug in the protection against an operator's mistakes.
    pub edit_bug: Option<EditBug>,
    /// When such a server crashes.
    pub crash_point: CrashPoint,
    /// The memberships that it has finished storing, oldest first.
    pub adopted: Vec<Membership>,
    /// Whether it belongs to an embedded replica.
    pub is_replica: bool,
    /// Its clock.
    pub clock: Clock,
    /// Its disk, as the next process finds it.
    pub disk: MemDisk,
    /// The incarnation of its process. Links and events of earlier incarnations are ignored.
    pub life: u64,
    /// The process, while one runs.
    pub process: Option<Box<Process>>,
    /// It is paused until this time.
    pub paused_until: Micros,
    /// It reads nothing from other members until this time.
    pub full_until: Micros,
    /// The slowdown factor of its disk.
    pub slowness: u64,
    /// Whether its disk hangs.
    pub hangs: bool,
    /// Whether a disk failure was injected.
    pub failing: bool,
    /// Whether it restarts without its data, and must not vote until it has caught up.
    pub blank: bool,
    /// A backup of its disk, and the checker's view of it at that time.
    pub copy: Option<(MemDisk, Seen)>,
    /// Its disk before its files were damaged, until it has started with them.
    pub intact: Option<MemDisk>,
    /// The files of its current disk at each crash. A snapshot of an earlier disk on an emptied one
    /// is a copied backup, which the operator's scenarios cover.
    pub archive: Archive,
    /// The disk operation in progress when its last process died.
    pub interrupted: Option<Change>,
    /// The membership in its static configuration, as the operator wrote it.
    pub configured: Membership,
}

impl Member {
    /// Returns whether a process is running.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Returns whether this incarnation is still running.
    pub fn is_up_in(&self, life: u64) -> bool {
        self.is_up() && self.life == life
    }

    /// The process of a member that is known to be up.
    pub(super) fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member is up")
    }

    /// Returns its snapshots and logs.
    pub(super) fn files(&self) -> Files {
        let storage = Storage::on(Arc::new(self.disk.clone()), options(self.blank));
        Files::of(&self.disk, storage.dirs())
    }

    /// Returns its current role, if it is up.
    pub fn role(&self) -> Option<Role> {
        Some(self.process.as_ref()?.member.peer().role())
    }

    /// The last transaction in its tree, if it is up.
    pub fn applied(&self) -> Option<Zxid> {
        Some(self.process.as_ref()?.service.tree().last_zxid())
    }

    /// Returns whether it is an established leader.
    pub fn leads(&self) -> bool {
        let process = self.process.as_deref();
        let serves = process.is_some_and(|process| process.service.serves());
        serves && self.role() == Some(Role::Leading)
    }
}

/// The state that is lost in a crash.
#[derive(Debug)]
pub struct Process {
    /// The production state machine.
    pub member: member::MemberDriver<WireSocket>,
    /// Its simulated environment.
    pub around: Around,
    /// The disk as this process sees it.
    pub host: DiskHost,
    /// The client-facing service, with the tree.
    pub service: HostedService,
    /// The pending work of its threads.
    pub calls: VecDeque<Call>,
    /// An event for the next call is scheduled.
    pub called: bool,
    /// Its applier is stalled until this time.
    pub lags_until: Micros,
    /// Snapshot transfers in progress.
    pub sent_trees: VecDeque<SentTree>,
    /// The commit point when each learner's snapshot was requested. Later commits do not rely on
    /// that learner.
    pub committed_before: BTreeMap<Link, Zxid>,
    /// A snapshot that is being taken.
    pub snapshot: Option<Snapshot>,
    /// The scheduled timer deadline, if any.
    pub wake: Option<Millis>,
    /// The number of externally visible actions left before it dies.
    pub deeds_left: Option<u32>,
    /// Transactions applied since the last snapshot.
    pub since_snapshot: u32,
    /// Unfinished writes forwarded to a leader, if a bug resends them to the next leader.
    pub left_behind: Vec<Packet>,
    /// The number of the next connection that it accepts.
    pub next_link: u64,
    /// Its connections.
    pub links: BTreeMap<Link, WireEnd>,
    /// The links that its peer has closed.
    pub given_up: BTreeSet<Link>,
    /// The links for which its peer awaits a drain notification.
    pub marked: BTreeSet<Link>,
    /// The servers outside its configurations to which its replica has had it connect.
    pub contacts: BTreeSet<ServerId>,
}

impl Process {
    /// Creates a new process, whose first call wakes its member.
    pub fn new(
        member: member::MemberDriver<WireSocket>,
        around: Around,
        host: DiskHost,
        service: HostedService,
    ) -> Self {
        Process {
            member,
            around,
            host,
            service,
            calls: [Call::Hear(Input::Wake)].into(),
            called: false,
            lags_until: 0,
            sent_trees: VecDeque::new(),
            committed_before: BTreeMap::new(),
            snapshot: None,
            wake: None,
            deeds_left: None,
            since_snapshot: 0,
            left_behind: Vec::new(),
            next_link: 0,
            links: BTreeMap::new(),
            given_up: BTreeSet::new(),
            marked: BTreeSet::new(),
            contacts: BTreeSet::new(),
        }
    }

    /// Returns whether a snapshot may start. Without a role, the tree may contain transactions that
    /// are never committed.
    pub fn may_take_snapshot(&self) -> bool {
        self.service.serves() && self.snapshot.is_none() && self.host.snapshot.is_none()
    }

    /// Replaces the tree.
    pub fn replace(&mut self, tree: Tree) {
        self.member.replace_tree(tree);
        self.since_snapshot = 0;
        (self.snapshot, self.host.snapshot) = (None, None);
    }
}

/// A disk job.
#[derive(Debug)]
pub enum Job {
    /// Work for the driver.
    Work(DiskWork),
    /// Write a local snapshot.
    Snapshot(Snapshot),
    /// Update the watermarks, with the fingerprint of the served tree.
    NoteProgress,
}

impl Job {
    /// Returns the committed membership that the job stores.
    pub(super) fn adopted(&self) -> Option<&Membership> {
        match self {
            Job::Work(DiskWork::Activate(config)) if config.version != Zxid(0) => Some(config),
            Job::Work(DiskWork::StoreConfig(config)) => config.as_ref(),
            _ => None,
        }
    }
}

/// The side effects of a disk job outside the disk.
#[derive(Debug, Default)]
pub struct Effects {
    /// The last zxid of the tree before the job.
    pub applied: Zxid,
    /// The last transaction that the member knows to be committed.
    pub committed: Zxid,
    /// The fingerprint of the tree, if the member is serving.
    pub served: Option<Fingerprint>,
    /// Whether the leader's snapshot that is being installed shares nothing with the member's
    /// history.
    pub lost: bool,
    /// Whether a log append starts a snapshot.
    pub dumps: bool,
    /// Inputs for the peer.
    pub told: Vec<Input>,
    /// A replacement for the member's tree.
    pub tree: Option<Tree>,
    /// The disk, which must have nothing left to write once the peer is notified.
    pub disk: MemDisk,
    /// The side effects in order, each with the number of disk writes and fsyncs before it.
    pub order: Vec<(Effect, (u64, u64))>,
}

/// A side effect of a disk job. The variants are in the required order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It waits for the applier.
    FinishesApplying,
    /// It replaces the tree.
    ReplacesTree,
    /// It notifies the peer of completion.
    Tells,
    /// It allows a snapshot to start.
    Logged,
}

impl Effects {
    fn note(&mut self, effect: Effect) {
        self.order.push((effect, self.work()));
    }

    fn work(&self) -> (u64, u64) {
        (self.disk.writes(), self.disk.syncs())
    }

    /// Returns whether the effects are in a safe order. The simulator executes them atomically, but
    /// in a server, other threads could observe them prematurely.
    pub fn is_in_order(&self) -> bool {
        use Effect::{FinishesApplying, Logged, ReplacesTree, Tells};
        match self.order[..] {
            [] => true,
            [(Tells, work), (Logged, later)] => work == later,
            [(Tells, work)]
            | [(FinishesApplying, _), (Tells, work)]
            | [(FinishesApplying, _), (ReplacesTree, _), (Tells, work)] => work == self.work(),
            _ => false,
        }
    }
}

impl Host for Effects {
    fn tell(&mut self, input: Input) {
        self.note(Effect::Tells);
        self.told.push(input);
    }

    fn finish_applying(&mut self) -> Zxid {
        self.note(Effect::FinishesApplying);
        self.applied
    }

    fn committed(&self) -> Zxid {
        self.committed
    }

    fn served_tree(&self) -> Option<Fingerprint> {
        self.served
    }

    fn is_lost_in(&self, _: &Tree, _: Zxid) -> bool {
        self.lost
    }

    fn replace_tree(&mut self, tree: Tree) {
        self.note(Effect::ReplacesTree);
        self.tree = Some(tree);
    }

    fn logged(&mut self, _: u64, _: u64, _: Duration) -> Result<bool, ServerError> {
        self.note(Effect::Logged);
        Ok(self.dumps)
    }
}

/// The disk of a process: its job queue, and the real storage layer on an in-memory disk.
#[derive(Debug)]
pub struct DiskHost {
    storage: Storage,
    disk: MemberDisk,
    /// The queued work. The first item is in progress.
    pub backlog: Backlog,
    /// A snapshot that is to be written.
    pub snapshot: Option<Snapshot>,
    /// Whether the snapshot that follows the start has yet to begin.
    pub follows_start: bool,
    /// Whether the watermarks are to be updated.
    pub notes_progress: bool,
    /// Whether the completion event of the current job is scheduled.
    pub busy: bool,
    /// Log reads in progress, which do not wait for the jobs.
    pub reads: VecDeque<(Link, Zxid, Zxid)>,
}

/// Returns the members' storage options: separate snapshot and log directories, a small
/// preallocation, and short logs.
pub(super) fn options(blank: bool) -> StorageOptions {
    StorageOptions {
        log_dir: "/log".into(),
        create_database: !blank,
        log: LogOptions {
            preallocation: 1 << 10,
            size_limit: Some(4 << 10),
            ..LogOptions::default()
        },
        ..StorageOptions::new("/data")
    }
}

/// The outcome of the production startup path on a member's disk.
#[derive(Debug)]
pub struct Found {
    /// The state machine.
    pub driver: member::MemberDriver<WireSocket>,
    /// The service, with the recovered tree.
    pub service: HostedService,
    /// The links and the recorded actions of both.
    pub handle: Arc<Handle>,
    /// The disk, ready to be used.
    pub host: DiskHost,
    /// The state that Zab starts from, before a planted bug changes it.
    pub recovered: Recovered,
}

/// The parameters of one start of a member.
#[derive(Debug)]
pub struct Boot {
    /// The timeouts and limits of Zab.
    pub settings: Settings,
    /// The `tickTime` of the service.
    pub service_tick: Duration,
    /// The time on the member's clock.
    pub now: Millis,
    /// Seeds the peer's random number generator.
    pub seed: u64,
    /// A bug planted in the disk.
    pub flaw: Option<Flaw>,
    /// A bug planted in the member.
    pub bug: Option<MemberBug>,
}

impl Member {
    /// Runs the server's startup path on `disk`.
    pub fn boot(&self, disk: &MemDisk, boot: Boot) -> Result<Found, StorageError> {
        let id = self.id;
        let mut config = self.config(disk, boot.service_tick);
        config.reconfig_enabled = boot.settings.reconfig;
        let disk = match self.zoo_cfg {
            Some(file) => self.process_disk(disk, file == ZooCfg::Writable),
            None => FlawedDisk::put(disk, boot.flaw),
        };
        let storage = Storage::on(disk.clone(), options(self.blank));
        let (handle, clock) = (Arc::<Handle>::default(), Arc::new(AtomicU64::new(boot.now)));
        let startup = Startup {
            files: self.dynamic_files(disk, &config, boot.settings.reconfig),
            config,
            settings: boot.settings,
            storage: storage.clone(),
            clock: pipeline::Clock::simulated(Arc::clone(&clock)),
            quorum: Arc::clone(&handle) as _,
            history: None,
            links: Arc::clone(&handle.links),
            seed: boot.seed,
            now: boot.now,
        };
        let mut unchanged = None;
        let started = startup.run(|recovered| {
            unchanged = Some(recovered.clone());
            if let Some(bug) = boot.bug {
                bug.recover(id, recovered);
            }
            match self.edit_bug {
                Some(EditBug::SkipsStoredQuorum) => recovered.stored = None,
                Some(EditBug::ForgetsThatItWasAMember) => recovered.was_member = false,
                _ => {}
            }
        })?;
        Ok(Found {
            driver: started.driver,
            service: HostedService::new(started.service, clock),
            handle,
            host: DiskHost::new(storage, started.disk, &started.report),
            recovered: unchanged.expect("a successful startup shows its state"),
        })
    }

    /// Returns the settings that a process finds on `disk`.
    pub(super) fn config(&self, disk: &MemDisk, tick: Duration) -> Config {
        let mut config = service::config(self.id, &self.configured, tick);
        if self.zoo_cfg.is_some() {
            let found = zoo_cfg::read(disk);
            config.ensemble =
                Some(Ensemble::new(self.id, found.members).with_version(found.version));
        }
        config
    }

    pub(super) fn process_disk(&self, disk: &MemDisk, is_config_writable: bool) -> Arc<dyn Disk> {
        Arc::new(ProcessDisk {
            disk: disk.clone(),
            is_config_writable,
            crash_point: self.crash_point.clone(),
        })
    }

    pub(super) fn dynamic_files(
        &self,
        disk: Arc<dyn Disk>,
        config: &Config,
        reconfig_enabled: bool,
    ) -> DynamicFiles {
        match self.zoo_cfg {
            None if self.is_replica => DynamicFiles::within(disk, self.id, Path::new(DATA_DIR)),
            None if reconfig_enabled => DynamicFiles::within(disk, self.id, Path::new(DATA)),
            None => member::dynamic_files(disk, config),
            Some(file) => {
                let mut config = config.clone();
                config.file = (file != ZooCfg::Absent).then(|| zoo_cfg::PATH.into());
                config.reconfig_enabled = reconfig_enabled;
                member::dynamic_files(disk, &config)
            }
        }
    }
}

impl DiskHost {
    fn new(storage: Storage, disk: MemberDisk, report: &RecoveryReport) -> Self {
        DiskHost {
            storage,
            disk,
            backlog: Backlog::default(),
            snapshot: None,
            follows_start: report.calls_for_snapshot(),
            notes_progress: false,
            busy: false,
            reads: VecDeque::new(),
        }
    }

    /// Returns whether there is no pending job.
    pub fn is_idle(&self) -> bool {
        self.snapshot.is_none() && self.backlog.is_empty() && !self.notes_progress
    }

    /// Takes the next job.
    pub fn next_job(&mut self) -> Option<Job> {
        // The log has priority, because a snapshot may contain transactions that are not yet
        // appended.
        let work = self.backlog.pop().map(Job::Work);
        work.or_else(|| self.snapshot.take().map(Job::Snapshot))
            .or_else(|| std::mem::take(&mut self.notes_progress).then_some(Job::NoteProgress))
    }

    /// Executes a job.
    pub fn execute(&mut self, job: Job, effects: &mut Effects) -> Result<(), ServerError> {
        match job {
            Job::Work(work) => self.disk.execute(work, effects),
            Job::NoteProgress => Ok(self.disk.note_progress(effects)?),
            Job::Snapshot(mut snapshot) => {
                self.storage.write_snapshot(&mut snapshot)?;
                if snapshot.purges {
                    self.storage.purge(MIN_RETAINED)?;
                }
                Ok(())
            }
        }
    }

    /// Completes the oldest log read.
    pub fn read(&mut self) -> Option<Input> {
        let (link, after, upto) = self.reads.pop_front()?;
        let read = self.storage.log_range().read(after, upto, READ);
        Some(Input::LogRead { link, read })
    }
}

/// A local fuzzy snapshot, taken while transactions are applied.
#[derive(Debug)]
pub struct Snapshot {
    head: SnapshotHead,
    walk: NodeWalk,
    nodes: Vec<u8>,
    tail: SnapshotTail,
    /// Whether old files are purged afterwards.
    purges: bool,
}

impl Snapshot {
    /// Starts a snapshot.
    pub fn new(tree: &Tree, follows_start: bool, purges: bool) -> Self {
        Snapshot {
            head: SnapshotHead {
                follows_start,
                ..SnapshotHead::fuzzy(tree)
            },
            walk: NodeWalk::new(tree),
            nodes: Vec::new(),
            tail: SnapshotTail::default(),
            purges,
        }
    }

    /// Everything up to this transaction is in it.
    pub fn zxid(&self) -> Zxid {
        self.head.zxid
    }

    /// Serializes the next chunk. Returns false once the snapshot is complete.
    pub fn go_on(&mut self, tree: &Tree) -> bool {
        let zxid = tree.last_zxid();
        self.tail = SnapshotTail {
            digest: Some((zxid, tree.digest())),
            last_zxid: Some(zxid),
        };
        let until = self.nodes.len() + TREE_BYTES;
        self.walk.encode_next(tree, until, &mut self.nodes)
    }
}

impl SnapshotSource for Snapshot {
    fn head(&mut self) -> SnapshotHead {
        self.head.clone()
    }

    fn nodes(&mut self, out: &mut Vec<u8>) -> Progress {
        out.append(&mut self.nodes);
        Progress::Done
    }

    fn tail(&mut self) -> SnapshotTail {
        self.tail
    }
}
