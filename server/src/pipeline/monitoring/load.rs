//! The sources of load, for operators: sampled hot paths, and recent slow requests.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::net::SocketAddr;

use hashbrown::HashMap;
use parking_lot::Mutex;
use quorate_proto::jute::Reader;
use quorate_proto::{MultiHeader, OpCode, SessionId, path};

use crate::pipeline::Connection;

/// The four-letter word that reports the load.
pub(crate) const WORD: &str = "load";

/// The cost of a request beyond its payload, as the number of bytes that cost as much to send.
const REQUEST_COST: u64 = 1 << 10;
/// One request is sampled per this much cost on average, so at least one in 64.
const COST_PER_SAMPLE: u64 = 64 << 10;
/// A sample is included in the rates for one to two windows.
const WINDOW_MILLIS: u64 = 10_000;
/// The maximum number of paths per window. The lighter half is dropped when it is reached.
const MAX_PATHS: usize = 1024;
/// Longer paths are truncated.
const MAX_PATH_BYTES: usize = 256;
/// The number of hot paths reported.
const HOT_PATHS: usize = 20;

/// A request that takes longer is listed as slow.
const SLOW_MILLIS: u64 = 100;
/// The number of slow requests kept.
const SLOW_REQUESTS: usize = 32;
/// The minimum interval between two slow-request log lines.
const SLOW_LOG_INTERVAL_MILLIS: u64 = 1000;

/// Selects requests at random, with a probability proportional to their cost. A request that is not
/// selected costs one multiplication and touches no shared memory.
#[derive(Debug)]
pub(in crate::pipeline) struct Sampler(u32);

impl Sampler {
    pub(in crate::pipeline) fn new(seed: u64) -> Self {
        Sampler((seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32)
    }

    /// Returns whether to sample a request with this payload size.
    #[inline]
    pub(in crate::pipeline) fn selects(&mut self, bytes: usize) -> bool {
        self.0 = self.0.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (u64::from(self.0) * COST_PER_SAMPLE) >> 32 < bytes as u64 + REQUEST_COST
    }
}

/// Estimated traffic on a path.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Traffic {
    pub(crate) reads: f64,
    pub(crate) writes: f64,
    /// The bytes of write requests and of read responses.
    pub(crate) bytes: f64,
}

impl Traffic {
    fn add(&mut self, other: Traffic, factor: f64) {
        self.reads += other.reads * factor;
        self.writes += other.writes * factor;
        self.bytes += other.bytes * factor;
    }

    fn cost(&self) -> u64 {
        ((self.reads + self.writes) * REQUEST_COST as f64 + self.bytes) as u64
    }
}

/// The traffic per path in the current and the previous window.
#[derive(Debug, Default)]
struct Windows {
    /// The number of the current window on the service's clock.
    number: u64,
    current: HashMap<String, Traffic>,
    previous: HashMap<String, Traffic>,
}

impl Windows {
    fn advance(&mut self, now: u64) {
        let number = now / WINDOW_MILLIS;
        if number > self.number {
            self.previous = std::mem::take(&mut self.current);
            if number > self.number + 1 {
                self.previous.clear();
            }
            self.number = number;
        }
    }

    fn add(&mut self, path: &str, traffic: Traffic, factor: f64) {
        if self.current.len() >= MAX_PATHS {
            let mut paths: Vec<_> = self.current.drain().collect();
            paths.select_nth_unstable_by_key(MAX_PATHS / 2, |(_, seen)| Reverse(seen.cost()));
            paths.truncate(MAX_PATHS / 2);
            self.current.extend(paths);
        }
        let seen = self.current.entry_ref(path).or_default();
        seen.add(traffic, factor);
    }
}

/// A request that took long.
#[derive(Debug, Clone)]
pub(crate) struct SlowRequest {
    /// When it completed, in milliseconds since the Unix epoch.
    pub(crate) time: i64,
    pub(crate) millis: u64,
    pub(crate) op: OpCode,
    pub(crate) path: Option<Box<str>>,
    pub(crate) address: SocketAddr,
    pub(crate) session: SessionId,
    xid: i32,
}

