//! `doctor`: looks at an ensemble from outside, and says what is wrong with it.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt::Write;
use std::io;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use quorate_client::{EnsembleMember, rustls};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use x509_parser::parse_x509_certificate;

use crate::format::count;
use crate::probe::{self, Absent, Answered, Known, Prober, Sample, Server};
use crate::shell::{Answer, Failure, Shell};

/// How serious a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// Something does not work.
    Error,
    /// Something may stop working.
    Warning,
    /// Something could not be seen.
    Note,
}

impl Severity {
    fn name(self) -> &'static str {
        match self {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Note => "note",
        }
    }
}

#[derive(Debug)]
struct Finding {
    severity: Severity,
    /// What is the matter, and with which server.
    what: String,
    /// What it means, and what to do.
    advice: String,
}

/// The findings so far.
#[derive(Default)]
struct Findings(Vec<Finding>);

impl Findings {
    fn add(&mut self, severity: Severity, what: impl Into<String>, advice: impl Into<String>) {
        let (what, advice) = (what.into(), advice.into());
        self.0.push(Finding {
            severity,
            what,
            advice,
        });
    }

    /// Returns how many are that serious.
    fn of(&self, severity: Severity) -> u64 {
        let findings = self.0.iter();
        findings
            .filter(|finding| finding.severity == severity)
            .count() as u64
    }
}

/// What was seen of a server.
struct Seen {
    server: Server,
    /// Two samples with [`PAUSE`] between them.
    first: Option<Sample>,
    last: Result<Sample, Absent>,
    /// The lines of `conf`, if that is allowed.
    settings: Option<BTreeMap<String, String>>,
    /// How many milliseconds its clock is ahead of this host's, if `cons` is allowed.
    clock: Option<i64>,
    /// When its certificate ends, in seconds since 1970, if it has one.
    certificate: Option<i64>,
}

impl Seen {
    fn name(&self) -> &str {
        &self.server.address
    }

    /// Returns what it said last, if it serves.
    fn sample(&self) -> Option<&Sample> {
        self.last.as_ref().ok()
    }

    /// Returns the digests of its data by the transactions after which it had them. There is nothing to compare
    /// if it is no member.
    fn digests(&self) -> BTreeMap<i64, String> {
        let samples = self.first.iter().chain(self.sample());
        let samples = samples.filter(|_| !self.is("standalone"));
        samples.flat_map(Sample::digests).collect()
    }

    fn is(&self, state: &str) -> bool {
        self.sample().and_then(|sample| sample.text("server_state")) == Some(state)
    }
}

/// The time between two looks at the servers. A follower that is not as far after it as the leader was
/// before does not keep up.
const PAUSE: Duration = Duration::from_secs(1);

pub(super) async fn doctor(shell: &mut Shell) -> Result<Answer, Failure> {
    let prober = Prober::new(shell)?;
    let Known {
        servers,
        without_address,
        voters,
        unknown,
    } = probe::servers(shell, &prober).await?;
    let hidden = async |member: EnsembleMember| (probe::check_runs(&member).await, member);
    let hidden = join_all(without_address.into_iter().map(hidden)).await;
    let first = join_all(servers.iter().map(|server| prober.sample(&server.address))).await;
    sleep(PAUSE).await;
    let looks = servers.into_iter().zip(first);
    let looks = looks.map(|(server, first)| look_again(shell, &prober, server, first));
    let seen = join_all(looks).await;

    let mut findings = Findings::default();
    outage(unknown, &hidden, &seen, &mut findings);
    unasked(&hidden, shell.settings.tls.is_some(), &mut findings);
    let voters = told_by_leader(&seen, "quorum_size").or(voters);
    reserve(voters, &hidden, &seen, &mut findings);
    data(voters, &seen, &mut findings);
    for check in [
        availability,
        roles,
        lag,
        clocks,
        versions,
        settings,
        certificates,
        load,
        disks,
        failures,
        blind,
    ] {
        check(&seen, &mut findings);
    }
    findings.0.sort_by_key(|finding| finding.severity);
    report(&seen, &findings)
}

