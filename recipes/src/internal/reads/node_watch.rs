//! A holder's watch on its own znode.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use quorate_client::{Client, Error, EventKind, OneshotWatch, Reply, Stat};

/// A watch on a znode of this session, which may not have reached the server yet.
#[derive(Debug)]
pub(crate) enum NodeWatch {
    /// The request is in flight, for the znode that was created at this zxid.
    Requested(Box<Reply<(Option<Stat>, OneshotWatch)>>, i64),
    Set(OneshotWatch),
}

/// What has happened to a watched znode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Deleted,
    /// The znode may have changed, and must be read again.
    Unknown,
}

impl NodeWatch {
    /// Queues the request for a watch on the znode that was created at `czxid`.
    pub(crate) fn request(client: &Client, path: &str, czxid: i64) -> Self {
        NodeWatch::Requested(Box::new(client.exists_watched(path)), czxid)
    }

    /// Polls for the first change. Must not be called again once it is ready.
    pub(crate) fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        loop {
            match self {
                NodeWatch::Requested(reply, czxid) => match ready!(Pin::new(&mut **reply).poll(cx))
                {
                    Ok((Some(stat), watch)) if stat.czxid == *czxid && stat.version == 0 => {
                        *self = NodeWatch::Set(watch);
                    }
                    Ok((None, _)) => return Poll::Ready(Ok(Change::Deleted)),
                    _ => return Poll::Ready(Ok(Change::Unknown)),
                },
                NodeWatch::Set(watch) => {
                    return Pin::new(watch).poll(cx).map_ok(|event| match event.kind {
                        EventKind::Deleted => Change::Deleted,
                        _ => Change::Unknown,
                    });
                }
            }
        }
    }
}