impl SlowRequest {
    pub(in crate::pipeline) fn new(
        connection: &Connection,
        (op, xid): (OpCode, i32),
        path: Option<&str>,
        millis: u64,
        time: i64,
    ) -> Self {
        SlowRequest {
            time,
            millis,
            op,
            path: path.map(|path| truncate_path(path).into()),
            address: connection.address(),
            session: connection.attached().unwrap_or_default(),
            xid,
        }
    }
}

#[derive(Debug, Default)]
struct SlowRequests {
    /// Newest first.
    recent: VecDeque<SlowRequest>,
    /// Logging is suppressed until this time on the service's clock.
    suppressed_until: u64,
    /// The number of requests suppressed since the last log line.
    suppressed: u64,
}

/// The hot paths and slow requests of a server.
#[derive(Debug)]
pub(crate) struct Load {
    paths: Mutex<Windows>,
    slow: Mutex<SlowRequests>,
    /// A request that takes more milliseconds is logged.
    warning_threshold: u64,
}

impl Load {
    pub(in crate::pipeline) fn new(warning_threshold: u64) -> Self {
        Load {
            paths: Mutex::default(),
            slow: Mutex::default(),
            warning_threshold,
        }
    }

    /// Records a request that a [`Sampler`] selected for its payload of `bytes`.
    #[cold]
    pub(in crate::pipeline) fn sample(&self, op: OpCode, body: &[u8], bytes: usize, now: u64) {
        let Some((first, path)) = subject(op, body) else {
            return;
        };
        // Locks and queues use each name once, so their load shows only at the parent.
        let path = match first {
            OpCode::Create
            | OpCode::Create2
            | OpCode::CreateContainer
            | OpCode::CreateTtl
            | OpCode::Delete => path::parent(path).unwrap_or(path),
            _ => path,
        };
        let traffic = Traffic {
            reads: f64::from(!op.is_write()),
            writes: f64::from(op.is_write()),
            bytes: bytes as f64,
        };
        let represented = (COST_PER_SAMPLE as f64 / traffic.cost() as f64).max(1.0);
        let mut windows = self.paths.lock();
        windows.advance(now);
        windows.add(truncate_path(path), traffic, represented);
    }

    /// Returns the paths with the most load and their traffic per second, heaviest first. Paths that
    /// have the same `label` count as one.
    pub(crate) fn hot_paths(
        &self,
        now: u64,
        label: impl Fn(String) -> String,
    ) -> Vec<(String, Traffic)> {
        let covered = now.min(WINDOW_MILLIS + now % WINDOW_MILLIS).max(1000);
        let mut rates: HashMap<String, Traffic> = HashMap::new();
        let mut windows = self.paths.lock();
        windows.advance(now);
        let samples = windows.previous.iter().chain(&windows.current);
        let samples = Vec::from_iter(samples.map(|(path, traffic)| (path.to_string(), *traffic)));
        drop(windows);
        for (path, traffic) in samples {
            let rate = rates.entry(label(path)).or_default();
            rate.add(traffic, 1000.0 / covered as f64);
        }
        let mut rates: Vec<_> = rates.into_iter().collect();
        rates.sort_by_key(|(_, rate)| Reverse(rate.cost()));
        rates.truncate(HOT_PATHS);
        rates
    }

    /// Returns whether a request that took this long must be [reported](Self::report_slow).
    pub(in crate::pipeline) fn is_slow(&self, millis: u64) -> bool {
        millis > SLOW_MILLIS.min(self.warning_threshold)
    }

    /// Lists a slow request, and logs it, with rate limiting, if it exceeds the warning threshold.
    #[cold]
    pub(in crate::pipeline) fn report_slow(&self, request: SlowRequest, now: u64) {
        let mut slow = self.slow.lock();
        if request.millis > self.warning_threshold {
            if now < slow.suppressed_until {
                slow.suppressed += 1;
            } else {
                tracing::warn!(
                    op = ?request.op,
                    path = request.path.as_deref(),
                    session = format_args!("{:#x}", request.session),
                    xid = request.xid,
                    address = %request.address,
                    millis = request.millis,
                    suppressed = slow.suppressed,
                    "slow request"
                );
                slow.suppressed_until = now + SLOW_LOG_INTERVAL_MILLIS;
                slow.suppressed = 0;
            }
        }
        slow.recent.truncate(SLOW_REQUESTS - 1);
        slow.recent.push_front(request);
    }

