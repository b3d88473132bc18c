//! Connection shedding: disconnects clients so that they rebalance across the other servers.

use std::sync::Arc;

use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;
use hyper::body::Incoming;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::body::{Answer, refusal, success};
use crate::admin::four_letter_words::NOT_SERVING;
use crate::admin::json::object;
use crate::pipeline::{Connection, Service};
use crate::runtime::clients::MAX_WAIT_FOR_IDLE;

const COMMAND: &str = "shed_connections";
/// The size limit for the request body.
const MAX_BODY_BYTES: usize = 4 << 10;

/// Closes the percentage of client connections given in `body`, for example `{"percentage": 30}`.
pub(super) async fn shed(service: &Service, body: Incoming) -> Answer {
    let time_limit = service.config.admin_idle_timeout;
    let received = timeout(time_limit, Limited::new(body, MAX_BODY_BYTES).collect()).await;
    let received = match received {
        Ok(received) => received.map_err(|error| error.to_string()),
        Err(_) => Err(format!("timed out after {time_limit:?}")),
    };
    let percentage = received
        .map_err(|error| format!("{UNREADABLE}: {error}"))
        .and_then(|body| percentage(&body.to_bytes()))
        .map_err(|why| refusal(COMMAND, StatusCode::BAD_REQUEST, &why))?;
    let choose = || service.connections.share(percentage);
    let leaving = service.status.while_serving(choose);
    let leaving = leaving.ok_or_else(|| refusal(COMMAND, StatusCode::OK, NOT_SERVING))?;
    let count = leaving.len();
    tracing::info!(
        percentage,
        connections = count,
        "shedding client connections on admin request"
    );
    tokio::spawn(close(leaving));
    let answer = object! {
        "connections_shed": count,
        "percentage_requested": percentage,
    };
    Ok(success(COMMAND, answer))
}

const UNREADABLE: &str = "Invalid JSON or failed to read request body";

/// Parses the percentage in a request body, given as a number or a string.
fn percentage(body: &[u8]) -> Result<usize, String> {
    let request: Value =
        serde_json::from_slice(body).map_err(|error| format!("{UNREADABLE}: {error}"))?;
    let wanted = request.get("percentage");
    let wanted = wanted.ok_or("Missing required field: percentage")?;
    let number = match wanted {
        Value::String(text) => text.trim().parse().ok(),
        number => number.as_u64(),
    };
    let number = number.filter(|number| *number <= 100);
    number
        .map(|number| number as usize)
        .ok_or_else(|| "Percentage must be between 0 and 100".to_owned())
}

/// Closes each connection when it is idle, or after a short timeout.
async fn close(connections: Vec<Arc<Connection>>) {
    connections.iter().for_each(|one| one.close_when_idle());
    sleep(MAX_WAIT_FOR_IDLE).await;
    connections.iter().for_each(|one| one.drain_requests());
}

#[cfg(test)]
mod tests {
    use super::percentage;

    #[test]
    fn percentage_is_parsed_like_apache_zookeeper() {
        let out_of_range = Err("Percentage must be between 0 and 100");
        for (body, expected) in [
            (r#"{"percentage": 0}"#, Ok(0)),
            (r#"{"percentage": 100, "more": true}"#, Ok(100)),
            (r#"{"percentage": "30"}"#, Ok(30)),
            (r#"{"percentage": 101}"#, out_of_range),
            (r#"{"percentage": -1}"#, out_of_range),
            (r#"{"percentage": null}"#, out_of_range),
            ("{}", Err("Missing required field: percentage")),
            ("[30]", Err("Missing required field: percentage")),
        ] {
            let expected = expected.map_err(str::to_owned);
            assert_eq!(percentage(body.as_bytes()), expected, "{body}");
        }
        for body in ["", r#"{"percentage": }"#, "\u{0}"] {
            let error = percentage(body.as_bytes()).unwrap_err();
            assert!(
                error.starts_with("Invalid JSON or failed to read request body: "),
                "{error}"
            );
        }
    }
}
