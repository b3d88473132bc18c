//! The description of a test: its processes and invariants.

use std::cell::RefCell;
use std::panic::Location;
use std::rc::Rc;

use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, pending};
use quorate_proto::TxnEntry;
use quorate_server::tree;
use tokio::runtime::Handle;
use tokio::time::{Duration, sleep};

use crate::ensemble::Millis;
use crate::executor::ProcessId;
use crate::faults::stretch;
use crate::place::Place;
use crate::process::Process;
use crate::run::{FINISH_TIMEOUT, Scenario};
use crate::tree::Tree;
use crate::violation::Checked;
use crate::world::{Host, SimWorld, broken};

/// The error of a process. The `?` operator converts any error into it.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

type Code = Rc<dyn Fn(Process) -> LocalBoxFuture<'static, Result<(), Error>>>;
type Check = RefCell<Box<dyn FnMut(Tree<'_>)>>;
type Condition = RefCell<Box<dyn FnMut(Tree<'_>) -> bool>>;

/// The description of a test: its processes, and the invariants that must hold under faults.
#[derive(Default)]
pub struct Setup {
    /// The code of each process, with its index among those with the same code.
    processes: Vec<(usize, Code)>,
    places: Vec<Place>,
    always: Vec<Check>,
    eventually: Vec<(&'static Location<'static>, Condition)>,
    finally: Vec<Check>,
    /// The committed state, applied one transaction at a time.
    committed: RefCell<tree::Tree>,
    /// The session timeout of the run.
    pub(crate) session: Millis,
}

impl Setup {
    /// Adds `count` processes that run `code`.
    ///
    /// | `code` returns | Effect |
    /// |---|---|
    /// | `Ok` | It runs again in the same process, until the faults are over. |
    /// | an error | The process and its clients crash, and it is restarted as if by a supervisor. |
    /// | an error, in a call that started after the faults ended | The test fails. |
    ///
    /// `code` can therefore be one round of work, or loop until [`Process::is_over`]. A panic
    /// always fails the test, so use `assert!` and `expect` for invariants.
    pub fn processes<F>(&mut self, count: usize, code: F)
    where
        F: AsyncFn(Process) -> Result<(), Error> + 'static,
    {
        let code = Rc::new(code);
        let code: Code = Rc::new(move |process| {
            let code = Rc::clone(&code);
            async move { code(process).await }.boxed_local()
        });
        let processes = (0..count).map(|index| (index, Rc::clone(&code)));
        self.processes.extend(processes);
    }

    /// Adds a critical section that at most `room` processes may be in concurrently.
    #[track_caller]
    #[doc(alias = "critical_section")]
    pub fn place(&mut self, room: usize) -> Place {
        let place = Place::new(room, Location::caller());
        self.places.push(place.clone());
        place
    }

    /// Adds a check of the znodes that runs after each transaction. It should panic on a violation.
    pub fn always(&mut self, check: impl FnMut(Tree<'_>) + 'static) {
        self.always.push(RefCell::new(Box::new(check)));
    }

    /// Adds a condition that must become true after the faults end, while all processes are still
    /// running. [`Process::is_over`] waits for it.
    #[track_caller]
    pub fn eventually(&mut self, condition: impl FnMut(Tree<'_>) -> bool + 'static) {
        let condition = RefCell::new(Box::new(condition) as _);
        self.eventually.push((Location::caller(), condition));
    }

    /// Adds a check of the znodes that remain after all processes and their sessions have ended. It
    /// should panic on a violation.
    pub fn finally(&mut self, check: impl FnMut(Tree<'_>) + 'static) {
        self.finally.push(RefCell::new(Box::new(check)));
    }
}

impl Scenario for Setup {
    fn slots(&self) -> usize {
        self.processes.len()
    }

    fn finish_timeout(&self) -> Millis {
        FINISH_TIMEOUT * stretch(self.session)
    }

    fn main(self: Rc<Self>, host: Host) -> LocalBoxFuture<'static, Checked> {
        let (index, code) = self.processes[host.process.slot].clone();
        async move {
            loop {
                let is_last = host.is_over();
                match code(Process::new(host.clone(), index)).await {
                    Ok(()) if is_last => return Ok(()),
                    Ok(()) => sleep(Duration::from_millis(fastrand::u64(1..100))).await,
                    Err(error) if is_last => {
                        let what = format!("{host:?} failed after all faults had ended: {error}");
                        return broken("error", what);
                    }
                    Err(error) => {
                        host.note(|| format!("failed: {error}"));
                        host.fail();
                        pending::<()>().await;
                    }
                }
            }
        }
        .boxed_local()
    }

    fn committed(&self, entry: &TxnEntry<'_>) -> Checked {
        if !self.always.is_empty() {
            let mut tree = self.committed.borrow_mut();
            tree.apply(&entry.header, &entry.txn, &mut ());
            for check in &self.always {
                check.borrow_mut()(Tree(&tree));
            }
        }
        Ok(())
    }

    fn settled(&self, is_paused: &dyn Fn(ProcessId) -> bool) -> Checked {
        if Handle::current().metrics().num_alive_tasks() > 0 {
            let what = "a task was spawned outside the simulation, by `tokio::spawn` or by a client \
                        that does not belong to a process; use `process.spawn` and `process.client()`";
            return broken("task", what);
        }
        self.places
            .iter()
            .try_for_each(|place| place.check(is_paused))
    }

    fn awaited(&self, tree: &tree::Tree) -> Option<String> {
        let mut conditions = self.eventually.iter();
        let missing = conditions.find(|(_, condition)| !condition.borrow_mut()(Tree(tree)))?;
        Some(format!(
            "this `eventually` condition is still false long after the faults ended:\n({})",
            missing.0
        ))
    }

    fn outlives_sessions(&self) -> bool {
        !self.finally.is_empty()
    }

    fn finished(&self, world: &SimWorld) -> Checked {
        let ensemble = crate::executor::lock(&world.ensemble);
        for check in &self.finally {
            check.borrow_mut()(Tree(&ensemble.truth));
        }
        Ok(())
    }
}
