//! The AdminServer: commands, health checks, snapshots and the console.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, HOST, LOCATION, X_FRAME_OPTIONS};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{Method, Request, Response, StatusCode};
use quorate_proto::Id;
use tokio::time::timeout;

use super::body::{Answer, Body, json, page, refusal, run_blocking, text, with_header};
use super::close_session;
use super::console;
use super::metric_samples::History;
use super::origin;
use super::request::Caller;
use super::shedding;
use super::snapshots::Snapshots;
use super::znode_writes;
use crate::admin::commands::{self, COMMANDS};
use crate::admin::{
    has_full_access, has_required_login, identify, identify_without_credential, with_note,
};
use crate::pipeline::Service;
use crate::pipeline::write::admin_requests;
use crate::runtime::standalone::LoggerWaker;
use crate::storage::Storage;

/// The request handler of the admin port.
#[derive(Debug)]
pub(super) struct Admin {
    pub(super) service: Arc<Service>,
    snapshots: Snapshots,
    /// For the console.
    pub(super) history: Arc<History>,
}

impl Admin {
    pub(super) fn new(
        service: &Arc<Service>,
        storage: &Storage,
        logger: Option<Arc<LoggerWaker>>,
    ) -> Self {
        Admin {
            service: Arc::clone(service),
            snapshots: Snapshots::new(service, storage, logger),
            history: Arc::default(),
        }
    }

    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        caller: &Caller,
    ) -> Response<Body> {
        let (head, body) = request.into_parts();
        if !self.is_host_allowed(&head) {
            return text(StatusCode::MISDIRECTED_REQUEST, OTHER_HOST);
        }
        if self.changes_state(&head)
            && let Err(refusal) = origin::check(&head)
        {
            return refusal;
        }
        let answer = match self.command(&head) {
            Some(name) => match commands::find(&name).map_or("", |(name, _)| name) {
                "snapshot" => self.snapshot(&head, caller).await,
                "restore" => self.restore(&head, body, caller).await,
                "shed_connections" => self.shed(&head, body, caller).await,
                "close_session" => self.close_session(&head, caller).await,
                _ => self.ask(&head, name, caller).await,
            },
            None => self.visit(&head, body, caller).await,
        };
        answer.unwrap_or_else(|refusal| refusal)
    }

    /// Returns false if a loopback-only port is addressed by a foreign host name. This prevents DNS
    /// rebinding, by which a remote site could read responses through a local browser.
    fn is_host_allowed(&self, head: &Parts) -> bool {
        let config = &self.service.config;
        let is_private = config
            .admin_address
            .is_some_and(|own| own.to_canonical().is_loopback());
        let Some(host) = head.headers.get(HOST).filter(|_| is_private) else {
            return true;
        };
        Authority::try_from(host.as_bytes()).is_ok_and(|host| {
            let host = host.host().trim_matches(['[', ']']);
            let mut names = config.admin_allowed_hosts.iter().map(String::as_str);
            host.parse::<IpAddr>().is_ok()
                || host.eq_ignore_ascii_case("localhost")
                || names.any(|name| host.eq_ignore_ascii_case(name))
        })
    }

    fn changes_state(&self, head: &Parts) -> bool {
        let command = self.command(head).and_then(|name| commands::find(&name));
        !head.method.is_safe()
            || command.is_some_and(|(name, _)| commands::CHANGING_WITH_GET.contains(&name))
    }

    /// Returns the name of the requested command; empty for the command index.
    fn command(&self, head: &Parts) -> Option<String> {
        let rest = head
            .uri
            .path()
            .strip_prefix(&*self.service.config.admin_command_url)?;
        match rest.strip_prefix('/') {
            Some(name) => Some(name.to_owned()),
            None => rest.is_empty().then(String::new),
        }
    }

    /// Handles the routes that are not commands.
    async fn visit(&self, head: &Parts, body: Incoming, caller: &Caller) -> Answer {
        let config = &self.service.config;
        match head.uri.path() {
            "/health/live" => {
                allow(head, &Method::GET)?;
                self.live().await
            }
            "/health/ready" => {
                allow(head, &Method::GET)?;
                Ok(self.ready().await)
            }
            "/" if config.admin_console_enabled => {
                allow(head, &Method::GET)?;
                let leading = text(StatusCode::SEE_OTHER, "the console is at /console\n");
                Ok(with_header(leading, LOCATION, "/console"))
            }
            path if config.admin_console_enabled && path.starts_with("/console") => {
                if path == "/console/data/znode" && CHANGES.contains(&head.method) {
                    let ids = self.authorize(CONSOLE, head, caller)?;
                    return znode_writes::change(&self.service, head, body, &ids, caller).await;
                }
                // The console does not know `admin.commandURL`, so it has a route of its own.
                if path == "/console/data/session" && head.method == Method::DELETE {
                    self.authorize(CONSOLE, head, caller)?;
                    return close_session::close(&self.service, head, caller).await;
                }
                allow(head, &Method::GET)?;
                if let Some(page) = console::page(path) {
                    return Ok(page);
                }
                let ids = self.authorize(CONSOLE, head, caller)?;
                console::answer(&self.service, &self.history, head, ids).await
            }
            _ => {
                let console = if config.admin_console_enabled {
                    "; the console is at /console"
                } else {
                    "; set admin.console.enabled=true to enable the console"
                };
                let pages = format!(
                    "not found; available paths are {}, /health/ready and /health/live{console}\n",
                    config.admin_command_url
                );
                Err(text(StatusCode::NOT_FOUND, pages))
            }
        }
    }

    /// Handles a command that requires no authentication.
    async fn ask(&self, head: &Parts, name: String, caller: &Caller) -> Answer {
        allow(head, &Method::GET)?;
        if name.is_empty() {
            let index = page(StatusCode::OK, "text/html; charset=utf-8", self.index());
            // Another site could frame the page and trick the user into following a link.
            return Ok(with_header(index, X_FRAME_OPTIONS, "SAMEORIGIN"));
        }
        let service = Arc::clone(&self.service);
        let query = head.uri.query().map(str::to_owned);
        let ids = self.identities(head, caller);
        let answer = move || {
            let query = query.as_deref();
            let request = commands::Request { query, ids: &ids };
            with_note(commands::answer(&service, &name, &request))
        };
        Ok(json(StatusCode::OK, &run_blocking(answer).await?))
    }

    /// Returns the caller's identities. An invalid credential adds none, and is no error, because a
    /// proxy may forward the header of its own login.
    fn identities(&self, head: &Parts, caller: &Caller) -> Arc<[Id<'static>]> {
        let (config, address) = (&self.service.config, caller.address);
        let subject = || caller.subject.clone();
        head.headers
            .get(AUTHORIZATION)
            .and_then(|credential| identify(config, address, subject(), credential.as_bytes()))
            .unwrap_or_else(|| identify_without_credential(config, address, subject()))
    }

    /// Returns a page with a link for each command.
    fn index(&self) -> String {
        let url = escaped(&self.service.config.admin_command_url);
        let links = COMMANDS.iter().map(|(names, _)| {
            let name = names[0];
            format!("<a href=\"{url}/{name}\">{name}</a>\n<br/>\n")
        });
        links.collect()
    }

    async fn snapshot(&self, head: &Parts, caller: &Caller) -> Answer {
        allow(head, &Method::GET)?;
        let enabled = self.service.config.admin_snapshot_enabled;
        self.require(enabled, "snapshot", "admin.snapshot.enabled", caller)?;
        self.authorize("snapshot", head, caller)?;
        self.snapshots.take(head.uri.query()).await
    }

    async fn restore(&self, head: &Parts, body: Incoming, caller: &Caller) -> Answer {
        allow(head, &Method::POST)?;
        let enabled = self.service.config.admin_restore_enabled;
        self.require(enabled, "restore", "admin.restore.enabled", caller)?;
        self.authorize("restore", head, caller)?;
        self.snapshots.restore(body).await
    }

    async fn shed(&self, head: &Parts, body: Incoming, caller: &Caller) -> Answer {
        allow(head, &Method::POST)?;
        self.authorize("shed_connections", head, caller)?;
        shedding::shed(&self.service, body).await
    }

    async fn close_session(&self, head: &Parts, caller: &Caller) -> Answer {
        allow(head, &Method::POST)?;
        self.authorize("close_session", head, caller)?;
        close_session::close(&self.service, head, caller).await
    }

    /// Rejects a command that is disabled by a setting.
    fn require(
        &self,
        enabled: bool,
        command: &str,
        key: &str,
        caller: &Caller,
    ) -> Result<(), Response<Body>> {
        if enabled {
            return Ok(());
        }
        let why = format!(
            "{command} is disabled; to enable it, restrict the ACL of / and set {key}=true"
        );
        // A script without `curl --fail` stores the response as its backup, and reports success.
        if self.service.limits.may_warn() {
            tracing::warn!(address = %caller.address, "admin request rejected: {why}");
        }
        Err(refusal(command, StatusCode::SERVICE_UNAVAILABLE, &why))
    }

    /// Authenticates the caller and returns its identities. The caller needs all permissions,
    /// granted by something other than `world:anyone`. The console acts as a client, so it also
    /// needs the login that clients need.
    fn authorize(
        &self,
        command: &str,
        head: &Parts,
        caller: &Caller,
    ) -> Result<Arc<[Id<'static>]>, Response<Body>> {
        let refuse = |status, why: &str| refusal(command, status, why);
        let Some(credential) = head.headers.get(AUTHORIZATION) else {
            if command != CONSOLE && self.service.limits.may_warn() {
                let address = caller.address;
                tracing::warn!(%address, command, "admin request denied: it has no credential");
            }
            return Err(refuse(StatusCode::UNAUTHORIZED, commands::NO_CREDENTIAL));
        };
        let config = &self.service.config;
        let address = caller.address;
        let subject = caller.subject.clone();
        let Some(ids) = identify(config, address, subject, credential.as_bytes()) else {
            if self.service.limits.may_warn() {
                tracing::warn!(%address, command, "admin authentication failed");
            }
            return Err(refuse(StatusCode::UNAUTHORIZED, "Not authenticated"));
        };
        if !has_full_access(&self.service, &ids) {
            if self.service.limits.may_warn() {
                tracing::warn!(%address, command, "admin request denied: not authorized");
            }
            return Err(refuse(StatusCode::FORBIDDEN, "Not authorized"));
        }
        if command == CONSOLE && !has_required_login(config, &ids) {
            let why =
                "the server requires clients to log in with another scheme; use the superuser";
            if self.service.limits.may_warn() {
                tracing::warn!(%address, command, "admin request denied: {why}");
            }
            return Err(refuse(StatusCode::UNAUTHORIZED, why));
        }
        caller.is_authenticated.store(true, Relaxed);
        Ok(ids)
    }

    /// The liveness check: responds if the tree can be read. Otherwise the caller times out.
    async fn live(&self) -> Answer {
        let service = Arc::clone(&self.service);
        let zxid = run_blocking(move || service.tree().last_zxid()).await?;
        Ok(text(StatusCode::OK, format!("live, at {zxid:#x}\n")))
    }

    /// The readiness check: reports whether a write would succeed, that is, whether the leader
    /// responds and has a quorum.
    async fn ready(&self) -> Response<Body> {
        let time_limit = self.service.config.tick_time;
        let why = if !self.service.status.is_serving() {
            let mut reasons = vec![format!("not ready: {}", self.service.mode())];
            reasons.extend(self.service.quorum.obstacles());
            reasons.join("; ") + "\n"
        } else {
            match timeout(time_limit, admin_requests::sync(&self.service)).await {
                Ok(true) => return text(StatusCode::OK, "ready\n"),
                Ok(false) => "not ready: the server has just lost its leader\n".to_owned(),
                Err(_) => {
                    format!("not ready: sync with the leader timed out after {time_limit:?}\n")
                }
            }
        };
        text(StatusCode::SERVICE_UNAVAILABLE, why)
    }
}

/// The command name of all requests of the console.
const CONSOLE: &str = "console";

/// The methods that change a znode.
const CHANGES: [Method; 3] = [Method::POST, Method::PUT, Method::DELETE];

/// The response to a request with a foreign `Host` header.
const OTHER_HOST: &str = "host name not allowed on a loopback admin port: use localhost or an IP address, or add the \
     name to admin.allowedHosts\n";

/// Rejects all methods except `method`. GET also allows HEAD.
fn allow(head: &Parts, method: &Method) -> Result<(), Response<Body>> {
    if head.method == method || (head.method == Method::HEAD && method == Method::GET) {
        return Ok(());
    }
    let (allowed, what) = match *method {
        Method::POST => ("POST", "only POST is allowed here\n"),
        _ => ("GET, HEAD", "only GET is allowed here\n"),
    };
    let refusal = text(StatusCode::METHOD_NOT_ALLOWED, what);
    Err(with_header(refusal, ALLOW, allowed))
}

/// Escapes text for HTML.
fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('"', "&quot;");
    text.replace('<', "&lt;")
}
