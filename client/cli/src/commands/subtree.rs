//! Commands for whole subtrees. They are not atomic: they report each failure and continue.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt};
use quorate_client::__private::{Subtree, list_subtree};
use quorate_client::{Client, Error};
use quorate_proto::path;
use serde_json::json;

use super::command::Command;
use crate::output::format;
use crate::output::progress::Progress;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError, Flag, option, switch};
use crate::transfer::destination::protect_root;

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "tree",
        usage: "[path]",
        about: "Draws a subtree",
        flags: &[],
        count: 0..=1,
        run: |shell, args| Box::pin(tree(shell, args)),
    },
    Command {
        name: "deleteall",
        usage: "[-root] path [-b batch size]",
        about: "Deletes a znode and all of its descendants",
        flags: &[
            option("-b", "size", "number of deletes in flight (default 1000)"),
            ROOT,
        ],
        count: 1..=1,
        run: |shell, args| Box::pin(deleteall(shell, args)),
    },
    Command {
        name: "setAcl",
        usage: "[-s] [-v version] [-R [-root]] path acl",
        about: "Sets the ACL of a znode or of a whole subtree",
        flags: &[
            switch("-s", "prints the new stat"),
            option("-v", "version", "only if the ACL has this version"),
            switch("-R", "applies to all descendants too"),
            ROOT,
        ],
        count: 2..=2,
        run: |shell, args| Box::pin(set_acl(shell, args)),
    },
];

/// The number of ACL changes in flight.
const IN_FLIGHT: usize = 256;

/// Confirms an operation on the whole tree, or on the whole chroot.
const ROOT: Flag = switch("-root", "required for / itself, also in a chroot");

/// The servers' reserved znode, which cannot be deleted.
const RESERVED: &str = "/zookeeper";

async fn tree(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let root = shell.path_or_cwd(args);
    let client = shell.client().await?;
    let Subtree { paths, unlisted } = list_subtree(&client, &root).await?;
    let text = draw(&paths);
    let output = CommandOutput::new(text, json!({ "paths": paths }));
    let failures = unlisted.into_iter().map(self::unlisted).collect();
    output.with_failures(failures, || "the tree is incomplete".into())
}

/// Draws a tree from paths in depth-first order.
fn draw(paths: &[String]) -> String {
    let Some((root, below)) = paths.split_first() else {
        return String::new();
    };
    let depth = |path: &str| path.matches('/').count();
    let top = if root == "/" { 0 } else { depth(root) };
    // Whether a later sibling exists at each level. The paths are visited in reverse.
    let mut open: Vec<bool> = Vec::new();
    let mut lines = Vec::with_capacity(paths.len());
    for path in below.iter().rev() {
        let level = depth(path) - top;
        open.truncate(level);
        open.resize(level, false);
        let Some((last, above)) = open.split_last_mut() else {
            continue;
        };
        let mut line: String = above
            .iter()
            .map(|open| if *open { "│   " } else { "    " })
            .collect();
        line += if *last { "├── " } else { "└── " };
        *last = true;
        lines.push(line + path.rsplit('/').next().unwrap_or_default());
    }
    lines.push(root.clone());
    lines.reverse();
    lines.join("\n") + "\n"
}

/// Returns the failure for a znode whose children could not be listed.
pub(super) fn unlisted((path, source): (String, Error)) -> Failure {
    Failure::Unlisted { path, source }
}

/// Lists the subtree that a command is about to change.
async fn list_to_change(
    client: &Client,
    root: &str,
    args: &Args,
    progress: &Progress,
) -> Result<Subtree, Failure> {
    protect_root(client.chroot(), root, args.has(ROOT.name))?;
    progress.begin("Listing znodes", None);
    Ok(list_subtree(client, root).await?)
}

