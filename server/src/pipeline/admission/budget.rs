//! Admission control for expensive work: limits the bytes of large requests and the number of
//! handshakes in flight. The excess waits in FIFO order, so that small requests are not delayed
//! behind it. Medium and large requests have separate wait queues.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::pipeline::clients::connection::Connection;

/// The minimum size of a medium request. Smaller requests need no budget: even at the [outstanding
/// limit](crate::config::Config::global_outstanding_limit), their total size is comparable to it.
const MEDIUM_REQUEST: usize = 4 << 10;
/// The minimum size of a large request.
const LARGE_REQUEST: usize = 64 << 10;
/// The in-flight byte budget, for medium and large requests each. A request that exceeds it takes
/// the whole budget.
const IN_FLIGHT_BYTES: u32 = 2 << 20;

/// The maximum number of sessions being opened or resumed concurrently.
const HANDSHAKES: usize = 64;

/// The in-flight budget shared by all connections.
#[derive(Debug)]
pub(in crate::pipeline) struct Budget {
    medium_requests: Arc<Semaphore>,
    large_requests: Arc<Semaphore>,
    handshakes: Arc<Semaphore>,
}

impl Default for Budget {
    fn default() -> Self {
        Budget {
            medium_requests: Arc::new(Semaphore::new(IN_FLIGHT_BYTES as usize)),
            large_requests: Arc::new(Semaphore::new(IN_FLIGHT_BYTES as usize)),
            handshakes: Arc::new(Semaphore::new(HANDSHAKES)),
        }
    }
}

/// Returns whether a request of this size needs a permit.
pub(in crate::pipeline) fn needs_permit(bytes: usize) -> bool {
    bytes >= MEDIUM_REQUEST
}

/// A request's share of the budget, released on drop.
pub(crate) type Permit = OwnedSemaphorePermit;

type Acquiring = dyn Future<Output = Option<OwnedSemaphorePermit>> + Send + Sync;

/// A connection's position in a wait queue, or its granted permit. Dropping it leaves the queue.
pub(in crate::pipeline) enum Reservation {
    Waiting(Pin<Box<Acquiring>>),
    Granted(Permit),
}

impl Reservation {
    /// Joins the wait queue for a request of this size.
    pub(in crate::pipeline) fn for_request(budget: &Budget, bytes: usize) -> Self {
        let permits =
            u32::try_from(bytes).map_or(IN_FLIGHT_BYTES, |bytes| bytes.min(IN_FLIGHT_BYTES));
        if bytes < LARGE_REQUEST {
            Reservation::join(&budget.medium_requests, permits)
        } else {
            Reservation::join(&budget.large_requests, permits)
        }
    }

    /// Joins the wait queue for a handshake.
    pub(in crate::pipeline) fn for_handshake(budget: &Budget) -> Self {
        Reservation::join(&budget.handshakes, 1)
    }

    fn join(semaphore: &Arc<Semaphore>, permits: u32) -> Self {
        if let Ok(permit) = Arc::clone(semaphore).try_acquire_many_owned(permits) {
            return Reservation::Granted(permit);
        }
        let acquiring = Arc::clone(semaphore).acquire_many_owned(permits);
        // The semaphore is never closed.
        Reservation::Waiting(Box::pin(async { acquiring.await.ok() }))
    }

    /// Returns whether the permit has been granted. If not, the connection is woken when it is.
    pub(in crate::pipeline) fn poll_granted(&mut self, connection: &Arc<Connection>) -> bool {
        if let Reservation::Waiting(acquiring) = self {
            let waker = Waker::from(Arc::clone(connection));
            let polled = acquiring.as_mut().poll(&mut Context::from_waker(&waker));
            if let Poll::Ready(Some(permit)) = polled {
                *self = Reservation::Granted(permit);
            }
        }
        matches!(self, Reservation::Granted(_))
    }

    /// Returns the permit, if it has been granted.
    pub(in crate::pipeline) fn permit(self) -> Option<Permit> {
        match self {
            Reservation::Waiting(_) => None,
            Reservation::Granted(permit) => Some(permit),
        }
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reservation")
    }
}

impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        self.nudge();
    }
}
