//! Commands that show recipes in their own terms, and steer a cluster of workers.

mod cluster;
mod show;
pub(crate) mod snapshot;
mod table;

use super::command::Command;
use crate::syntax::args::switch;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "recipe",
        usage: "[-a] [path]",
        about: "Shows the state of a lock, election, queue, cluster or other recipe",
        flags: &[switch(
            "-a",
            "lists all entries, not only the first 100 of each list",
        )],
        count: 0..=1,
        run: |shell, args| Box::pin(show::recipe(shell, args)),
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
        about: "Moves a cluster's task to a worker, and ends the backoff of both",
        flags: &[],
        count: 3..=3,
        run: |shell, args| Box::pin(cluster::move_task(shell, args)),
    },
];
