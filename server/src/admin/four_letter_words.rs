//! Four-letter words (spec: client protocol, section 14).

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use hashbrown::HashMap;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_proto::{Id, OpCode, SessionId};

use super::connections::{Packets, all_connections, operation};
use super::exposition;
use super::gauges::COUNTED_TWICE;
use super::load;
use super::session_watches;
use super::visibility::{has_required_login, with_note};
use crate::blocking::assert_may_block;
use crate::config::{Embedding, PeerType};
use crate::escape::Escaped;
use crate::membership::Roster;
use crate::pipeline::connection_driver::Word;
use crate::pipeline::monitoring::metrics::Number;
use crate::pipeline::{ClientPort, Connection, Mode, Service, millis};
use crate::platform::{self, Memory};

/// The compatible ZooKeeper version followed by Quorate's, in ZooKeeper's format.
pub(crate) const VERSION: &str = concat!(
    "3.9.5-quorate-",
    env!("CARGO_PKG_VERSION"),
    ", built on 2026-11-20 00:00 UTC"
);

/// The response to most words and commands while there is no leader.
pub(crate) const NOT_SERVING: &str = "This ZooKeeper instance is not currently serving requests";

type Handler = fn(&Service, &mut String);

/// The words of Apache ZooKeeper and their handlers.
static WORDS: [(&str, Handler); 18] = [
    ("conf", conf),
    ("cons", cons),
    ("crst", reset_connections),
    ("dirs", dirs),
    ("dump", dump),
    ("envi", envi),
    ("gtmk", trace_mask),
    ("hash", hash),
    ("isro", isro),
    ("mntr", mntr),
    ("ruok", ruok),
    ("srst", reset_server),
    ("srvr", srvr),
    ("stat", stat),
    (SET_TRACE_MASK, trace_mask),
    ("wchc", watches_by_session),
    ("wchp", watches_by_path),
    ("wchs", watch_summary),
];

/// The words that are available even when the server is not serving requests.
const ALWAYS_AVAILABLE: [&str; 6] = ["conf", "envi", "gtmk", "isro", "ruok", SET_TRACE_MASK];

/// The words whose responses have no znode path, identity or session id, apart from the quotas in
/// `mntr`.
const PROBES: [&str; 5] = ["conf", "isro", "mntr", "ruok", "srvr"];

/// The bytes that telnet sends when it closes. They cannot be whitelisted.
const TELNET_CLOSE: ([u8; 4], &str) = ([0xff, 0xf4, 0xff, 0xfd], "telnet close");

/// Returns whether `name` is a known four-letter word.
pub fn is_known(name: &str) -> bool {
    names().any(|word| word == name)
}

fn names() -> impl Iterator<Item = &'static str> {
    let plain = WORDS.iter().map(|(name, _)| *name);
    plain.chain([load::WORD, session_watches::WORD])
}

/// Splits a connection's input into a word and the rest, if it starts with one.
fn split(input: &[u8]) -> Option<(&'static str, &[u8])> {
    let (begin, rest) = input.split_first_chunk::<4>()?;
    let name = if *begin == TELNET_CLOSE.0 {
        TELNET_CLOSE.1
    } else {
        names().find(|name| name.as_bytes() == begin)?
    };
    Some((name, rest))
}

/// Recognizes the four-letter word at the start of a connection's input, if there is one. `ended`
/// means that the input has reached EOF.
pub(crate) fn read(service: &Service, input: &[u8], ended: bool) -> Option<Word> {
    let (name, rest) = split(input)?;
    let lacks_argument = match name {
        SET_TRACE_MASK => rest.len() < size_of::<i64>(),
        session_watches::WORD => !session_watches::is_complete(rest),
        _ => false,
    };
    if lacks_argument && !ended && service.config.answers(name) {
        return Some(Word::Incomplete);
    }
    Some(Word::Complete)
}

