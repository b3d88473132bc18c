//! Follows the first contender of a wait queue without listing the queue at each change.

use std::collections::VecDeque;

use quorate_client::OneshotWatch;

use crate::contender::Contender;
use crate::error::Error;
use crate::internal::reads::restored::in_history;
use crate::internal::requests::Requests;
use crate::layout::abridgement;
use crate::waiting::wait_queue::WaitQueue;

/// After this many departed contenders in a row, a listing is faster than reading one by one.
const MAX_MISSES: usize = 4;
/// How many contenders to request. They must all be of one kind, as in an election, so that even an
/// abridged listing has no gaps.
const REQUESTED: usize = 8;
/// How many contenders to keep if the server lists more.
const MAX_KEPT: usize = 256;

/// The first contenders of the last listing, in order. New ones join at the back, so the first of
/// these that still exists is the first of the queue.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    paths: VecDeque<String>,
    /// The zxid of the last change that the listing reflects.
    listed: i64,
}

/// The first contender of a queue.
pub(crate) struct First {
    pub(crate) contender: Contender,
    /// The zxid of the last change to its data.
    pub(crate) mzxid: i64,
}

impl Succession {
    /// Records that the znode at `path` was deleted.
    pub(crate) fn deleted(&mut self, path: &str) {
        if self.paths.front().is_some_and(|first| first == path) {
            self.paths.pop_front();
        }
    }

    /// Returns the first contender and a watch on its znode; `None` if the queue is empty.
    pub(crate) async fn first(
        &mut self,
        queue: WaitQueue<'_>,
    ) -> Result<Option<(First, OneshotWatch)>, Error> {
        let client = queue.spec.client;
        loop {
            for _ in 0..MAX_MISSES {
                let Some(path) = self.paths.front() else {
                    break;
                };
                match Requests::new(client).data_watched(path).await? {
                    // A later znode has reused the name.
                    Some((_, stat, _)) if in_history(client, stat.czxid) > self.listed => break,
                    Some((data, stat, watch)) => {
                        let contender = Contender::new(path.clone(), data, &stat);
                        let mzxid = stat.mzxid;
                        return Ok(Some((First { contender, mzxid }, watch)));
                    }
                    None => drop(self.paths.pop_front()),
                }
            }
            let wanted = abridgement(Vec::new(), REQUESTED);
            let listing = Requests::new(client)
                .listing(queue.spec.path, &wanted)
                .await?;
            self.paths = queue.foremost(&listing, MAX_KEPT).await?.into();
            self.listed = client.session().map_or(0, |session| session.last_zxid());
            if self.paths.is_empty() {
                return Ok(None);
            }
        }
    }
}
