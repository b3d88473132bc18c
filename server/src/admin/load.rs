//! The report of the word and the command `load`: which clients and paths cause this server's load
//! (spec: operations, section 3.3).

use std::sync::atomic::Ordering::Relaxed;

use quorate_proto::Id;

use super::connections::{all_connections, operation};
use super::json::{Json, object};
use super::visibility::abridged;
pub(crate) use crate::pipeline::monitoring::load::WORD;
use crate::pipeline::{Connection, Service};

/// Returns the traffic of each connection, the hot paths and the last slow requests, for a caller
/// with these identities.
pub(crate) fn report(service: &Service, ids: &[Id<'static>]) -> Json {
    let shown = |path| abridged(service, ids, path);
    let load = &service.telemetry.load;
    let hot_paths = load.hot_paths(service.now(), shown).into_iter();
    let rounded = |rate: f64| (rate * 10.0).round() / 10.0;
    let hot_paths = hot_paths.map(|(path, rate)| {
        object! {
            "path": path,
            "reads_per_second": rounded(rate.reads),
            "writes_per_second": rounded(rate.writes),
            "bytes_per_second": rate.bytes.round(),
        }
    });
    let slow_requests = load.slow_requests().into_iter().map(|request| {
        object! {
            "time": request.time,
            "millis": request.millis,
            "operation": operation(request.op.number()),
            "path": request.path.map(|path| shown(path.into())),
            "client": request.address.to_string(),
            "session": request.session.to_string(),
        }
    });
    let short_connections = service.telemetry.hosts.short_connections().into_iter();
    let short_connections = short_connections.map(|(host, totals)| {
        object! {
            "host": host.to_string(),
            "connections": totals.connections,
            "requests": totals.requests,
            "bytes_received": totals.bytes_received,
            "bytes_sent": totals.bytes_sent,
        }
    });
    let connections = all_connections(service);
    object! {
        "connections": Json::list(connections.iter().filter_map(|one| describe(one))),
        "short_connections": Json::list(short_connections),
        "hot_paths": Json::list(hot_paths),
        "slow_requests": Json::list(slow_requests),
        "console": service.telemetry.stats.console_url.get().map(String::as_str),
    }
}

/// Describes a connection, if it has a session.
fn describe(connection: &Connection) -> Option<Json> {
    let session = connection.session_id()?;
    let stats = &connection.stats;
    Some(object! {
        "client": connection.address().to_string(),
        "session": session.to_string(),
        "identities": Json::list(connection.users()),
        "requests": stats.received.load(Relaxed),
        "bytes_received": stats.bytes_received.load(Relaxed),
        "bytes_sent": stats.bytes_sent.load(Relaxed),
        "last_operation": operation(stats.last_op.load(Relaxed)),
    })
}
