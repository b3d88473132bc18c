//! Samples of a server's metrics and connections, parsed from `srvr`, `mntr` and `cons`.

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;
use std::time::Instant;

use quorate_client::rustls;

use crate::connect::probe::{Prober, WordResponse};

/// A server's metrics at one point in time.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// The metrics by their names in `mntr`, without `zk_`, and `zxid`.
    metrics: BTreeMap<String, String>,
    /// Whether `mntr` is allowed.
    pub(crate) is_complete: bool,
    /// The connections of its clients, if `cons` is allowed.
    pub(crate) connections: Option<Vec<Connection>>,
    /// Whether `cons` is allowed only with a client certificate, which the shell has not presented.
    pub(crate) needs_certificate: bool,
}

/// Why a server could not be sampled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SampleError {
    #[error("no leader")]
    NotServing(String),
    #[error("unreachable: {0}")]
    Unreachable(io::Error),
}

impl SampleError {
    /// Returns whether the probe timed out.
    pub(crate) fn is_timeout(&self) -> bool {
        matches!(self, SampleError::Unreachable(error) if error.kind() == io::ErrorKind::TimedOut)
    }

    /// Returns the TLS error, if that is the cause.
    pub(crate) fn tls_error(&self) -> Option<&rustls::Error> {
        match self {
            SampleError::Unreachable(error) => error.get_ref()?.downcast_ref(),
            SampleError::NotServing(_) => None,
        }
    }
}

impl Sample {
    /// Samples a server with `srvr`, `mntr` and `cons`.
    pub(crate) async fn take(prober: &Prober, address: &str) -> Result<Sample, SampleError> {
        let query = async |word| {
            prober
                .query(address, word)
                .await
                .map_err(SampleError::Unreachable)
        };
        let (srvr, mntr, cons) = tokio::join!(query("srvr"), query("mntr"), query("cons"));
        let mut metrics = match srvr? {
            WordResponse::Text(text) => from_srvr(&text),
            WordResponse::NotAllowed | WordResponse::NeedsCertificate => BTreeMap::new(),
            WordResponse::NotServing(reason) => return Err(SampleError::NotServing(reason)),
        };
        let (mntr, cons) = (mntr?, cons?);
        metrics.extend(mntr.text().into_iter().flat_map(from_mntr));
        Ok(Sample {
            at: Instant::now(),
            metrics,
            is_complete: mntr.text().is_some(),
            connections: cons.text().map(|text| connections(text).collect()),
            needs_certificate: cons == WordResponse::NeedsCertificate,
        })
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.metrics.get(name).map(String::as_str)
    }

    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        self.text(name)?.parse().ok()
    }

    /// Returns the zxid of the last transaction that the server has applied.
    pub(crate) fn zxid(&self) -> Option<i64> {
        zxid(self.text("zxid")?)
    }

    /// Returns the server's data digests, each with its zxid. Only Quorate servers report them.
    pub(crate) fn digests(&self) -> impl Iterator<Item = (i64, String)> {
        ["digest", "earlier_digest"].into_iter().filter_map(|name| {
            let number = |name: &str| self.text(name)?.parse::<i64>().ok();
            let digest = number(name)?.cast_unsigned();
            Some((number(&format!("{name}_zxid"))?, format!("{digest:#x}")))
        })
    }

    /// Returns the increase of a counter since an earlier sample, or `None` if it was reset.
    pub(crate) fn growth(&self, name: &str, before: &Sample) -> Option<f64> {
        let grown = self.number(name)? - before.number(name)?;
        (grown >= 0.0).then_some(grown)
    }
}

fn zxid(text: &str) -> Option<i64> {
    i64::from_str_radix(text.strip_prefix("0x")?, 16).ok()
}

/// Returns how many transactions `zxid` is behind the leader's, or `None` if the epochs differ.
pub(crate) fn behind(zxid: i64, leader: i64) -> Option<i64> {
    (zxid >> 32 == leader >> 32).then(|| (leader - zxid).max(0))
}

/// Parses the output of `srvr` into the metric names that `mntr` uses.
fn from_srvr(text: &str) -> BTreeMap<String, String> {
    let mut metrics = BTreeMap::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once(": ")) {
        let names: &[&str] = match name {
            "Zookeeper version" => &["version"],
            "Latency min/avg/max" => &["min_latency", "avg_latency", "max_latency"],
            "Received" => &["packets_received"],
            "Sent" => &["packets_sent"],
            "Connections" => &["num_alive_connections"],
            "Outstanding" => &["outstanding_requests"],
            "Zxid" => &["zxid"],
            "Mode" => &["server_state"],
            "Node count" => &["znode_count"],
            "Warning" => &["warning"],
            _ => continue,
        };
        let values = value.splitn(names.len(), '/');
        metrics.extend(
            names
                .iter()
                .map(|name| (*name).to_owned())
                .zip(values.map(str::to_owned)),
        );
    }
    metrics
}

fn from_mntr(text: &str) -> impl Iterator<Item = (String, String)> {
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    lines.map(|(name, value)| {
        let name = name.trim_prefix("zk_");
        (name.to_owned(), value.to_owned())
    })
}

/// A client connection, parsed from one line of `cons`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The client's address with its port.
    pub(crate) address: String,
    fields: BTreeMap<String, String>,
}

