//! The session task's use of the [session file](crate::session::file), if the client has one.

use std::sync::Arc;

use super::Driver;
use crate::session::closing::SessionEnd;
use crate::session::file::Record;

impl Driver {
    /// Waits until the client owns its file. Fails if the client is closed in the meantime, or
    /// another process has decided to close the session that it resumes.
    pub(super) async fn claim_file(&mut self) -> Result<(), SessionEnd> {
        let Some(file) = self.file.clone() else {
            return Ok(());
        };
        // No server has been tried yet, so a new list of servers does not interrupt this.
        let claim = Box::pin(file.claim(Arc::clone(&self.status)));
        match self.run_attempt(claim).await? {
            Some(false) => Err(SessionEnd::Expired),
            Some(true) | None => Ok(()),
        }
    }

    /// Records the session and its servers, unless it is local to a read-only server.
    pub(super) fn record_session(&self) {
        let (Some(file), Some((id, password))) = (&self.file, self.session) else {
            return;
        };
        // The rotation ends with the current server.
        let mut servers = self.connector.rotation();
        servers.rotate_right(1);
        file.record(Record {
            id,
            password,
            timeout: self.negotiated,
            servers,
            is_condemned: false,
            renewals: 0,
        });
    }

    /// Hands the file to the next client when this one ends, although its handles may live on.
    pub(super) fn release_file(&self, end: &SessionEnd) {
        let Some(file) = &self.file else {
            return;
        };
        match end {
            // The application has not given up the session, and its guards need time to stop.
            SessionEnd::AuthFailed => return,
            SessionEnd::Expired | SessionEnd::Left(Ok(())) => file.forget_own(),
            // No server has confirmed the close, so the next owner repeats it.
            SessionEnd::Left(Err(_)) => {}
        }
        file.release();
    }
}