async fn deleteall(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    const BATCH: usize = 1000;
    let batch = args.number("-b", "a number above 0")?.unwrap_or(BATCH);
    if batch == 0 {
        return Err(ArgsError::InvalidValue {
            flag: "-b",
            value: batch.to_string(),
            expected: "a number above 0",
        }
        .into());
    }
    let root = args.word(0);
    let client = shell.client().await?;
    shell.unwritten.check_deletion(&client, root).await?;
    let progress = Progress::start();
    let mut found = list_to_change(&client, root, args, &progress).await?;
    // The root and the servers' own znodes are kept.
    found.paths.retain(|path| path != "/");
    if root == "/" && client.chroot() == "/" {
        let is_reserved = |path: &str| {
            let below = path.strip_prefix(RESERVED);
            below.is_some_and(|below| below.is_empty() || below.starts_with('/'))
        };
        found.paths.retain(|path| !is_reserved(path));
    }
    // Requests are executed in order, so children are deleted before their parents.
    found.paths.reverse();
    let deletions = found.paths.iter().map(|path| client.delete(path, None));
    progress.begin("Deleting znodes", Some(found.paths.len() as u64));
    let deletions = stream::iter(deletions).buffered(batch);
    let results: Vec<Result<(), Error>> = deletions.inspect(|_| progress.add(1)).collect().await;
    let deleted = results.iter().filter(|result| result.is_ok()).count();
    let output = CommandOutput::quiet(json!({ "path": root, "deleted": deleted }));
    let all = results.len();
    output.with_failures(undeleted(found, results), || {
        format!("deleted {deleted} of {all} znodes")
    })
}

/// Returns the failures of deleting a subtree, without znodes that only remain because of a
/// descendant.
fn undeleted(mut found: Subtree, results: Vec<Result<(), Error>>) -> Vec<Failure> {
    let mut failures = Vec::new();
    let mut last: Option<String> = None;
    for (path, result) in found.paths.into_iter().zip(results) {
        let source = match result {
            // `NoNode` means that another client deleted it first.
            Ok(()) | Err(Error::NoNode { .. }) => continue,
            Err(source) => source,
        };
        let is_above = |below: &String| path::parent(below) == Some(&path);
        let is_full = matches!(source, Error::NotEmpty { .. });
        let follows = is_full && last.as_ref().is_some_and(is_above);
        match found.unlisted.remove(&path) {
            Some(source) if is_full => failures.push(unlisted((path.clone(), source))),
            _ if follows => {}
            _ => failures.push(Failure::Operation {
                command: "delete",
                source,
            }),
        }
        last = Some(path);
    }
    failures
}

async fn set_acl(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let root = args.word(0);
    let acl = format::parse_acl(args.word(1)).map_err(ArgsError::Invalid)?;
    let version = args.version()?;
    let client = shell.client().await?;
    let progress = Progress::start();
    let found = if args.has("-R") {
        list_to_change(&client, root, args, &progress).await?
    } else {
        Subtree {
            paths: vec![root.to_owned()],
            unlisted: BTreeMap::new(),
        }
    };
    progress.begin("Setting ACLs", Some(found.paths.len() as u64));
    let changes = found
        .paths
        .iter()
        .map(|path| client.retry(|| client.set_acl(path, &acl, version)));
    let mut changes = stream::iter(changes).buffered(IN_FLIGHT);
    let mut stats = Vec::new();
    let mut failures = Vec::new();
    while let Some(change) = changes.next().await {
        progress.add(1);
        match change {
            Ok(stat) => stats.push(stat),
            // An invalid ACL is invalid for every znode.
            Err(error @ (Error::InvalidAcl { .. } | Error::InheritedAcl { .. })) => {
                return Err(error.into());
            }
            Err(error) if !args.has("-R") => return Err(error.into()),
            // It was deleted since it was listed.
            Err(Error::NoNode { .. }) => {}
            Err(source) => failures.push(Failure::Operation {
                command: "setAcl",
                source,
            }),
        }
    }
    let text: String = if args.has("-s") {
        stats.iter().map(format::stat).collect()
    } else {
        String::new()
    };
    let json = json!({
        "path": root,
        "changed": stats.len(),
        "stat": stats.first().map(format::stat_json),
    });
    failures.extend(found.unlisted.into_iter().map(unlisted));
    CommandOutput::new(text, json).with_failures(failures, || {
        let changed = stats.len();
        let all = found.paths.len();
        format!("set the ACL of {changed} of {all} znodes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trees_are_drawn() {
        let paths = ["/a", "/a/b", "/a/b/c", "/a/b/d", "/a/e", "/a/e/f"].map(str::to_owned);
        let drawn = "/a\n├── b\n│   ├── c\n│   └── d\n└── e\n    └── f\n";
        assert_eq!(draw(&paths), drawn);
        assert_eq!(draw(&["/", "/x"].map(str::to_owned)), "/\n└── x\n");
    }
}
