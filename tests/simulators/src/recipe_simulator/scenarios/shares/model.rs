//! The model of ownership, and an application that uses each resource until it is asked to stop.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use quorate_simulation::Checked;
use quorate_simulation::world::{Host, broken};
use tokio::task::unconstrained;

use super::THINGS;
use super::aftermath::Placement;

/// A handle that keeps a resource with its owner.
pub(super) trait Handle: Clone {
    fn grant(&self) -> Grant;

    /// Waits until the owner is asked to stop, or has lost the resource.
    fn stopped(&self) -> impl Future<Output = ()> + 'static;
}

/// One period of ownership.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Grant {
    /// The ephemeral znode without which the grant is void.
    pub(super) node: String,
    /// The numbers that must each increase from one grant to the next.
    pub(super) tokens: Vec<i64>,
}

impl Grant {
    fn is_live(&self, host: &Host) -> bool {
        host.truth(|tree| tree.get(&self.node).is_some())
    }
}

struct Owner {
    member: usize,
    grant: Grant,
    is_using: bool,
}

/// The latest owner of each resource.
pub(super) struct Owners {
    latest: RefCell<BTreeMap<String, Owner>>,
    /// The members that have joined for the last round.
    joined: RefCell<BTreeSet<usize>>,
    /// The members below this number may not leave the last round yet.
    staying: Cell<usize>,
    /// The largest allowed difference between two shares.
    imbalance: usize,
}

impl Owners {
    pub(super) fn new(members: usize, imbalance: usize) -> Self {
        Owners {
            latest: RefCell::default(),
            joined: RefCell::default(),
            staying: Cell::new(members),
            imbalance,
        }
    }

    pub(super) fn take(&self, host: &Host, thing: &str, grant: Grant) -> Checked {
        host.note(|| format!("takes {thing}: {grant:x?}"));
        if !grant.is_live(host) {
            // The session has just ended, and the handle is about to be notified.
            return Ok(());
        }
        let mut latest = self.latest.borrow_mut();
        if let Some(last) = latest.get(thing) {
            let what = format!("{thing} goes to {grant:x?} after {:x?}", last.grant);
            if last.is_using && last.grant.is_live(host) {
                return broken("exclusion", what);
            }
            if grant
                .tokens
                .iter()
                .zip(&last.grant.tokens)
                .any(|(new, old)| new <= old)
            {
                return broken("order", what);
            }
        }
        let owner = Owner {
            member: host.process.slot,
            grant,
            is_using: true,
        };
        latest.insert(thing.to_owned(), owner);
        Ok(())
    }

    /// Returns whether a live owner uses a resource, with this as its first token.
    pub(super) fn is_in_use(&self, host: &Host, thing: &str, token: i64) -> bool {
        self.latest.borrow().get(thing).is_some_and(|owner| {
            owner.is_using && owner.grant.tokens[0] == token && owner.grant.is_live(host)
        })
    }

    /// Returns the live member that uses each resource.
    pub(super) fn placement(&self, host: &Host) -> Placement {
        let latest = self.latest.borrow();
        let user = |thing: &str| {
            let owner = latest.get(thing)?;
            (owner.is_using && owner.grant.is_live(host)).then_some(owner.member)
        };
        THINGS.map(|thing| (thing.to_owned(), user(thing))).into()
    }

    pub(super) fn give_back(&self, thing: &str, grant: &Grant) {
        if let Some(owner) = self.latest.borrow_mut().get_mut(thing) {
            owner.is_using &= owner.grant != *grant;
        }
    }

    /// Returns whether a member may leave its last round. The members leave one by one, each once
    /// the remaining ones share all resources evenly.
    pub(super) fn may_leave(&self, host: &Host) -> bool {
        self.joined.borrow_mut().insert(host.process.slot);
        if self.is_settled(host) {
            self.staying.set(self.staying.get() - 1);
        }
        host.process.slot >= self.staying.get()
    }

    fn is_settled(&self, host: &Host) -> bool {
        let latest = self.latest.borrow();
        let owners = latest
            .values()
            .filter(|owner| owner.is_using && owner.grant.is_live(host));
        let share = |member| {
            owners
                .clone()
                .filter(|owner| owner.member == member)
                .count()
        };
        let mut shares: Vec<_> = (0..self.staying.get()).map(share).collect();
        shares.sort_unstable();
        self.joined.borrow().len() >= shares.len()
            && shares.iter().sum::<usize>() == THINGS.len()
            && shares[shares.len() - 1] - shares[0] <= self.imbalance
    }
}

/// The tasks of a process that each use one resource. They outlive the membership.
pub(super) struct Users<'a, H> {
    host: &'a Host,
    owners: &'a Owners,
    running: Vec<User<'a, H>>,
    /// What the recipe listed at the last update.
    listed: Vec<Grant>,
    /// A planted bug: the users continue after dropping their handles.
    pub(super) serves_on: bool,
}

struct User<'a, H> {
    thing: String,
    handle: H,
    work: LocalBoxFuture<'a, ()>,
}

impl<'a, H: Handle> Users<'a, H> {
    pub(super) fn new(host: &'a Host, owners: &'a Owners) -> Self {
        Users {
            host,
            owners,
            running: Vec::new(),
            listed: Vec::new(),
            serves_on: false,
        }
    }

    /// Starts a user for each new handle, and checks that the user of every handle that the recipe
    /// no longer lists has been notified.
    pub(super) fn update(&mut self, listed: &BTreeMap<String, H>) -> Checked {
        let host = self.host;
        let is_stopped = |handle: &H| unconstrained(handle.stopped()).now_or_never().is_some();
        self.listed = listed.values().map(H::grant).collect();
        let mut new = listed.clone();
        for User { thing, handle, .. } in &self.running {
            if new.get(thing).map(H::grant) == Some(handle.grant()) {
                new.remove(thing);
            } else if !is_stopped(handle) {
                let what =
                    format!("{host:?} no longer lists {thing}, but its user is not notified");
                return broken("status", what);
            }
        }
        for (thing, handle) in new.into_iter().filter(|(_, handle)| !is_stopped(handle)) {
            self.owners.take(host, &thing, handle.grant())?;
            let work = handle.stopped().then(|()| host.work(300)).boxed_local();
            self.running.push(User {
                thing,
                handle,
                work,
            });
        }
        Ok(())
    }

    /// Checks the handles of a recipe that has announced no change since the last update.
    pub(super) fn check_unchanged(&self, listed: &BTreeMap<String, H>) -> Checked {
        if Vec::from_iter(listed.values().map(H::grant)) != self.listed {
            return broken("status", format!("{:?} has missed a change", self.host));
        }
        Ok(())
    }

    /// Runs the users until `future` completes.
    pub(super) async fn during<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        tokio::select! {
            biased;
            () = self.run() => future.await,
            output = &mut future => output,
        }
    }

    /// Waits for the users after the membership has ended.
    pub(super) async fn finish(mut self) -> Checked {
        self.update(&BTreeMap::new())?;
        self.host.waits_in("users", self.run()).await;
        Ok(())
    }

    /// Runs the users until all have finished.
    async fn run(&mut self) {
        poll_fn(|cx| {
            self.running.retain_mut(|user| {
                let is_done = user.work.poll_unpin(cx).is_ready();
                if is_done && !self.serves_on {
                    self.owners.give_back(&user.thing, &user.handle.grant());
                }
                !is_done
            });
            if self.running.is_empty() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }
}
