//! AdminServer commands (spec: operations, section 3.3): the JSON equivalents of the [four-letter
//! words](super::four_letter_words).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::UNIX_EPOCH;

use quorate_proto::{Id, SessionId, Zxid};

use super::connections::{Packets, all_connections, operation};
use super::exposition;
use super::four_letter_words::{self, TRACE_MASK};
use super::json::{Json, object};
use super::visibility::abridged;
use crate::blocking::assert_may_block;
use crate::config::{Scope, Setting};
use crate::membership::{HostPort, Member, Members, PeerAddress, PeerType};
use crate::pipeline::monitoring::metrics::Number;
use crate::pipeline::{Connection, Flag, Mode, Service, millis};

/// The input of a command.
#[derive(Default)]
pub(crate) struct Request<'a> {
    /// The URL's query string.
    pub(crate) query: Option<&'a str>,
    /// The caller's identities, which decide how much of each path it sees.
    pub(crate) ids: &'a [Id<'static>],
}

type Handler = fn(&Service, &Request<'_>) -> Result<Json, String>;

/// Each command's names, primary name first, and its handler. `snapshot`, `restore`,
/// `shed_connections` and `close_session` are handled by the HTTP server, because they are slow and
/// require authorization.
pub(crate) static COMMANDS: [(&[&str], Handler); 31] = [
    (&["configuration", "conf", "config"], configuration),
    (&["close_session"], requires_auth),
    (&["connection_stat_reset", "crst"], reset_connections),
    (&["connections", "cons"], connections),
    (&["dirs"], dirs),
    (&["dump"], dump),
    (&["environment", "env", "envi"], environment),
    (&["get_trace_mask", "gtmk"], trace_mask),
    (&["hash"], hash),
    (&["initial_configuration", "icfg"], initial_configuration),
    (&["is_read_only", "isro"], is_read_only),
    (&["last_snapshot", "lsnp"], last_snapshot),
    (&["leader", "lead"], leader),
    (&["load"], load),
    (&["monitor", "mntr"], monitor),
    (&["observer_connection_stat_reset", "orst"], no_op),
    (&["observers", "obsr"], observers),
    (&["restore", "rest"], requires_auth),
    (&["ruok"], no_op),
    (&["server_stats", "srvr"], server_stats),
    (&["set_trace_mask", "stmk"], set_trace_mask),
    (&["shed_connections", "shed"], requires_auth),
    (&["snapshot", "snap"], requires_auth),
    (&["stat_reset", "srst"], reset_server),
    (&["stats", "stat"], stats),
    (&["system_properties", "sysp"], system_properties),
    (&["voting_view"], voting_view),
    (&["watch_summary", "wchs"], watch_summary),
    (&["watches", "wchc"], watches),
    (&["watches_by_path", "wchp"], watches_by_path),
    (&["zabstate"], zabstate),
];

/// The commands that are available even when the server is not serving requests.
const ALWAYS_AVAILABLE: [&str; 5] = [
    "environment",
    "get_trace_mask",
    "set_trace_mask",
    "system_properties",
    "zabstate",
];

/// The commands that change state although their method is GET.
pub(crate) const CHANGING_WITH_GET: [&str; 5] = [
    "connection_stat_reset",
    "observer_connection_stat_reset",
    "set_trace_mask",
    "snapshot",
    "stat_reset",
];

/// The error for a command that requires authentication but was sent without credentials.
pub(crate) const NO_CREDENTIAL: &str = "Auth info is missing for the command";

/// Looks up a command by any of its names, and returns its primary name and handler.
pub(crate) fn find(name: &str) -> Option<(&'static str, Handler)> {
    let mut commands = COMMANDS.iter();
    let (names, answer) = commands.find(|(names, _)| names.contains(&name))?;
    Some((names[0], *answer))
}

/// Executes a command and returns its response. This blocks.
pub(crate) fn answer(service: &Service, name: &str, request: &Request<'_>) -> Json {
    assert_may_block();
    let Some((name, answer)) = find(name) else {
        return finish(name, Err(format!("Unknown command: {name}")));
    };
    let answer = || answer(service, request);
    let result = if ALWAYS_AVAILABLE.contains(&name) {
        answer()
    } else {
        let answered = service.status.while_serving(answer);
        answered.unwrap_or_else(|| Err(four_letter_words::NOT_SERVING.to_owned()))
    };
    finish(name, result)
}

/// Appends the `command` and `error` fields that end every response.
pub(crate) fn finish(command: &str, result: Result<Json, String>) -> Json {
    let (answer, error) = match result {
        Ok(answer) => (answer, None),
        Err(error) => (object! {}, Some(error)),
    };
    answer.and(object! { "command": command, "error": error })
}

/// Returns the first value of a parameter in a query string such as `a=1&b=2`, decoded.
pub(crate) fn parameter(query: Option<&str>, name: &str) -> Option<String> {
    parameters(query, name).next()
}

/// Returns all values of a parameter, decoded. As in Apache ZooKeeper's Jetty, `+` is a space.
pub(crate) fn parameters(query: Option<&str>, name: &str) -> impl Iterator<Item = String> {
    let pairs = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    pairs.filter_map(move |(key, value)| (key == name).then(|| value.into_owned()))
}

fn no_op(_: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(object! {})
}

fn requires_auth(_: &Service, _: &Request<'_>) -> Result<Json, String> {
    Err(NO_CREDENTIAL.to_owned())
}

fn configuration(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let config = &service.config;
    let timeouts = config.session_timeouts();
    let address = service.ports.plain_address();
    Ok(object! {
        "client_port": address.map_or(-1, |address| i64::from(address.port())),
        "data_dir": config.snapshot_dir().display().to_string(),
        "data_log_dir": config.log_dir().display().to_string(),
        "tick_time": millis(config.tick_time),
        "max_client_cnxns": config.max_client_cnxns.unwrap_or(0),
        "min_session_timeout": millis(*timeouts.start()),
        "max_session_timeout": millis(*timeouts.end()),
        "server_id": config.server_id().0,
        "client_port_listen_backlog": config.client_port_listen_backlog.map_or(-1, i64::from),
    })
}

fn reset_connections(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    four_letter_words::reset_connections(service, &mut String::new());
    Ok(object! {})
}

fn reset_server(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    service.telemetry.stats.reset();
    Ok(object! {})
}

fn connections(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(connection_lists(service, false))
}

/// Returns the plaintext and the TLS connections.
fn connection_lists(service: &Service, brief: bool) -> Json {
    let all = all_connections(service);
    let list = |secured| {
        let matching = all.iter().filter(|one| one.has(Flag::Secured) == secured);
        Json::list(matching.map(|one| describe(one, brief)))
    };
    object! { "connections": list(false), "secure_connections": list(true) }
}

fn describe(connection: &Connection, brief: bool) -> Json {
    let stats = &connection.stats;
    let latency = &connection.stats.latency;
    let session = connection.session();
    let packets = Packets::of(connection);
    let traffic = object! {
        "remote_socket_address": connection.address().to_string(),
        "interest_ops": i32::from(session.is_some()),
        "outstanding_requests": packets.queued,
        "packets_received": packets.received,
        "packets_sent": packets.sent,
    };
    if brief {
        return traffic;
    }
    traffic.and(object! {
        "session_id": session.map_or(0, |session| session.id().0),
        "last_operation": operation(stats.last_op.load(Relaxed)),
        "established": connection.established,
        "session_timeout": session.map_or(0, |session| session.timeout()),
        "last_cxid": stats.last_cxid.load(Relaxed),
        "last_zxid": stats.last_zxid.load(Relaxed),
        "last_response_time": stats.last_response.load(Relaxed),
        "last_latency": latency.last(),
        "min_latency": latency.min(),
        "avg_latency": latency.average() as u64,
        "max_latency": latency.max(),
    })
}

fn dirs(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let usage = service.replay.disk_usage();
    Ok(object! { "datadir_size": usage.data_size, "logdir_size": usage.log_size })
}

fn dump(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    let expiring = if service.status.decides_expiry() {
        service.sessions.table.global().by_bucket()
    } else {
        BTreeMap::new()
    };
    let ids = |ids: Vec<SessionId>| Json::list(ids.into_iter().map(|id| id.0));
    let expiring = expiring.into_iter().map(|(end, due)| (end, ids(due)));
    let shown = |path| abridged(service, request.ids, path);
    let owned = four_letter_words::ephemerals(service).into_iter();
    let owned = owned.map(|(owner, paths)| (owner.0, Json::list(paths.into_iter().map(shown))));
    Ok(object! {
        "expiry_time_to_session_ids": Json::object(expiring),
        "session_id_to_ephemeral_paths": Json::object(owned),
    })
}

fn environment(_: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(Json::object(four_letter_words::environment()))
}

fn trace_mask(_: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(object! { "tracemask": TRACE_MASK.load(Relaxed) })
}

fn set_trace_mask(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    let mask = parameter(request.query, "traceMask")
        .ok_or("setTraceMask requires long traceMask argument")?;
    let mask = mask
        .parse()
        .map_err(|_| format!("traceMask is not a number: {mask}"))?;
    TRACE_MASK.store(mask, Relaxed);
    trace_mask(service, request)
}

fn hash(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let digests = service.database.digests();
    let digests = digests.iter().map(|(zxid, digest)| {
        object! {
            "zxid": zxid.0,
            "digest": digest.digest,
            "digest_version": digest.version,
        }
    });
    Ok(object! { "digests": Json::list(digests) })
}

/// Returns the settings of a standalone server, without secrets.
fn initial_configuration(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let changed = Setting::all().iter().filter_map(|setting| {
        let value = setting.text_in(&service.config);
        (value != setting.default_text()).then(|| format!("{}={value}\n", setting.key))
    });
    let is_standalone = service.roster().is_none();
    let text = is_standalone.then(|| changed.collect::<String>());
    Ok(object! { "initial_configuration": text })
}

fn is_read_only(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(object! { "read_only": service.is_read_only() })
}

fn last_snapshot(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let last = service.replay.disk_usage().last_snapshot;
    let time = last.and_then(|(_, time)| time.duration_since(UNIX_EPOCH).ok());
    Ok(object! {
        "zxid": format!("{:x}", last.map_or(Zxid(-1), |(zxid, _)| zxid)),
        "timestamp": time.map_or(-1, |time| time.as_secs().cast_signed()),
    })
}

fn leader(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let roster = service.roster().ok_or("server is not initialized")?;
    let leader = service.quorum.leader();
    let members = roster.committed().members;
    let host =
        leader.and_then(|leader| Some(&members.servers.get(&leader)?.addresses.first()?.host));
    Ok(object! {
        "is_leader": service.mode() == Mode::Leading,
        "leader_id": leader.map_or(-1, |leader| leader.0),
        "leader_ip": host.cloned().unwrap_or_default(),
    })
}

fn load(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    Ok(super::load::report(service, request.ids))
}

fn monitor(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    Ok(Json::object(metrics(service)))
}

/// Returns the same values as `mntr`.
fn metrics(service: &Service) -> Vec<(String, Json)> {
    let states = four_letter_words::states(service).into_iter();
    let states = states.map(|(name, text)| (name.to_owned(), text.into()));
    let numbers = exposition::flat(service).into_iter();
    let numbers = numbers.map(|(name, number)| match number {
        Number::Integer(number) => (name, number.into()),
        Number::Float(number) => (name, number.into()),
    });
    states.chain(numbers).collect()
}

fn observers(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let learners = service.quorum.learners();
    let observers = learners.iter().filter(|learner| learner.observer);
    let described = observers.clone().map(|observer| {
        object! {
            "remote_socket_address": format!("/{}", observer.address),
            "sid": observer.sid.0,
            "last_zxid": observer.zxid.0,
        }
    });
    Ok(object! { "synced_observers": observers.count(), "observers": Json::list(described) })
}

fn stats(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    Ok(server_stats(service, request)?.and(connection_lists(service, true)))
}

fn server_stats(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let metrics = metrics(service);
    // Some metrics are not always present. A size of -1 means that there is no sample yet.
    let metric = |name: &str, absent: i64| {
        let found = metrics.iter().find(|(key, _)| key == name);
        found.map_or(Json::from(absent), |(_, value)| value.clone())
    };
    let sizes = |of: &str| {
        object! {
            "last_buffer_size": metric(&format!("last_{of}_size"), -1),
            "min_buffer_size": metric(&format!("min_{of}_size"), -1),
            "max_buffer_size": metric(&format!("max_{of}_size"), -1),
        }
    };
    let usage = service.replay.disk_usage();
    let stats = object! {
        "packets_sent": metric("packets_sent", 0),
        "packets_received": metric("packets_received", 0),
        "fsync_threshold_exceed_count": service.telemetry.stats.slow_syncs.load(Relaxed),
        "client_response_stats": sizes("client_response"),
        "provider_null": false,
        "server_state": metric("server_state", 0),
        "outstanding_requests": metric("outstanding_requests", 0),
        "min_latency": metric("min_latency", 0),
        "avg_latency": metric("avg_latency", 0),
        "max_latency": metric("max_latency", 0),
        "data_dir_size": usage.data_size,
        "log_dir_size": usage.log_size,
        "last_processed_zxid": service.tree().last_zxid().0,
        "num_alive_client_connections": metric("num_alive_connections", 0),
        "auth_failed_count": metric("auth_failed_count", 0),
        "non_mtlsremote_conn_count": metric("non_mtls_remote_conn_count", 0),
        "non_mtlslocal_conn_count": metric("non_mtls_local_conn_count", 0),
        "uptime": metric("uptime", 0),
    };
    let mut answer = object! {
        "version": four_letter_words::VERSION,
        "read_only": service.is_read_only(),
        "server_stats": stats,
        "client_response": sizes("client_response"),
    };
    if service.mode() == Mode::Leading {
        answer = answer.and(object! { "proposal_stats": sizes("proposal") });
    }
    Ok(answer.and(object! { "node_count": metric("znode_count", 0) }))
}

/// Returns all settings under their JVM system property names, without secrets.
fn system_properties(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let properties = Setting::all().iter().filter_map(|setting| {
        let name = match setting.scope {
            Scope::File => return None,
            Scope::Property => format!("zookeeper.{}", setting.key),
            Scope::Jvm => setting.key.to_owned(),
        };
        Some((name, setting.text_in(&service.config)))
    });
    Ok(Json::object(properties.collect::<BTreeMap<_, _>>()))
}

fn voting_view(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let members = service.roster().map(|roster| roster.committed().members);
    let voters = members.iter().flat_map(Members::voters);
    let view = voters.map(|(sid, voter)| {
        let described = object! {
            "server_addresses": Json::list(addresses(voter, |address| address.quorum_port)),
            "election_addresses": Json::list(addresses(voter, |address| address.election_port)),
            "client_address": client_address(voter).unwrap_or_default(),
            "learner_type": voter.role.to_string(),
        };
        (sid, described)
    });
    Ok(object! { "current_config": Json::object(view) })
}

fn client_address(member: &Member) -> Option<String> {
    member.client.as_ref().map(HostPort::to_string)
}

/// Returns each host of a server with one of its ports.
fn addresses(member: &Member, port: fn(&PeerAddress) -> u16) -> impl Iterator<Item = String> {
    let addresses = member.addresses.iter();
    addresses.map(move |at| HostPort::new(&at.host, port(at)).to_string())
}

fn watch_summary(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let counts = service.watches.lock().counts();
    Ok(object! {
        "num_connections": counts.watchers,
        "num_paths": counts.paths,
        "num_total_watches": counts.total,
    })
}

fn watches(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    let watches = visible_watches(service, request);
    let by_session = grouped(watches.map(|(path, session)| (session.0, path)));
    Ok(object! { "session_id_to_watched_paths": by_session })
}

fn watches_by_path(service: &Service, request: &Request<'_>) -> Result<Json, String> {
    let watches = visible_watches(service, request);
    let by_path = grouped(watches.map(|(path, session)| (path, session.0)));
    Ok(object! { "path_to_session_ids": by_path })
}

fn visible_watches(
    service: &Service,
    request: &Request<'_>,
) -> impl Iterator<Item = (String, SessionId)> {
    let watches = four_letter_words::watches(service).into_iter();
    watches.map(|(path, session)| (abridged(service, request.ids, path), session))
}

fn grouped<K: Ord + ToString, V: Ord + Into<Json>>(pairs: impl Iterator<Item = (K, V)>) -> Json {
    let groups = four_letter_words::grouped(pairs).into_iter();
    Json::object(groups.map(|(key, values)| (key, Json::list(BTreeSet::from_iter(values)))))
}

fn zabstate(service: &Service, _: &Request<'_>) -> Result<Json, String> {
    let roster = service.roster().filter(|_| service.status.is_serving());
    let members = roster.map(|roster| (roster.me(), roster.committed().members));
    let me = members
        .as_ref()
        .and_then(|(me, members)| Some((*me, members.servers.get(me)?)));
    let Some((sid, member)) = me else {
        return Ok(object! { "voting": false, "zabstate": "" });
    };
    let zxid = service.tree().last_zxid();
    Ok(object! {
        "myid": sid.0,
        "is_leader": service.mode() == Mode::Leading,
        "quorum_address": own_addresses(member, |address| address.quorum_port),
        "election_address": own_addresses(member, |address| address.election_port),
        "client_address": client_address(member).or_else(|| {
            service.ports.plain_address().map(|address| address.to_string())
        }),
        "voting": member.role == PeerType::Participant,
        "last_zxid": format!("{zxid:#x}"),
        "zab_epoch": zxid.epoch(),
        "zab_counter": zxid.counter(),
        "zabstate": "broadcast",
    })
}

/// Returns a server's addresses in ZooKeeper's format. Reachability is not tested.
fn own_addresses(member: &Member, port: fn(&PeerAddress) -> u16) -> Json {
    let all = || Json::list(addresses(member, port));
    let one = addresses(member, port).next();
    let addresses = &member.addresses;
    object! {
        "empty": addresses.is_empty(),
        "all_addresses": all(),
        "wildcard_addresses": Json::list(addresses.iter().map(|at| format!("0.0.0.0:{}", port(at)))),
        "all_ports": Json::list(addresses.iter().map(port)),
        "all_host_strings": Json::list(addresses.iter().map(|at| at.host.as_str())),
        "reachable_address": one.clone(),
        "all_reachable_addresses": all(),
        "all_reachable_addresses_or_all": all(),
        "reachable_or_one": one.clone(),
        "one": one,
    }
}
