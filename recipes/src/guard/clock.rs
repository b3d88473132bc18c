//! Reading the leader's clock from a guard's znode.

use std::time::SystemTime;

use tokio::time::Instant;

use super::single::Guard;
use crate::contender::Contender;
use crate::error::Error;
use crate::internal::requests::Requests;

impl Guard {
    /// Returns a lower bound of the time on the leader's clock. The `ctime` of the guard's znode is a
    /// reading of that clock from before `queued`.
    pub(crate) async fn server_time(&self, queued: Instant) -> Result<SystemTime, Error> {
        let own = Requests::new(self.client()).data(self.node()).await?;
        let (data, stat) = own.ok_or_else(|| self.deleted())?;
        Ok(Contender::new(self.node().to_owned(), data, &stat).since + queued.elapsed())
    }
}