/// Looks at a server for the second time, and at what does not change quickly.
async fn look_again(
    shell: &Shell,
    prober: &Prober,
    server: Server,
    first: Result<Sample, Absent>,
) -> Seen {
    let (first, last, rest) = match first {
        // It would take as long again.
        Err(silent) if silent.is_silent() => (None, Err(silent), Rest::default()),
        first => {
            let last = prober.sample(&server.address).await;
            let rest = examine(shell, prober, &server.address).await;
            (first.ok(), last, rest)
        }
    };
    let (settings, clock, certificate) = rest;
    Seen {
        server,
        first,
        last,
        settings,
        clock,
        certificate,
    }
}

type Rest = (Option<BTreeMap<String, String>>, Option<i64>, Option<i64>);

/// Looks at what does not change quickly.
async fn examine(shell: &Shell, prober: &Prober, address: &str) -> Rest {
    let settings = async {
        let conf = prober.ask(address, "conf").await.ok()?;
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
    futures::join!(settings, clock(shell, prober, address), certificate)
}

/// Returns how many milliseconds the clock of a server is ahead of this host's. The server tells when
/// a connection was made, and this host knows it, too.
async fn clock(shell: &Shell, prober: &Prober, address: &str) -> Option<i64> {
    const PATIENCE: Duration = Duration::from_secs(5);
    let Ok(Answered::Text(_)) = prober.ask(address, "cons").await else {
        return None;
    };
    let before = Timestamp::now().as_millisecond();
    let builder = shell.builder().connect_timeout(PATIENCE);
    let client = builder.connect(address).await.ok()?;
    let after = Timestamp::now().as_millisecond();
    let session = client.session()?.id().to_string();
    let connections = prober.ask(address, "cons").await;
    let _ = timeout(PATIENCE, client.close()).await;
    let connections = connections.ok()?;
    let mut connections = probe::connections(connections.text()?);
    let mine = connections.find(|one| one.get::<String>("sid").as_ref() == Some(&session))?;
    let established: i64 = mine.get("est")?;
    Some(if established > after {
        established - after
    } else {
        (established - before).min(0)
    })
}

/// A member that nobody knows how to ask, and whether it runs.
type Hidden = (io::Result<()>, EnsembleMember);

/// Whether anybody serves, as far as the members are known; `unknown` says why they are not.
fn outage(unknown: Option<Failure>, hidden: &[Hidden], seen: &[Seen], findings: &mut Findings) {
    // Whoever finds a certificate wrong is there, and may well serve others.
    let is_down = |one: &Seen| matches!(&one.last, Err(absent) if absent.tls_error().is_none());
    let all_down = seen.iter().all(is_down) && hidden.iter().all(|(runs, _)| runs.is_err());
    match unknown {
        None if all_down => findings.add(
            Severity::Error,
            "no server serves: there is no quorum",
            "No client can read or write. More than half of the voters have to run and to reach each other.",
        ),
        Some(_) if all_down => {
            let asked: Vec<&Seen> = seen.iter().collect();
            findings.add(
                Severity::Error,
                format!("none of the servers that were asked serves: {}", names(&asked)),
                "Others may: name them all, as in --server zk1:2181,zk2:2181,zk3:2181. If these are all, no client can \
                 read or write: more than half of the voters have to run and to reach each other.",
            );
        }
        Some(failure) if seen.iter().any(|one| one.last.is_ok()) => findings.add(
            Severity::Warning,
            format!("other members of the ensemble are not known: {failure}"),
            "Log in as the servers demand it: --sasl-user USER, or --tls-ca, --tls-cert and --tls-key.",
        ),
        _ => {}
    }
}

/// Which members nobody knows how to ask, with TLS or without.
fn unasked(members: &[Hidden], with_tls: bool, findings: &mut Findings) {
    let mut running = Vec::new();
    for (runs, EnsembleMember { id, address, .. }) in members {
        let Err(error) = runs else {
            running.push(id.to_string());
            continue;
        };
        // Anything else may be the work of a firewall between the servers and this host.
        let severity = if error.kind() == io::ErrorKind::ConnectionRefused {
            Severity::Error
        } else {
            Severity::Warning
        };
        findings.add(
            severity,
            format!("server {id} does not answer the others at {address}: {error}"),
            DOWN,
        );
    }
    let (port, advice) = if with_tls {
        (
            "TLS port",
            "Name the TLS ports of all servers, as in --server zk1:2281,zk2:2281,zk3:2281. The port in a line \
             server.N=… is the one without TLS.",
        )
    } else {
        (
            "client port",
            "Name all servers, as in --server zk1:2181,zk2:2181,zk3:2181. The lines server.N=… may have the port at \
             the end, as in server.1=zk1:2888:3888;2181.",
        )
    };
    if !running.is_empty() {
        let running = running.join(", ");
        let what =
            format!("not every member was asked: the configuration lacks the {port} of {running}");
        findings.add(Severity::Warning, what, advice);
    }
}

/// What to do about a server that is down.
const DOWN: &str = "Clients cannot use it, and the ensemble bears one failure less. Start it, or look at its log \
                    and the network.";

/// Returns how many servers these are. One may have several addresses.
fn distinct<'a>(seen: impl Iterator<Item = &'a Seen>) -> usize {
    let id = |one: &'a Seen| one.settings.as_ref()?.get("serverId");
    let ids = seen.map(|one| id(one).map_or(one.name(), String::as_str));
    ids.collect::<HashSet<_>>().len()
}

