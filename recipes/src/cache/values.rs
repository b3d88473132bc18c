//! The children of a znode, decoded.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::Client;
use tracing::warn;

use super::event::CacheEvent;
use super::subtree::Cache;
use crate::error::Error;
use crate::internal::paths::join;
use crate::internal::reads::watched_read::read_children;
use crate::payload::{Json, Payload, decode};

/// Returns the current children of a znode, decoded from JSON, by name. Logs and skips those that
/// cannot be decoded.
pub(crate) async fn read_values<T>(
    client: &Client,
    path: &str,
) -> Result<BTreeMap<String, T>, Error>
where
    Json<T>: Payload,
{
    let children = read_children(client, path).await?.into_iter();
    let values = children.filter_map(|(name, data)| {
        let Json(value) = decode_or_skip(&join(path, &name), &data)?;
        Some((name, value))
    });
    Ok(values.collect())
}

/// Decodes the data of a znode. On failure, logs the error and returns `None`.
pub(crate) fn decode_or_skip<T: Payload>(path: &str, data: &Bytes) -> Option<T> {
    let decoded = decode(path, data);
    decoded
        .inspect_err(|error| warn!(%error, "skipping an invalid or unreadable znode"))
        .ok()
}

/// Returns the paths below the root that `events` change, with their values decoded from JSON. A
/// znode that is deleted or cannot be decoded has none.
pub(crate) fn changed_values<T>(
    cache: &Cache,
    events: Vec<CacheEvent>,
) -> impl Iterator<Item = (String, Option<T>)>
where
    Json<T>: Payload,
{
    events.into_iter().filter_map(|event| {
        let path = event.path().filter(|path| *path != cache.path())?;
        let value = event
            .node()
            .and_then(|node| decode_or_skip(path, &node.data));
        Some((path.to_owned(), value.map(|Json(value)| value)))
    })
}
