//! Collects the state of each server for the checks of `doctor`.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::time::Duration;

use jiff::Timestamp;
use quorate_client::EnsembleMember;
use tokio::time::timeout;
use x509_parser::parse_x509_certificate;

use crate::commands::members::Server;
use crate::connect::probe::{Prober, WordResponse};
use crate::connect::sample::{self, Sample, SampleError};
use crate::shell::Shell;

/// The state collected from one server.
pub(super) struct Inspection {
    pub(super) server: Server,
    /// Two samples, taken [`PAUSE`] apart.
    pub(super) first: Option<Sample>,
    pub(super) last: Result<Sample, SampleError>,
    /// The output of `conf`, if that word is allowed.
    pub(super) settings: Option<BTreeMap<String, String>>,
    /// How many milliseconds its clock is ahead of this host's, if `cons` is allowed.
    pub(super) clock: Option<i64>,
    /// When its certificate expires, in seconds since the Unix epoch, if it has one.
    pub(super) certificate: Option<i64>,
}

impl Inspection {
    pub(super) fn name(&self) -> &str {
        &self.server.address
    }

    /// Returns the latest sample, if the server is serving.
    pub(super) fn sample(&self) -> Option<&Sample> {
        self.last.as_ref().ok()
    }

    /// Returns its own `server.N` setting, which identifies it at any address, if `conf` is allowed.
    pub(super) fn own_line(&self) -> Option<(&String, &String)> {
        let settings = self.settings.as_ref()?;
        settings.get_key_value(&format!("server.{}", settings.get("serverId")?))
    }

    /// Returns the id of its ensemble, if it is a Quorate member and `conf` is allowed.
    pub(super) fn ensemble_id(&self) -> Option<String> {
        self.settings.as_ref()?.get("ensembleId").cloned()
    }

    /// Returns its data digests by zxid. A standalone server has none to compare.
    pub(super) fn digests(&self) -> BTreeMap<i64, String> {
        let samples = self.first.iter().chain(self.sample());
        let samples = samples.filter(|_| !self.is("standalone"));
        samples.flat_map(Sample::digests).collect()
    }

    pub(super) fn is(&self, state: &str) -> bool {
        self.sample().and_then(|sample| sample.text("server_state")) == Some(state)
    }
}

/// The time between the two samples. A follower lags if its second sample is behind the leader's
/// first.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

/// Takes the second sample of a server, and reads its settings, clock and certificate.
pub(super) async fn inspect(
    shell: &Shell,
    prober: &Prober,
    server: Server,
    first: Result<Sample, SampleError>,
) -> Inspection {
    let (first, last, rest) = match first {
        // A second probe would time out too.
        Err(silent) if silent.is_timeout() => (None, Err(silent), Rest::default()),
        first => {
            let last = Sample::take(prober, &server.address).await;
            let rest = examine(shell, prober, &server.address).await;
            (first.ok(), last, rest)
        }
    };
    let (settings, clock, certificate) = rest;
    Inspection {
        server,
        first,
        last,
        settings,
        clock,
        certificate,
    }
}

type Rest = (Option<BTreeMap<String, String>>, Option<i64>, Option<i64>);

/// Reads a server's settings, clock offset and certificate expiry.
async fn examine(shell: &Shell, prober: &Prober, address: &str) -> Rest {
    let settings = async {
        let conf = prober.query(address, "conf").await.ok()?;
        let lines = conf.text()?.lines().filter_map(|line| line.split_once('='));
        Some(
            lines
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect(),
        )
    };
    let certificate = async {
        let certificate = prober.certificate(address).await.ok()??;
        let (_, certificate) = parse_x509_certificate(&certificate).ok()?;
        Some(certificate.validity().not_after.timestamp())
    };
    tokio::join!(settings, clock(shell, prober, address), certificate)
}

/// Returns how many milliseconds a server's clock is ahead of this host's, by comparing the time at
/// which each saw the same connection being established.
async fn clock(shell: &Shell, prober: &Prober, address: &str) -> Option<i64> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let Ok(WordResponse::Text(_)) = prober.query(address, "cons").await else {
        return None;
    };
    let before = Timestamp::now().as_millisecond();
    let client = shell.probe_builder().connect(address).await.ok()?;
    let after = Timestamp::now().as_millisecond();
    let session = client.session()?.id().to_string();
    let connections = prober.query(address, "cons").await;
    let _ = timeout(TIMEOUT, client.close()).await;
    let connections = connections.ok()?;
    let mut connections = sample::connections(connections.text()?);
    let mine = connections.find(|one| one.get::<String>("sid").as_ref() == Some(&session))?;
    let established: i64 = mine.get("est")?;
    Some(if established > after {
        established - after
    } else {
        (established - before).min(0)
    })
}

/// A member with an unknown client address, and the result of checking whether it is running.
pub(super) type UnprobedMember = (io::Result<()>, EnsembleMember);

/// Counts distinct servers. One server may have several addresses.
pub(super) fn distinct<'a>(seen: impl Iterator<Item = &'a Inspection>) -> usize {
    let id = |one: &'a Inspection| one.settings.as_ref()?.get("serverId");
    let ids = seen.map(|one| id(one).map_or(one.name(), String::as_str));
    ids.collect::<HashSet<_>>().len()
}

/// Returns a metric that only the leader reports.
pub(super) fn leader_metric(seen: &[Inspection], name: &str) -> Option<usize> {
    let leader = seen.iter().find(|one| one.is("leader"))?;
    leader.sample()?.text(name)?.parse().ok()
}

/// Returns which servers have which value, as in `1 on a, b and 2 on c`; `None` if all have the
/// same.
pub(super) fn difference(
    seen: &[Inspection],
    value: impl Fn(&Inspection) -> Option<String>,
) -> Option<String> {
    let mut by_value: BTreeMap<String, Vec<&Inspection>> = BTreeMap::new();
    for one in seen {
        if let Some(value) = value(one) {
            by_value.entry(value).or_default().push(one);
        }
    }
    let differ = by_value
        .iter()
        .map(|(value, servers)| format!("{value} on {}", names(servers)));
    (by_value.len() > 1).then(|| differ.collect::<Vec<_>>().join(" and "))
}

pub(super) fn names(servers: &[&Inspection]) -> String {
    let names: Vec<&str> = servers.iter().map(|one| one.name()).collect();
    names.join(", ")
}