/// Returns a number that only the leader tells.
fn told_by_leader(seen: &[Seen], name: &str) -> Option<usize> {
    let leader = seen.iter().find(|one| one.is("leader"))?;
    leader.sample()?.text(name)?.parse().ok()
}

/// Whether the leader has all voters, and whether another one may fail.
fn reserve(voters: Option<usize>, hidden: &[Hidden], seen: &[Seen], findings: &mut Findings) {
    let silent = seen.iter().filter(|one| one.last.is_err());
    let silent = silent.map(|one| one.server.is_observer);
    let down = hidden.iter().filter(|(runs, _)| runs.is_err());
    let down = down.map(|(_, member)| member.is_observer);
    let absent = silent
        .chain(down)
        .filter(|is_observer| !is_observer)
        .count();
    let Some(voters) = voters else {
        return;
    };
    let serving = seen.iter();
    let serving = distinct(serving.filter(|one| one.is("leader") || one.is("follower")));
    let running = hidden.iter().filter(|(runs, _)| runs.is_ok());
    let running = running.filter(|(_, member)| !member.is_observer).count();
    // Where nobody answers, there need not be a voter. Those that serve may be among those that run.
    let absent = absent.min(voters.saturating_sub(serving.max(running)));
    let followers = told_by_leader(seen, "synced_followers");
    let in_step = followers.map_or(voters, |followers| followers.saturating_add(1));
    let missing = voters.saturating_sub(in_step);
    if missing > absent {
        findings.add(
            Severity::Error,
            format!("only {in_step} of {voters} voters are in step, as the leader says"),
            "The others are down, cut off, or still copy the data. Look into their logs.",
        );
    }
    let left = voters.saturating_sub(missing.max(absent));
    if left < voters && left == voters / 2 + 1 {
        findings.add(
            Severity::Warning,
            format!("{left} of {voters} voters are left: if one more fails, nobody can write"),
            "Bring the missing ones back before you stop any other.",
        );
    }
}

