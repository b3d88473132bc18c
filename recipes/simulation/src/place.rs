//! Critical sections, whose occupancy the simulation checks.

use std::panic::Location;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::executor::{ProcessId, lock, running};
use crate::violation::Checked;
use crate::world::broken;

/// A critical section that at most a given number of processes may be in concurrently; see
/// [`Setup::place`](crate::Setup::place).
///
/// A paused process does not count, because it cannot have noticed its loss yet. When it resumes,
/// it must leave immediately if the section is full.
#[derive(Debug, Clone)]
#[doc(alias = "CriticalSection")]
pub struct Place {
    room: usize,
    made: &'static Location<'static>,
    inside: Arc<Mutex<Vec<(ProcessId, Instant)>>>,
}

impl Place {
    pub(crate) fn new(room: usize, made: &'static Location<'static>) -> Self {
        Place {
            room,
            made,
            inside: Arc::default(),
        }
    }

    /// Runs `work` inside the critical section. The test fails if its capacity is exceeded.
    ///
    /// The process leaves when `work` completes or is dropped. It must leave before it releases its
    /// guard, because other processes may enter as soon as the servers see the release.
    pub async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let _inside = Inside::new(self);
        work.await
    }

    /// Checks that the capacity is not exceeded.
    pub(crate) fn check(&self, is_paused: &dyn Fn(ProcessId) -> bool) -> Checked {
        let inside = lock(&self.inside);
        let inside = inside.iter().filter(|(process, _)| !is_paused(*process));
        let inside = inside
            .map(|(process, since)| format!("{process}, for {} ms", since.elapsed().as_millis()));
        let inside: Vec<String> = inside.collect();
        if inside.len() <= self.room {
            return Ok(());
        }
        let count = inside.len();
        let room = self.room;
        let made = self.made;
        let processes = inside.join("\n");
        let what = format!(
            "{count} processes are in a critical section with room for {room}:\n{processes}\n({made})"
        );
        broken("room", what)
    }
}

/// Records a process as inside until dropped.
struct Inside<'a> {
    place: &'a Place,
    entry: Option<(ProcessId, Instant)>,
}

impl<'a> Inside<'a> {
    fn new(place: &'a Place) -> Self {
        let entry = running().map(|process| (process, Instant::now()));
        lock(&place.inside).extend(entry);
        Inside { place, entry }
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        let mut inside = lock(&self.place.inside);
        let at = inside.iter().position(|one| Some(*one) == self.entry);
        if let Some(at) = at {
            inside.remove(at);
        }
    }
}