/// Parses the output of `cons`.
pub(crate) fn connections(text: &str) -> impl Iterator<Item = Connection> {
    text.lines().filter_map(Connection::parse)
}

impl Connection {
    /// Parses ` /10.0.0.7:40112[1](queued=0,recved=9,…)`.
    fn parse(line: &str) -> Option<Self> {
        let (address, rest) = line.trim().strip_prefix('/')?.rsplit_once("](")?;
        let (address, _) = address.rsplit_once('[')?;
        let fields = rest.trim_end_matches(')').split(',');
        let fields = fields.filter_map(|field| field.split_once('='));
        Some(Connection {
            address: address.to_owned(),
            fields: fields
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        })
    }

    pub(crate) fn get<T: FromStr>(&self, field: &str) -> Option<T> {
        self.fields.get(field)?.parse().ok()
    }

    /// Returns the client's host.
    pub(crate) fn host(&self) -> &str {
        self.address
            .rsplit_once(':')
            .map_or(&self.address, |(host, _)| host)
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;

    use super::*;

    #[test]
    fn srvr_is_parsed_into_mntr_names() {
        let srvr = from_srvr(
            "Zookeeper version: 3.8.0-5a02a05, built on 2022-02-25 08:49 UTC\n\
             Latency min/avg/max: 0/1.25/17\nReceived: 12\nSent: 11\nConnections: 2\n\
             Outstanding: 0\nZxid: 0x1a\nMode: leader\nNode count: 5\n\
             Proposal sizes last/min/max: 48/36/520\n",
        );
        let sample = Sample {
            at: Instant::now(),
            metrics: srvr,
            is_complete: false,
            connections: None,
            needs_certificate: false,
        };
        assert!(
            sample
                .text("version")
                .unwrap()
                .starts_with("3.8.0-5a02a05, built")
        );
        assert_eq!(sample.number("avg_latency"), Some(1.25));
        assert_eq!(sample.number("max_latency"), Some(17.0));
        assert_eq!(
            (sample.zxid(), sample.text("server_state")),
            (Some(26), Some("leader"))
        );
        let mntr: Vec<_> = from_mntr("zk_version\t3.9\nzk_znode_count\t5\n").collect();
        assert_eq!(mntr[1], ("znode_count".into(), "5".into()));
    }

    #[test]
    fn not_serving_response_carries_its_reasons() {
        let response = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(
            WordResponse::new(response.to_owned()),
            WordResponse::NotServing(String::new())
        );
        let response = format!("{response}server 1: a\nserver 3: b\n");
        let reasons = "server 1: a; server 3: b".to_owned();
        assert_eq!(
            WordResponse::new(response),
            WordResponse::NotServing(reasons)
        );
    }

    #[test]
    fn corrupt_responses_are_parsed_without_panic() {
        let responses = [
            "Latency min/avg/max: 0/1.25/17\nZxid: 0x1a\nMode: leader\n",
            "zk_server_state\tleader\nzk_max_latency\t17\n",
            "zk_digest_zxid\t138\nzk_digest\t-45\n",
            " /[::1]:40112[1](queued=0,recved=9,sid=0x1000a7bb10c0003,est=5)\n",
        ];
        damaged(&responses.map(Vec::from), |_, response| {
            let text = String::from_utf8_lossy(response);
            let mut metrics = from_srvr(&text);
            metrics.extend(from_mntr(&text));
            let sample = Sample {
                at: Instant::now(),
                metrics,
                is_complete: true,
                connections: Some(connections(&text).collect()),
                needs_certificate: false,
            };
            let _ = (
                sample.growth("max_latency", &sample),
                sample.digests().count(),
            );
            let _ = sample.zxid().map(|zxid| (behind(zxid, 0), behind(0, zxid)));
            for connection in sample.connections.iter().flatten() {
                let _ = connection.host();
            }
        });
    }

    #[test]
    fn digests_are_parsed_with_their_zxids() {
        let digests = |mntr: &str| -> Vec<(i64, String)> {
            let metrics = from_mntr(mntr);
            let sample = Sample {
                at: Instant::now(),
                metrics: metrics.collect(),
                is_complete: true,
                connections: None,
                needs_certificate: false,
            };
            sample.digests().collect()
        };
        let expected = [
            (0x80, "0x1c".to_owned()),
            (0x8a, "0xfffffffffffffffe".to_owned()),
        ];
        let mut found = digests(
            "zk_digest_zxid\t138\nzk_digest\t-2\nzk_earlier_digest_zxid\t128\nzk_earlier_digest\t28\n",
        );
        found.sort();
        assert_eq!(found, expected);
    }

    #[test]
    fn cons_line_has_an_address_and_fields() {
        let line =
            " /[0:0:0:0:0:0:0:1]:40112[1](queued=0,recved=9,sent=9,sid=0x1000a7bb10c0003,est=5)";
        let connection = Connection::parse(line).unwrap();
        assert_eq!(connection.address, "[0:0:0:0:0:0:0:1]:40112");
        assert_eq!(connection.host(), "[0:0:0:0:0:0:0:1]");
        assert_eq!(connection.get::<u64>("recved"), Some(9));
        assert_eq!(
            connection.get::<String>("sid").unwrap(),
            "0x1000a7bb10c0003"
        );
        assert_eq!(Connection::parse(""), None);
    }
}
