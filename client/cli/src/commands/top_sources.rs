//! The lower tables of `top`: the clients, paths and requests that cause the load.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::SocketAddr;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::connect::load::{HostTraffic, HotPath, Load, SlowRequest, Traffic, is_abridged};
use crate::connect::sample::Sample;

/// The number of clients shown.
const CLIENTS: usize = 10;
/// The number of hot paths shown, and of slow requests.
const PATHS: usize = 5;
/// For ranking: a request counts as this many bytes in addition to its payload.
const REQUEST_BYTES: f64 = 1024.0;

/// The sources of load on all servers.
#[derive(Default)]
pub(super) struct Sources {
    clients: Vec<Client>,
    /// The rates of each path, summed over the servers.
    paths: Vec<HotPath>,
    /// Each request with its server.
    slow: Vec<(String, SlowRequest)>,
}

/// A connection that has sent requests or received bytes, or all short connections of a host.
struct Client {
    address: String,
    server: String,
    session: Option<String>,
    /// Requests per second.
    requests: u64,
    /// The kind of its last request.
    last: String,
    /// Bytes per second from and to the client, if the server reports them.
    bytes: Option<[u64; 2]>,
    identities: Option<Vec<String>>,
}

impl Client {
    fn cost(&self) -> u64 {
        let [received, sent] = self.bytes.unwrap_or_default().map(|bytes| bytes as f64);
        (self.requests as f64 * REQUEST_BYTES + received + sent) as u64
    }

    fn row(&self) -> Vec<String> {
        let bytes = |at: usize| self.bytes.map_or("-".into(), |all| size(all[at] as f64));
        let identities = self.identities.as_ref().filter(|all| !all.is_empty());
        vec![
            self.address.clone(),
            self.server.clone(),
            self.requests.to_string(),
            self.last.clone(),
            bytes(0),
            bytes(1),
            self.session.clone().unwrap_or_else(|| "-".into()),
            identities.map_or("-".into(), |all| all.join(" ")),
        ]
    }

    fn json(&self) -> Value {
        json!({
            "client": self.address,
            "server": self.server,
            "requests_per_second": self.requests,
            "last_operation": self.last,
            "bytes_received_per_second": self.bytes.map(|[received, _]| received),
            "bytes_sent_per_second": self.bytes.map(|[_, sent]| sent),
            "session": self.session,
            "identities": self.identities,
        })
    }
}

impl Sources {
    /// Adds the activity of a server between two reports of `load`, which are `seconds` apart.
    pub(super) fn add_load(&mut self, server: &str, before: &Load, now: &Load, seconds: f64) {
        let totals = |of: &Traffic| [of.requests, of.bytes_received, of.bytes_sent];
        let earlier = before.connections.iter();
        let earlier: HashMap<_, _> = earlier.map(|one| (&one.client, totals(one))).collect();
        for connection in &now.connections {
            let from = earlier.get(&connection.client).copied().unwrap_or_default();
            let [requests, received, sent] = rates(from, totals(connection), seconds);
            if requests > 0 || sent > 0 {
                self.clients.push(Client {
                    address: connection.client.clone(),
                    server: server.to_owned(),
                    session: Some(connection.session.clone()),
                    requests,
                    last: connection.last_operation.clone(),
                    bytes: Some([received, sent]),
                    identities: Some(connection.identities.clone()),
                });
            }
        }
        self.add_short_connections(server, before, now, seconds);
        for hot in &now.hot_paths {
            match self.paths.iter_mut().find(|sum| sum.path == hot.path) {
                Some(sum) => {
                    sum.reads_per_second += hot.reads_per_second;
                    sum.writes_per_second += hot.writes_per_second;
                    sum.bytes_per_second += hot.bytes_per_second;
                }
                None => self.paths.push(hot.clone()),
            }
        }
        let slow = now.slow_requests.iter();
        self.slow
            .extend(slow.map(|request| (server.to_owned(), request.clone())));
    }

    /// Adds one client, with port 0, for each host whose connections were too short to be sampled.
    fn add_short_connections(&mut self, server: &str, before: &Load, now: &Load, seconds: f64) {
        let totals = |of: &HostTraffic| [of.requests, of.bytes_received, of.bytes_sent];
        let earlier = before.short_connections.iter();
        let earlier: HashMap<_, _> = earlier.map(|one| (one.host, totals(one))).collect();
        for traffic in &now.short_connections {
            let from = earlier.get(&traffic.host).copied().unwrap_or_default();
            let [requests, received, sent] = rates(from, totals(traffic), seconds);
            if requests > 0 {
                self.clients.push(Client {
                    address: SocketAddr::new(traffic.host, 0).to_string(),
                    server: server.to_owned(),
                    session: None,
                    requests,
                    last: "RECONNECT".to_owned(),
                    bytes: Some([received, sent]),
                    identities: Some(Vec::new()),
                });
            }
        }
    }