/// Executes the word that [`read`] has recognized, and returns its response. `ids` are the
/// identities of the connection. This blocks.
pub(crate) fn execute(service: &Service, input: &[u8], ids: &[Id<'static>]) -> Option<String> {
    assert_may_block();
    let (name, argument) = split(input)?;
    // An operator chooses the whitelist of every other server, but that of a replica is fixed.
    let is_stranger = service.config.embedding == Some(Embedding::Replica)
        && !has_required_login(&service.config, ids);
    if is_stranger && service.config.answers(name) {
        return answer_stranger(name, argument, service);
    }
    answer(name, argument, service, ids)
}

/// Like [`answer`], but reveals no znode path, identity or session id.
fn answer_stranger(name: &str, argument: &[u8], service: &Service) -> Option<String> {
    if !PROBES.contains(&name) {
        // Tools recognize the beginning of this sentence.
        return Some(format!(
            "{name} is not executed because it is not in the whitelist for connections without a \
             client certificate.\n"
        ));
    }
    let text = answer(name, argument, service, &[])?;
    // The name of a quota's metric contains a top-level znode.
    let is_public = |line: &&str| !line.contains("_per_namespace\t");
    Some(text.split_inclusive('\n').filter(is_public).collect())
}

/// The word whose argument is eight bytes.
const SET_TRACE_MASK: &str = "stmk";

/// Executes a word and returns its response. `argument` is the input that follows the word.
pub(crate) fn answer(
    name: &str,
    argument: &[u8],
    service: &Service,
    ids: &[Id<'static>],
) -> Option<String> {
    if !service.config.answers(name) {
        return Some(format!(
            "{name} is not executed because it is not in the whitelist.\n"
        ));
    }
    if name == session_watches::WORD {
        return Some(session_watches::answer(service, ids, argument));
    }
    if name == load::WORD {
        return Some(while_serving(name, service, || {
            format!("{}\n", with_note(load::report(service, ids)))
        }));
    }
    let (_, write) = WORDS.iter().find(|(word, _)| *word == name)?;
    if name == SET_TRACE_MASK {
        let mask = argument.first_chunk::<8>()?;
        TRACE_MASK.store(i64::from_be_bytes(*mask), Relaxed);
    }
    let answer = || {
        let mut text = String::new();
        write(service, &mut text);
        text
    };
    if ALWAYS_AVAILABLE.contains(&name) {
        return Some(answer());
    }
    Some(while_serving(name, service, answer))
}

fn while_serving(name: &str, service: &Service, answer: impl FnOnce() -> String) -> String {
    let text = service.status.while_serving(answer);
    text.unwrap_or_else(|| not_serving(name, service))
}

/// Returns the response of a server that is not serving, with the reasons.
fn not_serving(name: &str, service: &Service) -> String {
    let mut text = format!("{NOT_SERVING}\n");
    // Solr recognizes this response to `mntr` only if it is a single line.
    if name != "mntr" {
        let mut reasons = service.quorum.obstacles();
        // An obstacle is the more precise cause. Only `status` and the shell need this one, so the
        // other words respond to an ordinary outage exactly as in Apache ZooKeeper.
        if reasons.is_empty() && name == "srvr" {
            reasons.extend(service.quorum.missing_quorum());
        }
        text.extend(
            reasons
                .iter()
                .map(|reason| format!("{}\n", Escaped(reason))),
        );
    }
    text
}

/// Like `write!`, for a `String`, where it cannot fail.
macro_rules! emit {
    ($out:expr, $($arg:tt)*) => {
        let _ = write!($out, $($arg)*);
    };
}

fn ruok(_: &Service, out: &mut String) {
    out.push_str("imok");
}

fn isro(service: &Service, out: &mut String) {
    out.push_str(
        match (service.status.is_serving(), service.is_read_only()) {
            (true, _) => "rw",
            (false, true) => "ro",
            (false, false) => "null",
        },
    );
}

/// ZooKeeper's trace mask. It has no effect, and is stored only for tools that set and read it.
pub(crate) static TRACE_MASK: AtomicI64 = AtomicI64::new(0b1_0011_0010);

fn trace_mask(_: &Service, out: &mut String) {
    emit!(out, "{}", TRACE_MASK.load(Relaxed));
}

fn srvr(service: &Service, out: &mut String) {
    head(service, out);
    numbers(service, out);
    // This is the only word that the default whitelist permits.
    if let Some(warning) = service.quorum.lines_warning() {
        emit!(out, "Warning: {warning}\n");
    }
}

fn stat(service: &Service, out: &mut String) {
    head(service, out);
    out.push_str("Clients:\n");
    for connection in all_connections(service) {
        describe(&connection, true, out);
    }
    out.push('\n');
    numbers(service, out);
}

fn head(service: &Service, out: &mut String) {
    emit!(out, "Zookeeper version: {VERSION}\n");
    if service.is_read_only() {
        out.push_str("READ-ONLY mode; serving only read-only clients\n");
    }
}

/// Returns the server's mode as `srvr`, `stat` and `mntr` show it.
pub(crate) fn mode_name(service: &Service) -> String {
    if service.is_read_only() {
        "read-only".to_owned()
    } else {
        service.mode().to_string()
    }
}

/// Returns the number of requests that wait on this server. It includes the handshakes that wait for a
/// commit on any server, so that a client behind a load balancer can tell those from a dead server.
fn outstanding(service: &Service) -> i64 {
    let requests = service.telemetry.stats.outstanding.load(Relaxed);
    let handshakes = i64::try_from(service.quorum.uncommitted_moves()).unwrap_or(i64::MAX);
    requests.max(handshakes)
}

/// Writes the statistics shared by `srvr` and `stat`.
fn numbers(service: &Service, out: &mut String) {
    let (zxid, nodes) = {
        let tree = service.tree();
        (tree.last_zxid(), tree.len())
    };
    let stats = &service.telemetry.stats;
    let latency = &stats.latency;
    emit!(
        out,
        "Latency min/avg/max: {}/{}/{}\n\
         Received: {}\nSent: {}\nConnections: {}\nOutstanding: {}\n\
         Zxid: {zxid:#x}\nMode: {}\nNode count: {}\n",
        latency.min(),
        Number::rounded(latency.average()),
        latency.max(),
        stats.received.load(Relaxed),
        stats.sent.load(Relaxed),
        service.connections.len(),
        outstanding(service),
        mode_name(service),
        nodes + COUNTED_TWICE,
    );
    if service.mode() == Mode::Leading {
        emit!(out, "Proposal sizes last/min/max: {}\n", stats.proposals);
    }
}

fn cons(service: &Service, out: &mut String) {
    for connection in all_connections(service) {
        describe(&connection, false, out);
    }
    out.push('\n');
}

/// Writes one line for a connection. The number in brackets is ZooKeeper's interest ops: 1
/// (reading) with a session, 0 without.
fn describe(connection: &Connection, brief: bool, out: &mut String) {
    let stats = &connection.stats;
    let session = connection.session();
    let Packets {
        queued,
        received,
        sent,
    } = Packets::of(connection);
    let reads = u8::from(session.is_some());
    let address = connection.address();
    emit!(
        out,
        " /{address}[{reads}](queued={queued},recved={received},sent={sent}"
    );
    if let Some(session) = session.filter(|_| !brief) {
        emit!(
            out,
            ",sid={:#x},lop={},est={},to={}",
            session.id(),
            operation(stats.last_op.load(Relaxed)),
            connection.established,
            session.timeout()
        );
        let cxid = stats.last_cxid.load(Relaxed);
        if cxid >= 0 {
            emit!(out, ",lcxid={cxid:#x}");
        }
        let latency = &stats.latency;
        emit!(
            out,
            ",lzxid={:#x},lresp={},llat={},minlat={},avglat={},maxlat={}",
            stats.last_zxid.load(Relaxed),
            stats.last_response.load(Relaxed),
            latency.last(),
            latency.min(),
            latency.average() as u64,
            latency.max()
        );
    }
    out.push_str(")\n");
}

pub(crate) fn reset_connections(service: &Service, out: &mut String) {
    for connection in service.connections.all() {
        let stats = &connection.stats;
        stats.received.store(0, Relaxed);
        stats.sent.store(0, Relaxed);
        stats.events.store(0, Relaxed);
        stats.bytes_received.store(0, Relaxed);
        stats.bytes_sent.store(0, Relaxed);
        stats.last_op.store(OpCode::Error.number(), Relaxed);
        stats.last_cxid.store(-1, Relaxed);
        stats.last_zxid.store(-1, Relaxed);
        stats.last_response.store(0, Relaxed);
        stats.latency.reset();
    }
    out.push_str("Connection stats reset.\n");
}

fn reset_server(service: &Service, out: &mut String) {
    service.telemetry.stats.reset();
    out.push_str("Server stats reset.\n");
}

fn conf(service: &Service, out: &mut String) {
    let config = &service.config;
    let timeouts = config.session_timeouts();
    let data = config.snapshot_dir();
    let log = config.log_dir();
    let usage = service.replay.disk_usage();
    let port = |open: Option<SocketAddr>| open.map_or(-1, |open| i32::from(open.port()));
    emit!(
        out,
        "clientPort={}\nsecureClientPort={}\n\
         dataDir={}\ndataDirSize={}\ndataLogDir={}\ndataLogSize={}\n\
         tickTime={}\nmaxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\n\
         clientPortListenBacklog={}\nserverId={}\n",
        port(service.ports.plain_address()),
        port(service.ports.address(ClientPort::Secure)),
        data.display(),
        usage.data_size,
        log.display(),
        usage.log_size,
        config.tick_time.as_millis(),
        config.max_client_cnxns.unwrap_or(0),
        timeouts.start().as_millis(),
        timeouts.end().as_millis(),
        config.client_port_listen_backlog.map_or(-1, i64::from),
        config.server_id(),
    );
    if let Some(roster) = service.roster() {
        conf_of_member(service, roster, out);
    }
}

/// Writes the part of `conf` about the ensemble.
fn conf_of_member(service: &Service, roster: &Roster, out: &mut String) {
    let config = &service.config;
    let membership = roster.committed();
    let member = membership.members.servers.get(&roster.me());
    let address = member.and_then(|member| member.addresses.first());
    let observes = member.is_some_and(|member| member.role == PeerType::Observer);
    emit!(
        out,
        "initLimit={}\nsyncLimit={}\nelectionAlg=3\nelectionPort={}\nquorumPort={}\n\
         peerType={}\nensembleId={}\nmembership: \n{membership}",
        config.init_limit,
        config.sync_limit,
        address.map_or(-1, |address| i32::from(address.election_port)),
        address.map_or(-1, |address| i32::from(address.quorum_port)),
        u8::from(observes),
        service.quorum.ensemble_id(),
    );
}

fn dirs(service: &Service, out: &mut String) {
    let usage = service.replay.disk_usage();
    let data = usage.data_size;
    let log = usage.log_size;
    emit!(out, "datadir_size: {data}\nlogdir_size: {log}\n");
}

fn dump(service: &Service, out: &mut String) {
    let sessions = service.sessions.table.global().by_bucket();
    out.push_str("SessionTracker dump:\n");
    if matches!(service.mode(), Mode::Following | Mode::Observing) {
        // Only the leader tracks expiry times.
        let mut sessions: Vec<_> = service.tree().sessions().collect();
        sessions.sort_unstable();
        emit!(out, "Global Sessions({}):\n", sessions.len());
        for (session, timeout) in sessions {
            emit!(out, "{session:#x}\t{timeout}ms\n");
        }
    } else {
        out.push_str("Session ");
        let shown = |id: &SessionId| format!("{id:#x}");
        let buckets = sessions
            .iter()
            .map(|(end, ids)| (*end, ids.iter().map(shown).collect()));
        expiries(service, buckets.collect(), out);
    }
    dump_ephemerals(service, out);
    out.push_str("Connections dump:\nConnections ");
    expiries(service, connection_expiries(service, &sessions), out);
}

/// Writes the contents of each expiry bucket. Keys are milliseconds on the server's monotonic
/// clock.
fn expiries(service: &Service, buckets: BTreeMap<u64, Vec<String>>, out: &mut String) {
    let now = service.now();
    let time = service.clock.time_of_day();
    let total: usize = buckets.values().map(Vec::len).sum();
    emit!(out, "Sets ({})/({total}):\n", buckets.len());
    for (end, mut members) in buckets {
        members.sort();
        let ahead = i64::try_from(end)
            .unwrap_or(i64::MAX)
            .saturating_sub_unsigned(now);
        let date = Timestamp::from_millisecond(time.saturating_add(ahead))
            .unwrap_or_default()
            .to_zoned_datetime(TimeZone::system())
            .strftime("%a %b %d %H:%M:%S %Z %Y");
        emit!(out, "{} expire at {date}:\n", members.len());
        for member in members {
            emit!(out, "\t{member}\n");
        }
    }
}

fn dump_ephemerals(service: &Service, out: &mut String) {
    let owned = ephemerals(service);
    emit!(
        out,
        "ephemeral nodes dump:\nSessions with Ephemerals ({}):\n",
        owned.len()
    );
    for (owner, paths) in owned {
        emit!(out, "{owner:#x}:\n");
        for path in paths {
            emit!(out, "\t{}\n", Escaped(path));
        }
    }
}

/// Returns the paths of ephemeral znodes, grouped by session.
pub(crate) fn ephemerals(service: &Service) -> BTreeMap<SessionId, Vec<String>> {
    let owners: Vec<SessionId> = service.tree().ephemeral_owners().collect();
    let paths_of = |owner| {
        // Lock the tree once per session, so that transactions can be applied in between.
        let tree = service.tree();
        let paths = tree.ephemerals(owner).map(|node| node.path().to_owned());
        let mut paths: Vec<_> = paths.collect();
        drop(tree);
        paths.sort_unstable();
        (owner, paths)
    };
    owners.into_iter().map(paths_of).collect()
}

/// Returns the connections grouped by the time at which they would be closed if they stayed idle.
fn connection_expiries(
    service: &Service,
    sessions: &BTreeMap<u64, Vec<SessionId>>,
) -> BTreeMap<u64, Vec<String>> {
    let ends: HashMap<SessionId, u64> = sessions
        .iter()
        .flat_map(|(end, ids)| ids.iter().map(|id| (*id, *end)))
        .collect();
    let timeout = millis(service.config.sessionless_cnxn_timeout).max(1);
    grouped(service.connections.all().into_iter().map(|connection| {
        let id = connection.session_id().unwrap_or_default();
        let end = ends.get(&id).copied().unwrap_or_else(|| {
            let time = service.clock.time_of_day();
            let age = time.saturating_sub(connection.established);
            let begun = service.now().saturating_sub(age.max(0).cast_unsigned());
            begun.saturating_add(timeout)
        });
        let bucket = (end / timeout).saturating_add(1).saturating_mul(timeout);
        let shown = format!("ip: /{} sessionId: {id:#x}", connection.address());
        (bucket, shown)
    }))
}

fn watch_summary(service: &Service, out: &mut String) {
    let counts = service.watches.lock().counts();
    emit!(
        out,
        "{} connections watching {} paths\nTotal watches:{}\n",
        counts.watchers,
        counts.paths,
        counts.total
    );
}

fn watches_by_session(service: &Service, out: &mut String) {
    let watches = watches(service).into_iter();
    tabulate(watches.map(|(path, id)| (format!("{id:#x}"), path)), out);
}

fn watches_by_path(service: &Service, out: &mut String) {
    let watches = watches(service).into_iter();
    tabulate(watches.map(|(path, id)| (path, format!("{id:#x}"))), out);
}

/// Returns the path of each data watch, with the session of its watcher.
pub(crate) fn watches(service: &Service) -> Vec<(String, SessionId)> {
    let connections = service.connections.all().into_iter();
    let sessions = connections.filter_map(|one| Some((one.id(), one.session_id()?)));
    let sessions: HashMap<u64, SessionId> = sessions.collect();
    let with_session = |(path, watcher): (&str, u64)| {
        let session = sessions.get(&watcher).copied().unwrap_or_default();
        (path.to_owned(), session)
    };
    let watches = service.watches.lock();
    watches.data_watches().map(with_session).collect()
}

/// Groups values by key, preserving their order.
pub(super) fn grouped<K: Ord, V>(pairs: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, Vec<V>> {
    let mut groups: BTreeMap<K, Vec<V>> = BTreeMap::new();
    for (key, value) in pairs {
        groups.entry(key).or_default().push(value);
    }
    groups
}

/// Writes each key, and its values below it. The path of a watch may contain any character.
fn tabulate(pairs: impl Iterator<Item = (String, String)>, out: &mut String) {
    for (head, mut rows) in grouped(pairs) {
        rows.sort();
        emit!(out, "{}\n", Escaped(head));
        for row in rows {
            emit!(out, "\t{}\n", Escaped(row));
        }
    }
    out.push('\n');
}

/// Writes the tree digests recorded at recent checkpoint zxids, which are the same on all servers.
fn hash(service: &Service, out: &mut String) {
    for (zxid, digest) in &*service.database.digests() {
        emit!(out, "{zxid:x}: {}\n", digest.digest);
    }
}

/// Returns the current digest and the last one that `hash` lists. Under write load, two servers are
/// rarely queried at the same zxid, so only the latter can be compared.
fn last_digests(service: &Service) -> Vec<(&'static str, String)> {
    let tree = service.tree();
    let noted = service.database.digests().back().copied();
    let mut digests = vec![
        ("digest_zxid", tree.last_zxid().0.to_string()),
        ("digest", tree.digest().digest.cast_signed().to_string()),
    ];
    if let Some((zxid, noted)) = noted {
        digests.extend([
            ("earlier_digest_zxid", zxid.0.to_string()),
            ("earlier_digest", noted.digest.cast_signed().to_string()),
        ]);
    }
    digests
}

/// Returns the `mntr` entries that are not metrics. Monitoring tools parse all of them as numbers,
/// except for the version and the two states.
pub(crate) fn states(service: &Service) -> Vec<(&'static str, String)> {
    let mut states = vec![
        ("version", VERSION.to_owned()),
        ("server_state", mode_name(service)),
    ];
    states.extend(last_digests(service));
    if service.roster().is_some() {
        let doing = match service.mode() {
            Mode::Leading => "leading - broadcast",
            Mode::Following => "following - broadcast",
            Mode::Observing => "observing - broadcast",
            Mode::Standalone | Mode::Paused(_) => "looking",
        };
        states.push(("peer_state", doing.to_owned()));
    }
    states
}

fn mntr(service: &Service, out: &mut String) {
    for (name, text) in states(service) {
        emit!(out, "zk_{name}\t{text}\n");
    }
    for (name, number) in exposition::flat(service) {
        emit!(out, "zk_{name}\t{number}\n");
    }
}

fn envi(_: &Service, out: &mut String) {
    out.push_str("Environment:\n");
    for (key, value) in environment() {
        emit!(out, "{key}={value}\n");
    }
}

/// Returns the process environment as `envi` reports it.
pub(crate) fn environment() -> Vec<(&'static str, String)> {
    const UNKNOWN: &str = "<NA>";
    let host = platform::host();
    let known = |text: Option<String>| text.unwrap_or_else(|| UNKNOWN.to_owned());
    let [user, home] = platform::account().unwrap_or_else(|| [UNKNOWN; 2].map(str::to_owned));
    let machine = match &*host.architecture {
        // Java's name for this architecture.
        "x86_64" => "amd64".to_owned(),
        machine => machine.to_owned(),
    };
    let directory = std::env::current_dir()
        .map_or_else(|_| UNKNOWN.to_owned(), |path| path.display().to_string());
    let memory = Memory::now();
    // Scripts may expect these keys, although there is no JVM.
    let java = [
        "java.version",
        "java.vendor",
        "java.home",
        "java.class.path",
        "java.library.path",
        "java.io.tmpdir",
        "java.compiler",
    ];
    let mut all = vec![
        ("zookeeper.version", VERSION.to_owned()),
        ("host.name", known(host.name)),
    ];
    all.extend(java.map(|name| (name, UNKNOWN.to_owned())));
    all.extend([
        ("os.name", host.system),
        ("os.arch", machine),
        ("os.version", known(host.release)),
        ("user.name", user),
        ("user.home", home),
        ("user.dir", directory),
        ("os.memory.free", format!("{}MB", memory.free >> 20)),
        ("os.memory.max", format!("{}MB", memory.total >> 20)),
        ("os.memory.total", format!("{}MB", memory.resident >> 20)),
        // The names of the same three in ZooKeeper 3.10.
        ("jvm.memory.free", format!("{}MB", memory.free >> 20)),
        ("jvm.memory.max", format!("{}MB", memory.total >> 20)),
        ("jvm.memory.total", format!("{}MB", memory.resident >> 20)),
    ]);
    all
}

#[cfg(all(test, feature = "http"))]
mod tests {
    use std::collections::BTreeSet;

    use quorate_testkit::manual;

    use super::*;
    use crate::admin::commands::COMMANDS;

    #[test]
    fn manual_lists_every_word_and_command() {
        let documented =
            |heading| -> BTreeSet<_> { manual::compatibility(heading).into_keys().collect() };
        let words = names().map(str::to_owned);
        assert_eq!(documented("Four-letter words"), words.collect());
        let commands = COMMANDS.iter().flat_map(|(names, _)| *names);
        let commands = commands.map(|name| (*name).to_owned());
        assert_eq!(documented("HTTP commands"), commands.collect());
    }
}
