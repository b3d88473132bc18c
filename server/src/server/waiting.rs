//! Waits during the startup of an embedded member, and logs what it waits for.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::config::Config;
use crate::config::embedded::NAME_TIMEOUT;
use crate::error::ServerError;
use crate::runtime::quorum::names::{is_local, resolve_own};

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A shorter wait is routine. This is also the least time between two warnings.
const WARN_AFTER: Duration = Duration::from_secs(3);

/// One wait, which may have several steps.
#[derive(Debug)]
pub(super) struct Waiting {
    since: Instant,
    limit: Duration,
    reported: Vec<String>,
    reported_at: Instant,
}

impl Waiting {
    pub(super) fn up_to(limit: Duration) -> Self {
        let now = Instant::now();
        Waiting {
            since: now,
            limit,
            reported: Vec::new(),
            reported_at: now,
        }
    }

    /// Logs the reasons for the wait, if they have changed.
    pub(super) fn report(&mut self, reasons: &[String]) {
        let is_news = !reasons.is_empty() && reasons != self.reported;
        if is_news && self.reported_at.elapsed() >= WARN_AFTER {
            tracing::warn!("not serving yet: {}", reasons.join(". Also, "));
            self.reported = reasons.to_vec();
            self.reported_at = Instant::now();
        }
    }

    /// Waits until the next attempt is due, or fails with `reasons` if the time is up.
    pub(super) async fn pause(&mut self, reasons: Vec<String>) -> Result<(), ServerError> {
        let time = self.limit;
        if self.since.elapsed() >= time {
            return Err(ServerError::NotServing { time, reasons });
        }
        self.report(&reasons);
        sleep(RETRY_INTERVAL).await;
        Ok(())
    }

    /// Waits until `name` resolves to this host, and returns that address.
    pub(super) async fn for_own_name(&mut self, name: &str) -> Result<IpAddr, ServerError> {
        loop {
            match resolve_own(name).await {
                Ok(address) => return Ok(address),
                Err(reason) => self.pause(vec![format!("the own name {reason}")]).await?,
            }
        }
    }
}

/// Resolves the client address again if the name still had the address of an earlier pod. After a
/// timeout, binding the ports reports the error.
pub(super) async fn refresh_own_address(config: &mut Config) {
    if config.client_port_address.is_some_and(|it| !is_local(it))
        && let Some(client) = config.own_member().and_then(|own| own.client.clone())
        && let Ok(address) = Waiting::up_to(NAME_TIMEOUT)
            .for_own_name(&client.host)
            .await
    {
        config.client_port_address = Some(address);
    }
}