/// Which servers do not answer, or do not serve.
fn availability(seen: &[Seen], findings: &mut Findings) {
    for one in seen {
        let name = one.name();
        match &one.last {
            Ok(sample) if sample.text("server_state") == Some("read-only") => findings.add(
                Severity::Error,
                format!("{name} only reads: it has no leader"),
                "It is cut off from a quorum of the ensemble. Look at the network between the servers.",
            ),
            Ok(_) => {}
            Err(Absent::NotServing(reason)) if reason.is_empty() => findings.add(
                Severity::Error,
                format!("{name} has no leader"),
                "It runs, but serves no client. If that lasts, it reaches no quorum: look into its log, and \
                 at the network between the servers.",
            ),
            Err(Absent::NotServing(reason)) => findings.add(
                Severity::Error,
                format!("{name} has no leader: {reason}"),
                "It runs, but serves no client. Its log and `quorate-server check` on its machine tell more.",
            ),
            Err(absent @ Absent::Unreachable(error)) => {
                let advice = match absent.tls_error() {
                    Some(rustls::Error::InvalidCertificate(_)) => {
                        "Clients that check certificates refuse it, too. Give it a certificate that is valid \
                         for its name and signed by an authority in the file of --tls-ca."
                    }
                    Some(rustls::Error::AlertReceived(_)) => {
                        "It runs, and refuses this program. See that the certificate of --tls-cert is valid, and \
                         signed by an authority that the server trusts."
                    }
                    _ if absent.is_silent() => {
                        "It stands still, a firewall is in between, or this is not its port for clients (clientPort). \
                         Look at its log and the network."
                    }
                    _ => DOWN,
                };
                findings.add(Severity::Error, format!("{name} cannot be asked: {error}"), advice);
            }
        }
    }
}

/// Whether one server leads, and all the others follow.
fn roles(seen: &[Seen], findings: &mut Findings) {
    let leaders: Vec<&Seen> = seen.iter().filter(|one| one.is("leader")).collect();
    if let [_, _, ..] = leaders[..] {
        findings.add(
            Severity::Warning,
            format!("{} say that they lead", names(&leaders)),
            "For a moment that is normal after an election. If it lasts, they belong to different ensembles.",
        );
    }
    if seen.len() > 1 {
        for one in seen.iter().filter(|one| one.is("standalone")) {
            findings.add(
                Severity::Error,
                format!("{} stands alone, and is no member of an ensemble", one.name()),
                "Its data has nothing to do with that of the others. It needs the lines server.N=… in its \
                 configuration; remove it from the list of servers until then.",
            );
        }
    }
}

/// Whether followers keep up with the leader.
fn lag(seen: &[Seen], findings: &mut Findings) {
    let leader = seen.iter().find(|one| one.is("leader"));
    let Some(then) = leader.and_then(|leader| leader.first.as_ref()?.zxid()) else {
        return;
    };
    for one in seen {
        let now = one.sample().and_then(Sample::zxid);
        if let Some(behind) = now.and_then(|now| probe::behind(now, then))
            && behind > 0
        {
            findings.add(
                Severity::Warning,
                format!("{} is {behind} transactions behind the leader", one.name()),
                "Its clients read old data. Its disk, its processor or its network is too slow.",
            );
        }
    }
}

/// Whether the clocks agree.
fn clocks(seen: &[Seen], findings: &mut Findings) {
    /// More than the way to a server takes.
    const TOLERANCE: i64 = 1000;
    let clocks = seen.iter().filter_map(|one| Some((one.clock?, one.name())));
    let (Some(slow), Some(fast)) = (clocks.clone().min(), clocks.max()) else {
        return;
    };
    let advice = "Times of znodes, logs and metrics mislead, and certificates may seem invalid. Synchronise the \
                  clocks by NTP.";
    if fast.0 - slow.0 > TOLERANCE {
        let ((slow, behind), (fast, ahead)) = (slow, fast);
        let what = format!(
            "the clock of {ahead} is {} ms ahead of that of {behind}",
            fast - slow
        );
        findings.add(Severity::Warning, what, advice);
    } else if slow.0.abs() > TOLERANCE {
        let what = format!(
            "the clocks of the servers differ from that of this host by {} ms",
            slow.0
        );
        findings.add(Severity::Warning, what, advice);
    }
}

