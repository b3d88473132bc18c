//! Explains that the path of `lock` or `elect` has another purpose.

use futures::future::try_join_all;
use quorate_client::{Client, path};
use quorate_proto::recipes::{Kind, names, recognize};
use quorate_recipes::Layout;
use tokio::time::timeout;

use super::args::{LockArgs, RESPONSE_TIME};
use crate::commands::recipes::snapshot::Snapshot;
use crate::output::progress::Progress;
use crate::output::result::Failure;

const OWN_PATH: &str = "Use a path that has no other purpose";

/// Fails if the path has children, but is no semaphore yet. Curator's semaphore would add its own,
/// which a lock at that path takes for foreign contenders.
pub(super) async fn check_semaphore_path(client: &Client, args: &LockArgs) -> Result<(), Failure> {
    let list = || client.get_children(&args.path);
    // The semaphore itself reports why a path cannot be read.
    let children = client.retry(list).await.unwrap_or_default();
    match children.first() {
        Some(child) if !children.iter().any(|it| is_semaphore_folder(it)) => {
            let child = path::join(&args.path, child);
            Err(explain_foreign_child(client, args, Kind::SEMAPHORE, &child).await)
        }
        _ => Ok(()),
    }
}

/// Returns the error for the znode at `child`, which does not belong to the requested recipe.
///
/// It never suggests a path below the occupied one, because a new child can break the occupant.
pub(super) async fn explain_foreign_child(
    client: &Client,
    args: &LockArgs,
    requested: Kind,
    child: &str,
) -> Failure {
    let path = &args.path;
    if has_only_empty_semaphore_folders(client, path).await {
        // Advising `--permits` would renew the folders, and keep the lock's other users out.
        return Failure::Refused(format!(
            "{path} has the empty folders of a semaphore, {:?} and {:?}. The servers delete them \
             within a few minutes if a semaphore has created them. Otherwise an operator must \
             delete them",
            names::LOCKS,
            names::LEASES
        ));
    }
    let mut snapshot = Snapshot::without_ephemerals_of(client);
    let progress = Progress::default();
    let found = snapshot.evaluate(client, &progress, |znodes| recognize(znodes, path, 1));
    let kind = match timeout(RESPONSE_TIME, found).await {
        Ok(Ok(Some(recipe))) if recipe.kind != Kind::EPHEMERALS => Some(recipe.kind),
        _ => None,
    };
    let is_kazoo = names::is_kazoo(path::name(child));
    let advice = kind.and_then(|kind| command_for(kind, is_kazoo));
    let tried = command_for(requested, args.layout() == Layout::Kazoo);
    Failure::Refused(match (kind, advice) {
        (Some(kind), Some(advice)) if Some(&advice) != tried.as_ref() => {
            format!("{path} belongs to {}. Use {advice}", describe(kind))
        }
        (Some(kind), None) => format!("{path} belongs to {}. {OWN_PATH}", describe(kind)),
        _ => format!("{path} has the child {child:?}, which is not a contender. {OWN_PATH}"),
    })
}

fn is_semaphore_folder(name: &str) -> bool {
    name == names::LOCKS || name == names::LEASES
}

/// Returns false also if the servers do not show that in time.
async fn has_only_empty_semaphore_folders(client: &Client, path: &str) -> bool {
    let inspect = async {
        let children = client.get_children(path).await?;
        if children.is_empty() || !children.iter().all(|it| is_semaphore_folder(it)) {
            return Ok(false);
        }
        let stats = children
            .iter()
            .map(|it| client.exists(&path::join(path, it)));
        let stats = try_join_all(stats).await?;
        Ok::<_, quorate_client::Error>(stats.iter().flatten().all(|it| it.num_children == 0))
    };
    matches!(timeout(RESPONSE_TIME, inspect).await, Ok(Ok(true)))
}

/// Returns the command that takes part in a recipe, if there is one.
fn command_for(kind: Kind, is_kazoo: bool) -> Option<String> {
    let layout = if is_kazoo { " --kazoo" } else { "" };
    Some(match kind {
        // These two look alike.
        Kind::LOCK if is_kazoo => {
            "`lock --kazoo`, with --read or --write if its clients use `WriteLock`".to_owned()
        }
        Kind::LOCK => "`lock` without --read, --write or --permits".to_owned(),
        Kind::ELECTION => format!("`elect{layout}`"),
        Kind::RW_LOCK => format!("`lock{layout} --read` or `lock{layout} --write`"),
        Kind::SEMAPHORE => format!("`lock{layout} --permits N`, with its number of permits"),
        _ => return None,
    })
}

fn describe(kind: Kind) -> String {
    let article = if kind == Kind::ELECTION { "an" } else { "a" };
    format!("{article} {}", kind.name.to_lowercase())
}
