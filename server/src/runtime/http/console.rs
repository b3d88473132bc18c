//! The web console.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::header::{CONTENT_SECURITY_POLICY, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use quorate_proto::{Id, SessionId};
use tokio::time::timeout;

use super::body::{self, Answer, Body, json, run_blocking, text, with_header};
use super::members;
use super::metric_samples::History;
use super::request::parameter;
use crate::admin::clients::Clients;
use crate::admin::console::sessions;
use crate::admin::json::{Json, object};
use crate::admin::{console, load, recipes, session_watches};
use crate::pipeline::write::admin_requests;
use crate::pipeline::{Mode, Service};

/// How long the status waits for the leader. The page gives up on this server after 5 s.
const SYNC_TIMEOUT: Duration = Duration::from_secs(2);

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
        "/console/freshness.js" => (SCRIPT, include_str!("console/freshness.js")),
        "/console/load.js" => (SCRIPT, include_str!("console/load.js")),
        "/console/panel.js" => (SCRIPT, include_str!("console/panel.js")),
        "/console/patch.js" => (SCRIPT, include_str!("console/patch.js")),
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
    let mut work = Work {
        service,
        spent: Duration::ZERO,
    };
    let found = match head.uri.path().strip_prefix("/console/data/") {
        Some("status") => Some(console::status(service, &ids, is_current(service).await)),
        Some("members") => Some(members::ask(service).await),
        Some("history") => Some(history.json()),
        Some(what) => work.find(what, head, ids).await?,
        None => None,
    };
    let found = found.ok_or_else(|| text(StatusCode::NOT_FOUND, "not found\n"))?;
    let mut response = json(StatusCode::OK, &found);
    if let Ok(timing) = HeaderValue::try_from(format!("work;dur={}", work.spent.as_millis())) {
        response.headers_mut().insert("server-timing", timing);
    }
    Ok(response)
}

/// Returns whether this server has every committed write. Its role does not tell, because a member
/// keeps that for some time after the others have stopped responding.
async fn is_current(service: &Service) -> bool {
    service.mode() == Mode::Standalone
        || timeout(SYNC_TIMEOUT, admin_requests::sync(service)).await == Ok(true)
}

/// The work for one request. The page refreshes less often if that takes long.
struct Work<'a> {
    service: &'a Arc<Service>,
    /// Excludes the waits for other members, which cost nothing.
    spent: Duration,
}

/// The data for a request, or `None` if its subject does not exist.
type Data = Result<Option<Json>, Response<Body>>;

impl Work<'_> {
    async fn find(&mut self, what: &str, head: &Parts, ids: Arc<[Id<'static>]>) -> Data {
        let path = parameter(head, "path").unwrap_or_else(|| "/".to_owned());
        let after = parameter(head, "after");
        Ok(match what {
            "ensemble" => Some(self.inspect(console::ensemble).await?),
            "health" => {
                let others = members::query_all(self.service, "mntr").await;
                Some(self.inspect(move |at| console::health(at, others)).await?)
            }
            "clusters" => Some(self.inspect(move |at| recipes::clusters(at, &ids)).await?),
            "load" => Some(self.loads(ids).await?),
            "znode" => {
                let znode = move |at: &Service| console::znode(at, &ids, &path, after.as_deref());
                self.inspect(znode).await?
            }
            "branch" => {
                let count = parameter(head, "count").and_then(|count| count.parse().ok());
                let branch = move |at: &Service| console::branch(at, &ids, &path, count);
                self.inspect(branch).await?
            }
            "search" => {
                let filter = parameter(head, "filter").unwrap_or_default();
                let search = move |at: &Service| console::search(at, &ids, &filter);
                Some(self.inspect(search).await?)
            }
            "recipes" => {
                let task_filter = parameter(head, "tasks").unwrap_or_default();
                self.recipes(ids, path, task_filter).await?
            }
            "sessions" => {
                let clients = self.clients().await?;
                let after = after.as_deref().and_then(SessionId::parse);
                let page = move |at: &Service| sessions::page(at, &ids, &clients, after);
                Some(self.inspect(page).await?)
            }
            "session" => match parameter(head, "id").as_deref().and_then(SessionId::parse) {
                Some(id) => self.session(ids, id, after).await?,
                None => None,
            },
            _ => None,
        })
    }

    /// Reads the service's state on the blocking thread pool.
    async fn inspect<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&Service) -> T + Send + 'static,
    ) -> Result<T, Response<Body>> {
        let (service, begun) = (Arc::clone(self.service), Instant::now());
        let result = run_blocking(move || read(&service)).await;
        self.spent += begun.elapsed();
        result
    }

    /// Returns the load report of each member as text, which the browser parses.
    async fn loads(&mut self, ids: Arc<[Id<'static>]>) -> Result<Json, Response<Body>> {
        let mut reports = members::query_all(self.service, load::WORD).await;
        let own = self.inspect(move |at| load::report(at, &ids).to_string());
        let own = own.await?;
        let me = self.service.config.server_id();
        reports.push((me, Ok(own)));
        Ok(Json::list(reports.into_iter().map(
            |(sid, report)| match report {
                Ok(report) => object! { "id": sid.0, "me": sid == me, "report": report },
                Err(why) => object! { "id": sid.0, "why": why },
            },
        )))
    }

    /// Returns the connections of all members.
    async fn clients(&mut self) -> Result<Clients, Response<Body>> {
        let others = members::query_all(self.service, "cons").await;
        self.inspect(move |at| Clients::new(at, others)).await
    }

    /// Returns the recipes at and below `path`. The connections are listed only if some are shown.
    async fn recipes(&mut self, ids: Arc<[Id<'static>]>, path: String, filter: String) -> Data {
        let reader = Arc::clone(&ids);
        let find = move |at: &Service| recipes::find(at, &reader, &path);
        let Some(found) = self.inspect(find).await? else {
            return Ok(None);
        };
        let clients = if found.has_sessions() {
            self.clients().await?
        } else {
            Clients::default()
        };
        let describe = move |at: &Service| Some(found.describe(at, &ids, &clients, &filter));
        self.inspect(describe).await
    }

    /// Returns a session with its watches, which only the member that it is connected to knows.
    async fn session(
        &mut self,
        ids: Arc<[Id<'static>]>,
        id: SessionId,
        after: Option<String>,
    ) -> Data {
        let clients = self.clients().await?;
        let watches = match clients.get(id).map(|client| client.server) {
            Some(server) if server == self.service.config.server_id() => {
                let ids = Arc::clone(&ids);
                let own = self.inspect(move |at| session_watches::list(at, &ids, id));
                Some(Ok(own.await?))
            }
            Some(server) => {
                let request = format!("{} {id:#x}\n", session_watches::WORD);
                Some(members::query_one(self.service, server, &request).await)
            }
            None => None,
        };
        let watches = object! { "watches": watches.map(sessions::watches) };
        let details =
            move |at: &Service| sessions::details(at, &ids, &clients, id, after.as_deref());
        let details = self.inspect(details).await?;
        Ok(details.map(|details| details.and(watches)))
    }
}