/// Whether all servers have the same version.
fn versions(seen: &[Seen], findings: &mut Findings) {
    let version = |one: &Seen| {
        one.sample()?
            .text("version")?
            .split(',')
            .next()
            .map(str::to_owned)
    };
    if let Some(differ) = difference(seen, version) {
        findings.add(
            Severity::Warning,
            format!("the versions differ: {differ}"),
            "That is meant for the time of an upgrade only. Finish it.",
        );
    }
}

/// Whether settings that belong to the ensemble are the same everywhere.
fn settings(seen: &[Seen], findings: &mut Findings) {
    const SHARED: [&str; 6] = [
        "tickTime",
        "initLimit",
        "syncLimit",
        "minSessionTimeout",
        "maxSessionTimeout",
        "version",
    ];
    for key in SHARED {
        let Some(differ) = difference(seen, |one| one.settings.as_ref()?.get(key).cloned()) else {
            continue;
        };
        if key == "version" {
            findings.add(
                Severity::Warning,
                format!("the servers have different versions of the membership: {differ}"),
                "Shortly after a reconfiguration that is normal. If it lasts, some do not hear of the leader.",
            );
        } else {
            findings.add(
                Severity::Warning,
                format!("{key} differs: {differ}"),
                "Timeouts then depend on the server that leads. Set the same value everywhere, and restart one \
                 server after the other.",
            );
        }
    }
}

