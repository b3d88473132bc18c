//! The gauges of each member from which the console derives problems.

use crate::admin::json::{Json, object};
use crate::membership::ServerId;
use crate::pipeline::Service;

/// Combines this server's gauges with the other members' responses to `mntr`.
pub(crate) fn health(service: &Service, others: Vec<(ServerId, Result<String, String>)>) -> Json {
    let own = object! {
        "id": service.config.server_id().0,
        "disk_free_bytes": service.replay.disk_usage().free,
        "foreign_servers": service.quorum.foreign_servers(),
    };
    let others = others.into_iter().map(|(sid, response)| match response {
        Ok(text) => object! {
            "id": sid.0,
            "disk_free_bytes": gauge(&text, "zk_disk_free_bytes"),
            "foreign_servers": gauge(&text, "zk_foreign_servers"),
        },
        Err(why) => object! { "id": sid.0, "why": why },
    });
    Json::list(std::iter::once(own).chain(others))
}

fn gauge(response: &str, name: &str) -> Option<u64> {
    let mut gauges = response.lines().filter_map(|line| line.split_once('\t'));
    let (_, value) = gauges.find(|(key, _)| *key == name)?;
    value.parse().ok()
}
