//! The listing in flight, which the clones of a queue share.

use std::sync::{Arc, Weak};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use quorate_client::{Error, SessionId};
use tokio::sync::watch;

use super::view::View;
use super::znodes::Znodes;

type Listed = Result<Arc<View>, Error>;
type Request = BoxFuture<'static, Listed>;

/// The latest listing that was requested.
#[derive(Debug, Default)]
pub(super) struct Flights(Mutex<Flight>);

#[derive(Debug, Default)]
struct Flight {
    /// The number of listings up to this one.
    number: u64,
    /// Its session and path, in which clones can differ.
    key: (Option<SessionId>, String),
    result: Weak<watch::Sender<Option<Listed>>>,
}

impl Flights {
    /// Returns the number of listings that have started.
    pub(super) fn started(&self) -> u64 {
        self.0.lock().number
    }

    /// Waits for the listing in flight, or for a new one from `start`. Returns `None` if it is one of
    /// the first `since` listings, which may lack a write that the caller has seen.
    pub(super) async fn join(
        &self,
        znodes: &Znodes,
        since: u64,
        start: impl FnOnce() -> Request,
    ) -> Result<Option<Arc<View>>, Error> {
        let (number, mut result) = self.current(znodes, start);
        let listed = result
            .wait_for(Option::is_some)
            .await
            .map_err(|_| Error::Closed)?;
        listed.clone().filter(|_| number > since).transpose()
    }

    fn current(
        &self,
        znodes: &Znodes,
        start: impl FnOnce() -> Request,
    ) -> (u64, watch::Receiver<Option<Listed>>) {
        let client = &znodes.settings.client;
        let key = (
            client.session().map(|session| session.id()),
            znodes.entries(),
        );
        let mut flight = self.0.lock();
        if let Some(result) = flight.result.upgrade()
            && result.borrow().is_none()
            && flight.key == key
        {
            return (flight.number, result.subscribe());
        }
        let (sender, receiver) = watch::channel(None);
        let number = flight.number + 1;
        let sender = Arc::new(sender);
        let request = start();
        *flight = Flight {
            number,
            key,
            result: Arc::downgrade(&sender),
        };
        // This caller may stop being polled, which must not block the others.
        client.spawn(async move { drop(sender.send_replace(Some(request.await))) });
        (number, receiver)
    }
}