/// Returns which servers have which value, as in `1 on a, b and 2 on c`; `None` if all have the same.
fn difference(seen: &[Seen], value: impl Fn(&Seen) -> Option<String>) -> Option<String> {
    let mut by_value: BTreeMap<String, Vec<&Seen>> = BTreeMap::new();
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

fn names(servers: &[&Seen]) -> String {
    let names: Vec<&str> = servers.iter().map(|one| one.name()).collect();
    names.join(", ")
}

/// Whether certificates end soon, those that servers show to each other included.
fn certificates(seen: &[Seen], findings: &mut Findings) {
    const DAY: f64 = 24.0 * 3600.0;
    const SOON: f64 = 30.0 * DAY;
    let now = Timestamp::now().as_second();
    for one in seen {
        let shown = one.certificate.map(|end| (end - now) as f64);
        let told = one
            .sample()
            .and_then(|sample| sample.number("certificate_seconds_left"));
        let left = shown.into_iter().chain(told).fold(f64::INFINITY, f64::min);
        let (name, days) = (one.name(), (left.abs() / DAY).floor());
        let (severity, what) = if left < 0.0 {
            (
                Severity::Error,
                format!("a certificate of {name} expired {days} days ago"),
            )
        } else if left < SOON {
            (
                Severity::Warning,
                format!("a certificate of {name} expires in {days} days"),
            )
        } else {
            continue;
        };
        findings.add(
            severity,
            what,
            "Then clients or the other servers refuse it. Replace the file of ssl.keyStore.location or \
             ssl.quorum.keyStore.location; the server takes the new one without a restart.",
        );
    }
}

/// Whether there is more to do than a server bears.
fn load(seen: &[Seen], findings: &mut Findings) {
    /// The part of a limit from which on it is mentioned.
    const NEAR: f64 = 0.8;
    /// Half of the default of `globalOutstandingLimit`, where servers stop to read.
    const OUTSTANDING: f64 = 500.0;
    const WATCHES: f64 = 1e6;
    for one in seen {
        let (Some(sample), name) = (one.sample(), one.name()) else {
            continue;
        };
        let number = |name| sample.number(name).unwrap_or(0.0);
        let (open, max) = (
            number("open_file_descriptor_count"),
            number("max_file_descriptor_count"),
        );
        if max > 0.0 && open > max * NEAR {
            findings.add(
                Severity::Warning,
                format!("{name} has {open} of {max} files and sockets open"),
                "When there are no more, it refuses clients, and may fail to write. Raise the limit (ulimit -n).",
            );
        }
        if let Some((host, count, limit)) = crowded_host(one, NEAR) {
            findings.add(
                Severity::Warning,
                format!("{host} has {count} connections to {name}, which allows {limit}"),
                "Further ones are refused. Share sessions in the clients, or raise maxClientCnxns.",
            );
        }
        let outstanding = number("outstanding_requests");
        if outstanding > OUTSTANDING {
            findings.add(
                Severity::Warning,
                format!("{outstanding} requests wait for an answer of {name}"),
                "Clients see long latencies. `top` shows who asks so much; look at its disk, too.",
            );
        }
        let watches = number("watch_count");
        if watches > WATCHES {
            findings.add(
                Severity::Warning,
                format!("{name} keeps {watches} watches"),
                "They take memory, and a change may concern many. Persistent recursive watches replace many.",
            );
        }
    }
}

/// Returns the host with the most connections if that is near the limit, their number and the limit.
fn crowded_host(one: &Seen, near: f64) -> Option<(&str, u32, u32)> {
    let limit: u32 = one.settings.as_ref()?.get("maxClientCnxns")?.parse().ok()?;
    let mut hosts: HashMap<&str, u32> = HashMap::new();
    for connection in one.sample()?.connections.iter().flatten() {
        *hosts.entry(connection.host()).or_default() += 1;
    }
    let (host, count) = hosts.into_iter().max_by_key(|(_, count)| *count)?;
    let is_near = limit > 0 && f64::from(count) > f64::from(limit) * near;
    is_near.then_some((host, count, limit))
}

/// Whether the logs are written quickly, and have room to grow.
fn disks(seen: &[Seen], findings: &mut Findings) {
    /// Milliseconds. A disk that is made for this takes one or two.
    const SLOW: f64 = 50.0;
    const MIB: f64 = (1 << 20) as f64;
    /// What two log files grow by at once, unless `preAllocSize` says otherwise.
    const LITTLE: f64 = 128.0 * MIB;
    for one in seen {
        let (Some(sample), Some(first)) = (one.sample(), &one.first) else {
            continue;
        };
        let free = sample.number("disk_free_bytes").unwrap_or(f64::INFINITY);
        if free < LITTLE {
            findings.add(
                Severity::Warning,
                format!("the disk of {} has {:.0} MiB left", one.name(), free / MIB),
                "Once it is full, the server stops. Make room, or remove old files by `quorate-server purge` there.",
            );
        }
        let recent = sample.growth("sum_fsynctime", first);
        let syncs = sample
            .growth("cnt_fsynctime", first)
            .filter(|syncs| *syncs > 0.0);
        let recent = recent.zip(syncs).map(|(sum, syncs)| sum / syncs);
        let average = recent
            .or_else(|| sample.number("avg_fsynctime"))
            .unwrap_or(0.0);
        if average > SLOW {
            findings.add(
                Severity::Warning,
                format!("the disk of {} takes {average:.0} ms for a sync", one.name()),
                "Each write waits for that. Give the log (dataLogDir) a disk of its own, without other load.",
            );
        }
    }
}

/// Whether all servers have the same data. If not, the leader may be the one that is wrong.
fn data(voters: Option<usize>, seen: &[Seen], findings: &mut Findings) {
    let mut add = |what: String, then: &str| {
        let advice = format!(
            "Clients may read something wrong. First take a backup of each server by `quorate-server backup`, and \
             compare them by `quorate-server snapshot diff`. {then}"
        );
        findings.add(Severity::Error, what, advice);
    };
    let at = common_transaction(seen);
    let digest = |one: &Seen| one.digests().remove(&at?);
    let is_of_most = |data: &String| {
        let voting = seen.iter().filter(|one| !one.is("observer"));
        let agreeing = distinct(voting.filter(|one| digest(one).as_ref() == Some(data)));
        voters.is_some_and(|voters| agreeing > voters / 2)
    };
    let most = seen.iter().filter_map(digest).find(is_of_most);
    if most.is_none()
        && let Some(differ) = difference(seen, digest)
    {
        add(
            format!(
                "the servers have different data, and no majority with the same was found: {differ}"
            ),
            "Then give all servers the right one by `quorate-server cluster restore`.",
        );
    }
    for one in seen {
        let (name, data) = (one.name(), digest(one));
        let mismatches = one
            .sample()
            .and_then(|sample| sample.number("digest_mismatches_count"));
        if most.is_some() && data.is_some() && data != most {
            add(
                format!("the data of {name} differs from that of most servers"),
                "Then stop this one, move `version-2` in its dataDir and dataLogDir away (keep myid), and start it \
                 with `--set db.autocreate=false`: it gets everything from the others.",
            );
        } else if data.is_none() && mismatches > Some(0.0) {
            add(
                format!("the data of {name} differs from that of the leader"),
                "That shows which of the two is right.",
            );
        }
    }
}

/// Returns the newest transaction after which most servers have told the digest of their data.
fn common_transaction(seen: &[Seen]) -> Option<i64> {
    let mut told: BTreeMap<i64, usize> = BTreeMap::new();
    for zxid in seen.iter().flat_map(|one| one.digests().into_keys()) {
        *told.entry(zxid).or_default() += 1;
    }
    let common = told.into_iter().filter(|(_, servers)| *servers > 1);
    let newest = common.max_by_key(|(zxid, servers)| (*servers, *zxid));
    newest.map(|(zxid, _)| zxid)
}

/// Whether a server has failed.
fn failures(seen: &[Seen], findings: &mut Findings) {
    for one in seen {
        let errors = one
            .sample()
            .and_then(|sample| sample.number("unrecoverable_error_count"));
        if errors > Some(0.0) {
            findings.add(
                Severity::Error,
                format!("{} has had an error that ends its service", one.name()),
                "Look into its log, and restart it.",
            );
        }
    }
}

/// What the servers do not tell.
fn blind(seen: &[Seen], findings: &mut Findings) {
    let mut unseen = Vec::new();
    let mut ask = |word: &str, subjects: &str, is_told: fn(&Seen, &Sample) -> bool| {
        let silent = |one: &&Seen| one.sample().is_some_and(|sample| !is_told(one, sample));
        let silent: Vec<&Seen> = seen.iter().filter(silent).collect();
        if !silent.is_empty() {
            unseen.push(format!("{subjects} (`{word}` of {})", names(&silent)));
        }
    };
    let of_mntr = "disks, files and sockets, watches, damaged data, certificates between servers";
    ask("mntr", of_mntr, |_, sample| sample.is_complete);
    ask("cons", "clocks, connections of each host", |_, sample| {
        sample.connections.is_some()
    });
    ask("conf", "settings that differ", |one, _| {
        one.settings.is_some()
    });
    if !unseen.is_empty() {
        findings.add(
            Severity::Note,
            format!("not seen: {}", unseen.join("; ")),
            "Servers answer these words if 4lw.commands.whitelist in their configuration has them.",
        );
    }
}

fn report(seen: &[Seen], findings: &Findings) -> Result<Answer, Failure> {
    let mut text = String::new();
    for Finding {
        severity,
        what,
        advice,
    } in &findings.0
    {
        let _ = writeln!(
            text,
            "{:<9}{what}\n         {advice}",
            severity.name().to_uppercase()
        );
    }
    let (errors, warnings) = (findings.of(Severity::Error), findings.of(Severity::Warning));
    let servers: Vec<&Seen> = seen.iter().collect();
    let (worst, next) = (count(errors, "error"), count(warnings, "warning"));
    let _ = writeln!(text, "{worst} and {next} about {}", names(&servers));
    let finding = |finding: &Finding| {
        json!({
            "severity": finding.severity.name(),
            "finding": finding.what,
            "advice": finding.advice,
        })
    };
    let answer = Answer::new(
        text,
        json!({
            "servers": seen.iter().map(Seen::name).collect::<Vec<_>>(),
            "findings": findings.0.iter().map(finding).collect::<Vec<Value>>(),
        }),
    );
    if errors + warnings > 0 {
        return Err(answer.failing("the ensemble needs attention".into()));
    }
    Ok(answer)
}
