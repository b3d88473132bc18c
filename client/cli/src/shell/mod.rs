//! The shell's state: its session, watches, working directory and history.

pub(crate) mod cwd;
pub(crate) mod unwritten;
pub(crate) mod watches;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::{Client, ClientBuilder, State};
use tokio::time::timeout;

use crate::connect::probe;
use crate::connect::wait::Settings;
use crate::output::console::Console;
use crate::output::result::{Failure, SUCCESS};
use crate::shell::cwd::Cwd;
use crate::shell::unwritten::Unwritten;
use crate::shell::watches::Watches;
use crate::syntax::args::Args;

/// The shell's connection, shared with the prompt and the completion.
#[derive(Clone, Default)]
pub(crate) struct SharedClient(Arc<Mutex<Option<Client>>>);

impl SharedClient {
    pub(crate) fn get(&self) -> Option<Client> {
        self.0.lock().clone()
    }

    fn set(&self, client: Option<Client>) -> Option<Client> {
        std::mem::replace(&mut *self.0.lock(), client)
    }

    /// Returns a short reason why the client is disconnected, for the prompt.
    pub(crate) fn reason(&self) -> Option<String> {
        /// Short enough to leave room for a command.
        const LONGEST: usize = 60;
        let failure = self.get()?.last_failure()?;
        Some(match failure.kind() {
            io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
            io::ErrorKind::UnexpectedEof => "no leader, or not a client port".to_owned(),
            _ => failure.to_string().chars().take(LONGEST).collect(),
        })
    }

    /// Returns zkCli's name for the state of the session.
    pub(crate) fn state_name(&self) -> &'static str {
        match self.get().map(|client| client.state()) {
            Some(State::Connected) => "CONNECTED",
            Some(State::ConnectedReadOnly) => "CONNECTEDREADONLY",
            Some(State::Connecting | State::Disconnected) => "CONNECTING",
            Some(State::AuthFailed) => "AUTH_FAILED",
            _ => "CLOSED",
        }
    }
}

/// The state that commands operate on.
pub(crate) struct Shell {
    pub(crate) settings: Settings,
    pub(crate) console: Console,
    pub(crate) watches: Watches,
    pub(crate) link: SharedClient,
    pub(crate) cwd: Cwd,
    pub(crate) unwritten: Unwritten,
    /// The schemes and credentials that were added to the session.
    pub(crate) credentials: Vec<(String, String)>,
    /// The previous lines, numbered from 0.
    pub(crate) history: Vec<String>,
    /// Whether `close` was called, after which only `connect` opens a connection.
    closed: bool,
    /// Whether standard input carries the commands, and so cannot carry data.
    pub(crate) reads_commands: bool,
    /// Whether the shell should exit.
    pub(crate) quit: bool,
    /// The exit code of the last command.
    pub(crate) exit_code: u8,
}

impl Shell {
    pub(crate) fn new(settings: Settings, console: Console) -> Self {
        Shell {
            settings,
            watches: Watches::new(console.clone()),
            console,
            link: SharedClient::default(),
            cwd: Cwd::default(),
            unwritten: Unwritten::default(),
            credentials: Vec::new(),
            history: Vec::new(),
            closed: false,
            reads_commands: false,
            quit: false,
            exit_code: SUCCESS,
        }
    }

    /// Returns the client, connecting if necessary.
    ///
    /// # Errors
    ///
    /// Fails if no server responds within the session timeout, or after `close`.
    pub(crate) async fn client(&mut self) -> Result<Client, Failure> {
        let client = match self.link.get() {
            Some(client) => client,
            None if self.closed => return Err(Failure::NotConnected),
            None => {
                let Settings {
                    servers, client, ..
                } = &self.settings;
                let client = self.settings.connect(client.clone(), servers).await?;
                self.adopt(client.clone());
                return Ok(client);
            }
        };
        let Settings {
            servers,
            session_timeout,
            ..
        } = &self.settings;
        let connected = self.settings.wait_connected(servers, client.connected());
        match timeout(*session_timeout, connected).await {
            Ok(connected) => connected?,
            Err(_) => {
                return Err(Failure::Unreachable(format!(
                    "no response from {servers} for {session_timeout:?}; use `connect HOST:PORT` \
                     to try other servers",
                )));
            }
        }
        Ok(client)
    }

    /// Returns the znode paths that start with a prefix, or none if the server is unavailable.
    pub(crate) async fn paths(&mut self, prefix: &str) -> Vec<String> {
        let (above, name) = prefix.split_at(prefix.rfind('/').map_or(0, |at| at + 1));
        let parent = match above.trim_end_matches('/') {
            "" => "/",
            parent => parent,
        };
        let Ok(client) = self.client().await else {
            return Vec::new();
        };
        let mut names = client.get_children(parent).await.unwrap_or_default();
        names.retain(|other| other.starts_with(name));
        names.sort_unstable();
        names.iter().map(|name| format!("{above}{name}")).collect()
    }

    /// Returns a builder for another session, with the credentials of this one.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let builder = self.settings.client.clone();
        let credentials = self.credentials.iter();
        credentials.fold(builder, |builder, (scheme, data)| {
            builder.credential(scheme, data.as_str())
        })
    }

    /// Like [`Shell::builder`], for a short session that reads from one server, even a read-only one.
    pub(crate) fn probe_builder(&self) -> ClientBuilder {
        self.builder()
            .connect_timeout(probe::TIMEOUT)
            .read_only(true)
    }

    /// Starts connecting in the background. Closes an existing session.
    pub(crate) async fn connect(&mut self) -> Result<(), Failure> {
        // Long enough for a running server, so that the next prompt shows the connection.
        const TIMEOUT: Duration = Duration::from_secs(1);
        self.close().await;
        let client = self
            .settings
            .client
            .clone()
            .connect_lazy(&self.settings.servers)?;
        self.adopt(client.clone());
        // The result is reported as an event, or by the next command.
        let _ = timeout(TIMEOUT, client.connected()).await;
        Ok(())
    }

    /// Closes the session, if there is one.
    pub(crate) async fn close(&mut self) {
        self.watches.clear();
        self.credentials.clear();
        self.closed = true;
        if let Some(client) = self.link.set(None) {
            // If the server cannot be reached, the session expires.
            let _ = client.close().await;
        }
    }

    fn adopt(&mut self, client: Client) {
        self.closed = false;
        self.watches.follow_session(&client);
        self.link.set(Some(client));
    }

    /// Returns the command's path argument, or the working directory if there is none.
    pub(crate) fn path_or_cwd(&self, args: &Args) -> String {
        let path = args.words.first().cloned();
        path.or_else(|| self.cwd.get()).unwrap_or("/".to_owned())
    }
}
