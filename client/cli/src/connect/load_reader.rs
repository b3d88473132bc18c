//! Reads the load of one server, through a session if a four-letter word does not show all of it
//! (spec: extensions, section 9).

use quorate_client::{Client, ClientBuilder, Error};
use quorate_proto::Extensions;
use quorate_proto::jute::Decode;
use tokio::time::timeout;

use crate::connect::load::{Load, NoLoad};
use crate::connect::probe::{Prober, TIMEOUT};

/// The source of one server's reports.
pub(crate) struct LoadReader {
    address: String,
    /// Has the shell's credentials.
    builder: ClientBuilder,
    login: Login,
}

/// The state of the session with the server.
enum Login {
    /// No report has needed one so far, or the server could not be reached.
    None,
    Open(Client),
    /// The server shows no report to the session, for this reason. Another attempt would only
    /// repeat a failed login every second.
    Failed(String),
}

impl Login {
    /// Returns the state after a failed attempt. An outage is worth another one.
    fn after(error: &Error) -> Self {
        if error.is_transient() || matches!(error, Error::Connect { .. }) {
            return Login::None;
        }
        Login::Failed(error.to_string())
    }
}

impl LoadReader {
    pub(crate) fn new(address: &str, builder: ClientBuilder) -> Self {
        LoadReader {
            address: address.to_owned(),
            builder: builder.follow_membership(false),
            login: Login::None,
        }
    }

    /// Returns the server's report, with as much of each path as the shell may see.
    pub(crate) async fn read(&mut self, prober: &Prober) -> Result<Load, NoLoad> {
        if let Some(load) = self.read_in_session().await {
            return Ok(load);
        }
        let public = Load::query(prober, &self.address).await;
        let is_partial = match &public {
            Ok(load) => load.has_abridged_path(),
            Err(reason) => *reason == NoLoad::NeedsCertificate,
        };
        if !is_partial || !matches!(self.login, Login::None) {
            return public;
        }
        self.login = self.log_in().await;
        match self.read_in_session().await {
            Some(load) => Ok(load),
            // Otherwise the next report would show the attempt as a client that reconnects.
            None => Load::query(prober, &self.address).await,
        }
    }

    /// Returns why the reports do not come through a session, if that has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        let Login::Failed(why) = &self.login else {
            return None;
        };
        Some(format!("{}: {why}", self.address))
    }

    /// Closes the session, if there is one.
    pub(crate) async fn close(&mut self) {
        if let Login::Open(client) = std::mem::replace(&mut self.login, Login::None) {
            let _ = timeout(TIMEOUT, client.close()).await;
        }
    }

    async fn log_in(&self) -> Login {
        let client = match self.builder.clone().connect(&self.address).await {
            Ok(client) => client,
            Err(error) => return Login::after(&error),
        };
        let has_feature = |data: &[u8]| {
            Extensions::from_slice(data).is_ok_and(|it| it.features & Extensions::LOAD != 0)
        };
        let login = match timeout(TIMEOUT, client.get_data(Extensions::PATH)).await {
            Ok(Ok((data, _))) if has_feature(&data) => return Login::Open(client),
            Ok(Ok(_)) => Login::Failed("its version is too old to report to a session".into()),
            Ok(Err(error)) => Login::after(&error),
            Err(_) => Login::None,
        };
        let _ = timeout(TIMEOUT, client.close()).await;
        login
    }

    /// Returns the report without the session's own traffic. Ends a session that delivers none.
    async fn read_in_session(&mut self) -> Option<Load> {
        let Login::Open(client) = &self.login else {
            return None;
        };
        let reply = timeout(TIMEOUT, client.get_data(Extensions::LOAD_PATH)).await;
        let reply = reply.ok().and_then(Result::ok);
        let load = reply.and_then(|(data, _)| serde_json::from_slice::<Load>(&data).ok());
        let own = client.session().map(|session| session.id().to_string());
        let Some(mut load) = load else {
            self.close().await;
            return None;
        };
        load.connections
            .retain(|traffic| Some(&traffic.session) != own.as_ref());
        Some(load)
    }
}
