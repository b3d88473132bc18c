//! Commands that show recipes in their own terms, and steer a cluster of workers.

mod cluster;
mod list;
mod release;
mod show;
pub(crate) mod snapshot;
mod table;
mod task;

use super::command::Command;
use crate::syntax::args::switch;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "recipe",
        usage: "[-a] [path]",
        about: "Shows a lock, election, queue or other recipe, or lists those below a path",
        flags: &[switch(
            "-a",
            "lists all entries, not only the first 100 of each list",
        )],
        count: 0..=1,
        run: |shell, args| Box::pin(show::recipe(shell, args)),
    },
    Command {
        name: "release",
        usage: "[-f] path [znode]",
        about: "Asks one holder of a lock or a permit to let go",
        flags: &[switch(
            "-f",
            "deletes the holder's znode, although it may still be working",
        )],
        count: 1..=2,
        run: |shell, args| Box::pin(release::release(shell, args)),
    },
    Command {
        name: "drain",
        usage: "path worker",
        about: "Moves all tasks off a cluster's worker, until it is undrained",
        flags: &[],
        count: 2..=2,
        run: |shell, args| Box::pin(cluster::drain(shell, args)),
    },
    Command {
        name: "undrain",
        usage: "path worker",
        about: "Lets a drained or backed-off worker receive tasks again",
        flags: &[],
        count: 2..=2,
        run: |shell, args| Box::pin(cluster::undrain(shell, args)),
    },
    Command {
        name: "movetask",
        usage: "path task worker",
        about: "Moves and pins a cluster's task to a worker, and ends the backoff of both",
        flags: &[],
        count: 3..=3,
        run: |shell, args| Box::pin(cluster::move_task(shell, args)),
    },
    Command {
        name: "unpin",
        usage: "path task",
        about: "Lets rebalancing move a task again after movetask",
        flags: &[],
        count: 2..=2,
        run: |shell, args| Box::pin(task::unpin(shell, args)),
    },
    Command {
        name: "restarttask",
        usage: "path task",
        about: "Closes a cluster's task, and waits until it is open again",
        flags: &[],
        count: 2..=2,
        run: |shell, args| Box::pin(task::restart(shell, args)),
    },
];
