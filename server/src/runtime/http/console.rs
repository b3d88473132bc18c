//! The web console.

use std::sync::Arc;

use hyper::header::CONTENT_SECURITY_POLICY;
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use quorate_proto::{Id, SessionId};

use super::body::{self, Answer, Body, json, run_blocking, text, with_header};
use super::members;
use super::metric_samples::History;
use super::request::parameter;
use crate::admin::clients::Clients;
use crate::admin::console::sessions;
use crate::admin::json::{Json, object};
use crate::admin::{console, load, recipes, session_watches};
use crate::pipeline::Service;

/// Returns a static asset of the console. Assets contain no secrets and need no authentication.
pub(super) fn page(path: &str) -> Option<Response<Body>> {
    const HTML: &str = "text/html; charset=utf-8";
    const STYLE: &str = "text/css; charset=utf-8";
    const SCRIPT: &str = "text/javascript; charset=utf-8";
    let (content_type, content) = match path {
        "/console" | "/console/" => (HTML, include_str!("console/console.html")),
        "/console/console.css" => (STYLE, include_str!("console/console.css")),
        "/console/console.js" => (SCRIPT, include_str!("console/console.js")),
        "/console/editor.js" => (SCRIPT, include_str!("console/editor.js")),
        "/console/elements.js" => (SCRIPT, include_str!("console/elements.js")),
        "/console/load.js" => (SCRIPT, include_str!("console/load.js")),
        "/console/problems.js" => (SCRIPT, include_str!("console/problems.js")),
        "/console/recipes.js" => (SCRIPT, include_str!("console/recipes.js")),
        "/console/server.js" => (SCRIPT, include_str!("console/server.js")),
        "/console/sessions.js" => (SCRIPT, include_str!("console/sessions.js")),
        "/console/text.js" => (SCRIPT, include_str!("console/text.js")),
        "/console/tree.js" => (SCRIPT, include_str!("console/tree.js")),
        "/console/views.js" => (SCRIPT, include_str!("console/views.js")),
        _ => return None,
    };
    let page = body::page(StatusCode::OK, content_type, content);
    let policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                  base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
    Some(with_header(page, CONTENT_SECURITY_POLICY, policy))
}

/// Returns the data that the console requests, limited to znodes that these identities may read.
pub(super) async fn answer(
    service: &Arc<Service>,
    history: &History,
    head: &Parts,
    ids: Arc<[Id<'static>]>,
) -> Answer {
    let path = parameter(head, "path").unwrap_or_else(|| "/".to_owned());
    let after = parameter(head, "after");
    let found = match head.uri.path().strip_prefix("/console/data/") {
        Some("members") => Some(members::ask(service).await),
        Some("history") => Some(history.json()),
        Some("ensemble") => Some(inspect(service, console::ensemble).await?),
        Some("health") => {
            let others = members::query_all(service, "mntr").await;
            Some(inspect(service, move |at| console::health(at, others)).await?)
        }
        Some("clusters") => Some(inspect(service, move |at| recipes::clusters(at, &ids)).await?),
        Some("load") => Some(loads(service).await?),
        Some("znode") => {
            let znode = move |at: &Service| console::znode(at, &ids, &path, after.as_deref());
            inspect(service, znode).await?
        }
        Some("branch") => {
            let count = parameter(head, "count").and_then(|count| count.parse().ok());
            inspect(service, move |at| console::branch(at, &ids, &path, count)).await?
        }
        Some("search") => {
            let filter = parameter(head, "filter").unwrap_or_default();
            Some(inspect(service, move |at| console::search(at, &ids, &filter)).await?)
        }
        Some("recipes") => {
            let task_filter = parameter(head, "tasks").unwrap_or_default();
            let clients = clients(service).await?;
            inspect(service, move |at| {
                recipes::recipes(at, &ids, &clients, &path, &task_filter)
            })
            .await?
        }
        Some("sessions") => {
            let clients = clients(service).await?;
            let after = after.as_deref().and_then(SessionId::parse);
            Some(inspect(service, move |at| sessions::page(at, &ids, &clients, after)).await?)
        }
        Some("session") => match parameter(head, "id").as_deref().and_then(SessionId::parse) {
            Some(id) => session(service, ids, id, after).await?,
            None => None,
        },
        _ => None,
    };
    match found {
        Some(found) => Ok(json(StatusCode::OK, &found)),
        None => Err(text(StatusCode::NOT_FOUND, "not found\n")),
    }
}

/// Reads the service's state on the blocking thread pool.
async fn inspect<T: Send + 'static>(
    service: &Arc<Service>,
    work: impl FnOnce(&Service) -> T + Send + 'static,
) -> Result<T, Response<Body>> {
    let service = Arc::clone(service);
    run_blocking(move || work(&service)).await
}

/// Returns the load report of each member as text, which the browser parses.
async fn loads(service: &Arc<Service>) -> Result<Json, Response<Body>> {
    let mut reports = members::query_all(service, "load").await;
    let own = inspect(service, |at| load::report(at).to_string()).await?;
    reports.push((service.config.server_id(), Ok(own)));
    Ok(Json::list(reports.into_iter().map(
        |(sid, report)| match report {
            Ok(report) => object! { "id": sid.0, "report": report },
            Err(why) => object! { "id": sid.0, "why": why },
        },
    )))
}

/// Returns the connections of all members.
async fn clients(service: &Arc<Service>) -> Result<Clients, Response<Body>> {
    let others = members::query_all(service, "cons").await;
    inspect(service, move |at| Clients::new(at, others)).await
}

/// Returns a session with its watches, which only the member that it is connected to knows.
async fn session(
    service: &Arc<Service>,
    ids: Arc<[Id<'static>]>,
    id: SessionId,
    after: Option<String>,
) -> Result<Option<Json>, Response<Body>> {
    let clients = clients(service).await?;
    let watches = match clients.get(id).map(|client| client.server) {
        Some(server) if server == service.config.server_id() => {
            let own = inspect(service, move |at| session_watches::list(at, id));
            Some(Ok(own.await?))
        }
        Some(server) => {
            let request = format!("{} {id:#x}\n", session_watches::WORD);
            Some(members::query_one(service, server, &request).await)
        }
        None => None,
    };
    let details = move |at: &Service| sessions::details(at, &ids, &clients, id, after.as_deref());
    let details = inspect(service, details).await?;
    Ok(details.map(|details| details.and(object! { "watches": watches.map(sessions::watches) })))
}
