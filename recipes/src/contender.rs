//! The description of a holder or waiter.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use quorate_client::{Client, SessionId, Stat};

use crate::error::Error;
use crate::fencing::FencingToken;
use crate::internal::reads::watched_read::MAX_READS_IN_FLIGHT;
use crate::internal::requests::{Requests, optional};
use crate::payload::{Payload, decode};

/// A holder of or waiter for a lock, permit, leadership or claim.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[doc(alias = "Participant")]
pub struct Contender {
    /// The path of the contender's znode.
    pub node: String,
    /// The fencing token that its guard has or will have. After a
    /// [downgrade](crate::WriteGuard::downgrade) it exceeds that of the guard, which keeps its own.
    pub token: FencingToken,
    /// The contender's session; 0 if the znode is not ephemeral.
    pub session: SessionId,
    /// When the znode was created, by the clock of the ensemble's leader.
    pub since: SystemTime,
    /// The contender's data, such as from [`Lock::data`](crate::Lock::data).
    pub data: Bytes,
}

impl Contender {
    pub(crate) fn new(node: String, data: Bytes, stat: &Stat) -> Self {
        Contender {
            node,
            token: FencingToken(stat.czxid),
            session: SessionId(stat.ephemeral_owner),
            since: UNIX_EPOCH + Duration::from_millis(u64::try_from(stat.ctime).unwrap_or(0)),
            data,
        }
    }

    /// Decodes the data that the contender has set, for example with
    /// [`Election::payload`](crate::Election::payload).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use quorate_recipes::{Election, Json};
    ///
    /// #[derive(serde::Serialize, serde::Deserialize)]
    /// struct Host {
    ///     address: String,
    /// }
    ///
    /// let host = Host { address: "10.0.0.7:8080".into() };
    /// let election = Election::new(&client, "/election").payload(&Json(host))?;
    /// let _leadership = election.campaign().await?;
    ///
    /// let leader = election.leader().await?.ok_or("no leader")?;
    /// let Json(host): Json<Host> = leader.payload()?;
    /// assert_eq!(host.address, "10.0.0.7:8080");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Payload`] if the data cannot be decoded.
    pub fn payload<T: Payload>(&self) -> Result<T, Error> {
        decode(&self.node, &self.data)
    }
}

/// Reads contenders and sorts them by creation zxid.
pub(crate) async fn read_contenders(
    client: &Client,
    paths: Vec<String>,
) -> Result<Vec<Contender>, Error> {
    let mut contenders = Vec::with_capacity(paths.len());
    for paths in paths.chunks(MAX_READS_IN_FLIGHT) {
        let reads: Vec<_> = paths.iter().map(|path| client.get_data(path)).collect();
        for (node, found) in paths.iter().zip(reads) {
            let mut queued = Some(found);
            let read = || queued.take().unwrap_or_else(|| client.get_data(node));
            // The contender may have left after the listing.
            if let Some((data, stat)) = optional(Requests::new(client).retry(read).await)? {
                contenders.push(Contender::new(node.clone(), data, &stat));
            }
        }
    }
    contenders.sort_by(|a, b| (a.token, &a.node).cmp(&(b.token, &b.node)));
    Ok(contenders)
}
