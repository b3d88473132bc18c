//! Sends snapshots to learners, and reads the log for learners that are far behind.

use std::io;
use std::sync::Arc;

use quorate_proto::Zxid;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::MemberRuntime;
use super::link::LinkSocket;
use crate::member::{SnapshotProgress, SnapshotSender};
use crate::zab::{Input, Link};

/// The size of one log read for a learner.
const LOG_BYTES_PER_READ: usize = 1 << 20;
/// Bytes of znodes encoded before the tree's lock is released.
const NODE_BYTES_PER_TREE_LOCK: usize = 64 << 10;

impl MemberRuntime {
    /// Spawns a task that sends a snapshot.
    pub(super) fn dump(self: &Arc<Self>, mut tree: SnapshotSender<LinkSocket>) {
        let this = Arc::clone(self);
        self.spawn(async move {
            if let Err(error) = this.send_chunks(&mut tree).await {
                let link = &tree.link;
                tracing::info!(address = %link.socket.address, %error, "SNAP: failed to send the snapshot to a learner");
                this.member
                    .close(&this, link.id, "snapshot transfer failed");
            }
        });
    }

    async fn send_chunks(
        self: &Arc<Self>,
        tree: &mut SnapshotSender<LinkSocket>,
    ) -> io::Result<()> {
        loop {
            let progress = self
                .member
                .continue_snapshot(self, tree, NODE_BYTES_PER_TREE_LOCK)
                .map_err(io::Error::other)?;
            match progress {
                // By the end of this timeout, the learner has timed out too.
                SnapshotProgress::Await(zxid) => {
                    timeout(
                        tree.link.socket.time_limit,
                        self.service.database.wait_for_zxid(zxid),
                    )
                    .await?;
                }
                SnapshotProgress::Send => {
                    tree.link.write_all(&tree.chunk).await?;
                    tree.chunk.clear();
                }
                SnapshotProgress::Done => return Ok(()),
            }
        }
    }

    /// Spawns a task that reads the next part of the log for a learner.
    pub(super) fn read_log(self: &Arc<Self>, link: Link, after: Zxid, upto: Zxid) {
        let this = Arc::clone(self);
        self.spawn(async move {
            let cursor = this.cursors.lock().remove(&link);
            let mut cursor = cursor.unwrap_or_else(|| this.storage.log_range());
            let reading =
                spawn_blocking(move || (cursor.read(after, upto, LOG_BYTES_PER_READ), cursor));
            let Ok((read, cursor)) = reading.await else {
                return this
                    .member
                    .close(&this, link, "failed to read the transaction log");
            };
            this.cursors.lock().insert(link, cursor);
            if this.io.links.get(link).is_none() {
                this.close_cursor(link);
            }
            this.member.handle(&this, Input::LogRead { link, read });
        });
    }

    /// Closes a learner's log file on the blocking pool, because that waits for a network volume.
    pub(super) fn close_cursor(&self, link: Link) {
        let cursor = self.cursors.lock().remove(&link);
        if let Some(cursor) = cursor {
            spawn_blocking(move || drop(cursor));
        }
    }
}
