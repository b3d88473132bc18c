//! Accounts for clients by IP address, because a reconnect loop escapes any count per connection.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use crate::clock::Clock;
use crate::pipeline::admission::token_bucket::TokenBucket;
use crate::pipeline::clients::connection::Connection;

/// The maximum number of hosts. The less recently active half is dropped when it is reached.
const MAX_HOSTS: usize = 1024;
/// A connection that closes sooner can fall between two samples of `quorate-cli top`.
const SHORT_MILLIS: i64 = 1000;
/// The rate limit for log lines about a host's sessions: a burst size, and a refill as (lines,
/// milliseconds).
const LOG_BURST: u64 = 100;
const LOG_REFILL: (u64, u64) = (1, 1000);

/// The hosts that have been active recently.
#[derive(Debug, Default)]
pub(crate) struct Hosts(Mutex<HashMap<IpAddr, Host>>);

#[derive(Debug)]
struct Host {
    /// On the service's clock.
    active_at: u64,
    short: ShortConnections,
    log_lines: TokenBucket,
    /// The number of log lines suppressed since the last one.
    suppressed: u64,
}

/// The totals of a host's connections that requested a session and closed within a second.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ShortConnections {
    pub(crate) connections: u64,
    pub(crate) requests: u64,
    pub(crate) bytes_received: u64,
    pub(crate) bytes_sent: u64,
}

impl Hosts {
    /// Adds a closed connection to the totals of its host, if it was short.
    pub(in crate::pipeline) fn count_closed(&self, connection: &Connection, clock: &Clock) {
        let lifetime = clock.time_of_day().saturating_sub(connection.established);
        if connection.attached().is_none() || lifetime >= SHORT_MILLIS {
            return;
        }
        let mut host = self.host(connection.address().ip(), clock.now());
        let totals = &mut host.short;
        let stats = &connection.stats;
        totals.connections += 1;
        totals.requests += stats.received.load(Relaxed);
        totals.bytes_received += stats.bytes_received.load(Relaxed);
        totals.bytes_sent += stats.bytes_sent.load(Relaxed);
    }

    /// Returns the hosts that have had short connections.
    pub(crate) fn short_connections(&self) -> Vec<(IpAddr, ShortConnections)> {
        let hosts = self.0.lock();
        let totals = hosts.iter().map(|(ip, host)| (*ip, host.short));
        totals.filter(|(_, short)| short.connections > 0).collect()
    }

    /// Calls `log` unless the host has exceeded its rate limit. The argument is the number of lines
    /// suppressed since the last call, if any.
    pub(in crate::pipeline) fn log(&self, ip: IpAddr, now: u64, log: impl FnOnce(Option<u64>)) {
        let mut host = self.host(ip, now);
        if !host.log_lines.take(None, now) {
            host.suppressed += 1;
            return;
        }
        let suppressed = std::mem::take(&mut host.suppressed);
        drop(host);
        log((suppressed > 0).then_some(suppressed));
    }

    fn host(&self, ip: IpAddr, now: u64) -> MappedMutexGuard<'_, Host> {
        MutexGuard::map(self.0.lock(), |hosts| {
            if hosts.len() >= MAX_HOSTS {
                let mut all: Vec<_> = hosts.drain().collect();
                all.select_nth_unstable_by_key(MAX_HOSTS / 2, |(_, host)| Reverse(host.active_at));
                hosts.extend(all.into_iter().take(MAX_HOSTS / 2));
            }
            let host = hosts.entry(ip).or_insert_with(|| Host {
                active_at: now,
                short: ShortConnections::default(),
                log_lines: TokenBucket::new(LOG_BURST, LOG_REFILL, now),
                suppressed: 0,
            });
            host.active_at = now;
            host
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn log_limit_affects_only_the_host_that_exceeds_it() {
        let (hosts, mut looping, mut others) = (Hosts::default(), Vec::new(), 0);
        for now in 0..=2000_u32 {
            let (own, other) = (Ipv4Addr::LOCALHOST, Ipv4Addr::from(now));
            hosts.log(own.into(), now.into(), |count| looping.push(count));
            hosts.log(other.into(), now.into(), |_| others += 1);
        }
        assert_eq!(looping[99..], [None, Some(900), Some(999)]);
        assert_eq!(others, 2001);
        assert!(hosts.0.lock().len() <= MAX_HOSTS);
    }
}