    /// Returns the last slow requests, newest first.
    pub(crate) fn slow_requests(&self) -> Vec<SlowRequest> {
        self.slow.lock().recent.iter().cloned().collect()
    }
}

/// Returns the opcode and the path of a request, or of the first operation of a multi.
pub(in crate::pipeline) fn subject(op: OpCode, body: &[u8]) -> Option<(OpCode, &str)> {
    use OpCode::{
        AddWatch, Check, Create, Create2, CreateContainer, CreateTtl, Delete, Exists, GetAcl,
        GetAllChildrenNumber, GetChildren, GetChildren2, GetData, Multi, MultiRead, SetAcl,
        SetData, Sync,
    };
    let mut reader = Reader::new(body);
    let op = match op {
        Multi | MultiRead => OpCode::try_from(reader.read::<MultiHeader>().ok()?.op).ok()?,
        _ => op,
    };
    match op {
        AddWatch | Check | Create | Create2 | CreateContainer | CreateTtl | Delete | Exists
        | GetAcl | GetAllChildrenNumber | GetChildren | GetChildren2 | GetData | SetAcl
        | SetData | Sync => Some((op, reader.read().ok()?)),
        _ => None,
    }
}

fn truncate_path(path: &str) -> &str {
    &path[..path.floor_char_boundary(MAX_PATH_BYTES)]
}

#[cfg(test)]
mod tests {
    use std::convert::identity;

    use quorate_proto::jute::Encode;
    use quorate_proto::{MultiOp, MultiRequest};
    use quorate_testkit::raw::{read, znode};

    use super::*;

    #[test]
    fn hot_paths_estimate_rates_among_many_cold_paths() {
        let (load, mut sampler) = (Load::new(1000), Sampler::new(1));
        let mut request = |op, body: &[u8], bytes| {
            if sampler.selects(bytes) {
                load.sample(op, body, bytes, 0);
            }
        };
        let (small, large) = (read("/small").to_vec(), read("/large").to_vec());
        let ops = vec![MultiOp::Create(znode("/locks/lock-", b"", 3))];
        let multi = MultiRequest { ops }.to_vec();
        for n in 0..100_000 {
            request(OpCode::GetData, &small, 100);
            request(OpCode::Exists, &read(&format!("/cold{n}")).to_vec(), 100);
            if n % 2 == 0 {
                request(OpCode::Multi, &multi, 100);
            }
            if n % 1000 == 0 {
                request(OpCode::GetChildren, &large, 5_000_000);
            }
        }
        assert!(load.paths.lock().current.len() <= MAX_PATHS);
        let hot = load.hot_paths(WINDOW_MILLIS, identity);
        let paths: Vec<&str> = hot.iter().map(|(path, _)| path.as_str()).collect();
        assert_eq!(paths[..3], ["/large", "/small", "/locks"]);
        let is_near = |estimate: f64, rate: f64| (estimate / rate - 1.0).abs() < 0.15;
        assert!(is_near(hot[0].1.bytes, 5e7), "{hot:?}");
        assert!(is_near(hot[1].1.reads, 10_000.0), "{hot:?}");
        assert!(is_near(hot[2].1.writes, 5000.0), "{hot:?}");
        let total = load.hot_paths(WINDOW_MILLIS, |_| "/...".to_owned());
        assert_eq!(total.len(), 1);
        assert!(total[0].1.reads > hot[1].1.reads, "{total:?}");
        assert_eq!(load.hot_paths(2 * WINDOW_MILLIS, identity), []);
    }

    #[test]
    fn slow_requests_are_bounded_in_number_and_size() {
        let load = Load::new(u64::MAX);
        let connection = Connection::new(0, ([10, 0, 0, 1], 1).into(), 0);
        let path = format!("/{}", "é".repeat(1000));
        for millis in 0..100 {
            let request = (OpCode::GetData, 1);
            let request = SlowRequest::new(&connection, request, Some(&path), millis, 0);
            load.report_slow(request, 0);
        }
        let slow = load.slow_requests();
        assert_eq!((slow.len(), slow[0].millis), (SLOW_REQUESTS, 99));
        assert_eq!(slow[0].path.as_deref(), Some(&path[..MAX_PATH_BYTES - 1]));
    }
}
