//! Finds znodes with more children than clients can list.

use futures::{StreamExt, stream};
use quorate_client::{Client, path};

use super::findings::{Findings, Severity};

/// The largest reply that Java clients accept by default (`jute.maxbuffer`).
const JAVA_REPLY_BYTES: usize = 0xf_ffff;
/// A znode with more children is reported without listing them.
const MAX_LISTED: i32 = 100_000;
/// The search visits at most this many znodes, and this many children of each.
const MAX_VISITS: usize = 2000;
const MAX_SIBLINGS: usize = 100;
const IN_FLIGHT: usize = 16;

/// Searches the upper levels of the tree, as far as this session may read them.
pub(super) async fn oversized(client: &Client, findings: &mut Findings) {
    let mut level = vec!["/".to_owned()];
    let mut visits_left = MAX_VISITS;
    while !level.is_empty() {
        visits_left -= level.len();
        let mut next = Vec::new();
        let mut visits = stream::iter(level)
            .map(|path| async move { (visit(client, &path).await, path) })
            .buffered(IN_FLIGHT);
        while let Some((found, parent)) = visits.next().await {
            let Some((count, mut names)) = found else {
                continue;
            };
            // Each name is preceded by its length.
            let bytes: usize = names.iter().map(|name| name.len() + size_of::<i32>()).sum();
            if count > MAX_LISTED || bytes > JAVA_REPLY_BYTES {
                findings.add(
                    Severity::Warning,
                    format!("{parent} has {count} children, too many for some clients to list"),
                    "Java clients reject a list above 1 MiB unless jute.maxbuffer is raised. \
                     Delete the children that are obsolete, or spread them over several parents.",
                );
            }
            names.sort_unstable();
            let sample = names
                .iter()
                .take(MAX_SIBLINGS.min(visits_left - next.len()));
            next.extend(sample.map(|name| path::join(&parent, name)));
        }
        level = next;
    }
}

/// Returns the number of children, and their names if they are few enough and readable.
async fn visit(client: &Client, path: &str) -> Option<(i32, Vec<String>)> {
    let count = client.exists(path).await.ok()??.num_children;
    let names = match count {
        1..=MAX_LISTED => client.get_children(path).await.unwrap_or_default(),
        _ => Vec::new(),
    };
    Some((count, names))
}
