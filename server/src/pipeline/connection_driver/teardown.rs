//! Releases what a closed connection holds in the server.

use std::sync::atomic::Ordering::Relaxed;

use parking_lot::MutexGuard;

use super::state::ConnectionDriver;
use crate::pipeline::Flag;
use crate::pipeline::responses::output::Output;
use crate::watches::{PATHS_PER_REMOVAL, PathId};

impl ConnectionDriver {
    /// Discards the output, and returns the paths that the client still watches. The caller should
    /// [remove](Self::remove_some_watches) these before it drops the driver, which would remove them
    /// all in one step.
    pub(crate) fn disconnect(&mut self) -> Vec<PathId> {
        self.connection.close();
        self.reservation = None;
        self.discard_output();
        let mut paths = self.service.watches.lock().paths_of(self.connection.id());
        // This approximates the order of allocation, which saves most cache misses.
        paths.sort_unstable();
        paths
    }

    /// Removes a bounded number of `paths` and their watches. Returns true if any are left.
    pub(crate) fn remove_some_watches(&self, paths: &mut Vec<PathId>) -> bool {
        let some = paths.drain(paths.len().saturating_sub(PATHS_PER_REMOVAL)..);
        let mut watches = self.service.watches.lock();
        watches.remove_paths(self.connection.id(), some);
        MutexGuard::unlock_fair(watches);
        !paths.is_empty()
    }

    fn discard_output(&mut self) {
        self.output = Output::default();
        self.count_unread();
    }
}

impl Drop for ConnectionDriver {
    fn drop(&mut self) {
        self.discard_output();
        let service = &self.service;
        let connection = &self.connection;
        service.limits.large_bytes.fetch_sub(self.large, Relaxed);
        let mut watches = service.watches.lock();
        // Queued requests may still be processed, and must not add watches after this point.
        connection.set(Flag::Gone);
        watches.remove_watcher(connection.id());
        drop(watches);
        let hosts = &service.telemetry.hosts;
        hosts.count_closed(connection, &service.clock);
        if let Some(session) = service.connections.remove(connection) {
            if let Some(session) = connection.session() {
                session.set_last_address(connection.address());
            }
            let queue = service.writes.lock();
            service.sessions.disconnected(&queue, session);
        }
    }
}
