//! The time to stop: a fifth of the session timeout separates the loss of a guard from the next
//! grant, even in a session that was resumed with another timeout.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_recipes::client::Session;
use quorate_recipes::{Client, Error, Guard, Lock};
use quorate_simulation::FaultKind;
use quorate_simulation::world::{Host, broken};
use tokio::time::{Instant, sleep_until};

use super::short_timeouts::after_short_timeouts;
use super::{Bypass, Fail, Main, Recipe, Round, Scenario};

pub(super) const MARGIN: Recipe = Recipe {
    name: "guard-margin",
    bypasses: &["no-margin", "forgets-timeout"],
    make: |bypass| {
        let busy_until = Cell::default();
        Rc::new(Margins { bypass, busy_until })
    },
};

struct Margins {
    bypass: Bypass,
    /// Until when the last holder may be working, unless it has stopped of its own accord.
    busy_until: Cell<Option<Instant>>,
}

impl Scenario for Margins {
    fn bears_only(&self) -> Option<&[FaultKind]> {
        Some(FaultKind::DEFAULT)
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        Box::pin(async move {
            while !host.is_over() {
                match self.round(&host).await {
                    Ok(()) | Err(Fail::Error(Error::Lost { .. })) => {}
                    Err(Fail::Error(Error::Client(error)))
                        if error.is_session_over() || error.is_transient() => {}
                    Err(fail) => return Err(fail.violation(&host)),
                }
            }
            Ok(())
        })
    }
}

impl Margins {
    async fn round(&self, host: &Host) -> Round {
        let client = self.connect(host).await?;
        let lock = Lock::new(&client, "/lock");
        let acquire = after_short_timeouts(host, |time| lock.acquire_timeout(time), lock.acquire());
        let guard = host.waits_in("acquire", acquire).await?;
        // A process that was paused since its grant may already have a successor.
        if guard.state().is_lost() {
            return Ok(());
        }
        if let Some(until) = self
            .busy_until
            .get()
            .filter(|until| Instant::now() < *until)
        {
            let early = until - Instant::now();
            broken::<()>("margin", format!("{host:?} acquired {early:?} too early"))?;
        }
        self.hold(host, &client, guard).await
    }

    /// Creates a session, and in half of the rounds resumes it with another timeout.
    async fn connect(&self, host: &Host) -> Round<Client> {
        let builder = |longest| {
            let timeout = Duration::from_millis(host.world.session * fastrand::u64(1..=longest));
            let builder = host.builder().renew_session(false).session_timeout(timeout);
            match self.bypass {
                Some("no-margin") => builder.guard_margin(Duration::ZERO),
                _ => builder,
            }
        };
        let client = builder(2).connect_lazy(&host.servers())?;
        if fastrand::bool() {
            return Ok(client);
        }
        client.connected().await?;
        let mut session = client.detach().await?;
        if self.bypass == Some("forgets-timeout") {
            session = Session::new(session.id(), session.password());
        }
        Ok(builder(3).session(session).connect_lazy(&host.servers())?)
    }

    /// Works for a while. If the guard is lost, takes all of the margin to stop.
    async fn hold(&self, host: &Host, client: &Client, guard: Guard) -> Round {
        let end = Instant::now() + Duration::from_millis(fastrand::u64(..3 * host.world.session));
        let mut busy_until = None;
        while !guard.state().is_lost() {
            if end <= Instant::now() {
                self.busy_until.set(None);
                return Ok(guard.release().await?);
            }
            let margin = client.session().map(|session| session.timeout() / 5);
            busy_until = guard
                .valid_until()
                .zip(margin)
                .map(|(lost, margin)| lost + margin);
            self.busy_until.set(busy_until);
            host.work(50).await;
        }
        sleep_until(busy_until.unwrap_or_else(Instant::now)).await;
        Ok(())
    }
}