    /// Adds the clients that sent requests between two samples, if `cons` is allowed.
    pub(super) fn add_cons(&mut self, server: &str, before: &Sample, now: &Sample) {
        let earlier = before.connections.iter().flatten();
        let earlier: HashMap<&str, u64> = earlier
            .filter_map(|connection| Some((connection.address.as_str(), connection.get("recved")?)))
            .collect();
        let seconds = now.at.duration_since(before.at).as_secs_f64();
        let clients = now.connections.iter().flatten().filter_map(|connection| {
            let received: u64 = connection.get("recved")?;
            let new = received.checked_sub(*earlier.get(connection.address.as_str())?)?;
            let requests = rate(new, seconds);
            (requests > 0).then(|| Client {
                address: connection.address.clone(),
                server: server.to_owned(),
                session: connection.get("sid"),
                requests,
                last: connection.get("lop").unwrap_or_default(),
                bytes: None,
                identities: None,
            })
        });
        self.clients.extend(clients);
    }

    /// Keeps only the heaviest clients and paths, and the newest slow requests.
    pub(super) fn rank(&mut self) {
        self.clients.sort_by_key(|client| Reverse(client.cost()));
        self.clients.truncate(CLIENTS);
        self.paths.sort_by_key(|path| {
            let requests = path.reads_per_second + path.writes_per_second;
            Reverse((requests * REQUEST_BYTES + path.bytes_per_second) as u64)
        });
        self.paths.truncate(PATHS);
        self.slow.sort_by_key(|(_, request)| Reverse(request.time));
        self.slow.truncate(PATHS);
    }

    /// Returns whether a table shows an abridged path.
    pub(super) fn has_abridged_path(&self) -> bool {
        let slow = self.slow.iter().flat_map(|(_, request)| &request.path);
        let hot = self.paths.iter().map(|hot| &hot.path);
        hot.chain(slow).any(|path| is_abridged(path))
    }

    /// Returns the tables that have rows, each with its heading.
    pub(super) fn tables(&self) -> impl Iterator<Item = Vec<Vec<String>>> {
        let paths = self.paths.iter().map(|path| {
            vec![
                format!("{:.0}", path.reads_per_second),
                format!("{:.0}", path.writes_per_second),
                size(path.bytes_per_second),
                path.path.clone(),
            ]
        });
        let slow = self.slow.iter().map(|(server, request)| {
            let time = Timestamp::from_millisecond(request.time).unwrap_or_default();
            let time = time.to_zoned_datetime(TimeZone::system());
            vec![
                time.strftime("%b %d %H:%M:%S").to_string(),
                request.millis.to_string(),
                request.client.clone(),
                server.clone(),
                request.operation.clone(),
                request.path.as_deref().unwrap_or("-").to_owned(),
            ]
        });
        let clients = self.clients.iter().map(Client::row);
        let tables = [
            table("CLIENT,SERVER,REQ/S,LAST,IN/S,OUT/S,SESSION,USER", clients),
            table("READS/S,WRITES/S,BYTES/S,HOT PATH", paths),
            table("SLOW AT,MS,CLIENT,SERVER,REQUEST,PATH", slow),
        ];
        tables.into_iter().filter(|rows| rows.len() > 1)
    }

    /// Returns the output for `--output json`, with these rows for the servers.
    pub(super) fn json(&self, servers: &[Value]) -> Value {
        let slow = self.slow.iter().map(|(server, request)| {
            let mut json = json!(request);
            json["server"] = json!(server);
            json
        });
        json!({
            "servers": servers,
            "clients": self.clients.iter().map(Client::json).collect::<Value>(),
            "hot_paths": self.paths,
            "slow_requests": slow.collect::<Value>(),
        })
    }
}

fn table(heading: &str, rows: impl Iterator<Item = Vec<String>>) -> Vec<Vec<String>> {
    let heading = heading.split(',').map(str::to_owned).collect();
    std::iter::once(heading).chain(rows).collect()
}

/// Returns the growth per second of three counters.
fn rates(from: [u64; 3], to: [u64; 3], seconds: f64) -> [u64; 3] {
    std::array::from_fn(|at| rate(to[at].saturating_sub(from[at]), seconds))
}

fn rate(count: u64, seconds: f64) -> u64 {
    (count as f64 / seconds).round() as u64
}

/// Formats a number of bytes with a decimal prefix.
fn size(bytes: f64) -> String {
    match bytes {
        1e9.. => format!("{:.1}GB", bytes / 1e9),
        1e6.. => format!("{:.1}MB", bytes / 1e6),
        1e3.. => format!("{:.1}kB", bytes / 1e3),
        _ => format!("{bytes:.0}B"),
    }
}
