//! Code shared by the demos.

pub mod chart;
#[cfg(test)]
mod embedded_tests;

use std::env;
use std::error::Error;
use std::fmt::Display;
use std::io::{IsTerminal, Write, stdout};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Args;
use quorate_recipes::Client;
use quorate_recipes::client::ClientBuilder;
use quorate_server::Ensemble;

/// An error that aborts a demo.
pub type Failure = Box<dyn Error + Send + Sync>;

/// Selects the ensemble that a demo uses.
#[derive(Debug, Clone, Args)]
pub struct ConnectArgs {
    /// Connect to this ensemble instead of starting three servers
    #[arg(long, value_name = "HOST:PORT[,…]")]
    pub connect: Option<String>,
}

/// The ensemble of a demo. Each participant has its own session, like a separate process.
#[derive(Debug)]
pub struct Servers {
    /// Stops when dropped.
    _ensemble: Option<Ensemble>,
    addresses: String,
    session: Duration,
}

impl Servers {
    /// Starts an ensemble, unless `--connect` was given. `session` is the session timeout.
    ///
    /// # Errors
    ///
    /// Fails if the ensemble cannot be started.
    pub async fn new(
        args: ConnectArgs,
        session: Duration,
        output: &Output,
    ) -> Result<Self, Failure> {
        let (ensemble, addresses) = match args.connect {
            Some(addresses) => (None, addresses),
            None => {
                // Servers grant session timeouts of two to twenty ticks.
                let ensemble = Ensemble::builder().tick_time(session / 12).start().await?;
                let addresses = ensemble.connect_string();
                output.log(format_args!("started an ensemble at {addresses}"));
                (Some(ensemble), addresses)
            }
        };
        Ok(Servers {
            _ensemble: ensemble,
            addresses,
            session,
        })
    }

    /// Returns the connect string.
    pub fn addresses(&self) -> &str {
        &self.addresses
    }

    /// Returns the settings of the demo's clients.
    pub fn builder(&self) -> ClientBuilder {
        Client::builder().session_timeout(self.session)
    }

    /// Opens a session.
    ///
    /// # Errors
    ///
    /// Fails if no server is reachable.
    pub async fn client(&self) -> Result<Client, Failure> {
        Ok(self.builder().connect(&self.addresses).await?)
    }

    /// Opens a session for a client whose crash the demo will simulate.
    ///
    /// # Errors
    ///
    /// Fails if no server is reachable.
    pub async fn mortal_client(&self) -> Result<(Client, Life), Failure> {
        Life::connect(self.builder(), &self.addresses).await
    }
}

/// The thread of one client, which can [crash](Life::crash).
#[derive(Debug)]
pub struct Life(Option<tokio::runtime::Runtime>);

impl Life {
    /// Opens a session whose tasks run on a dedicated thread.
    ///
    /// # Errors
    ///
    /// Fails if no server is reachable.
    pub async fn connect(builder: ClientBuilder, servers: &str) -> Result<(Client, Life), Failure> {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build()?;
        let servers = servers.to_owned();
        let connected = runtime.spawn(async move { builder.connect(&servers).await });
        let life = Life(Some(runtime));
        Ok((connected.await??, life))
    }

    /// Simulates a crash: freezes the client without closing its session, so its locks stay held
    /// until the session expires. [`Client::detach`] would release them first.
    pub async fn crash(mut self) {
        let Some(runtime) = self.0.take() else {
            return;
        };
        let (stopped, has_stopped) = tokio::sync::oneshot::channel();
        runtime.spawn(async move {
            let _ = stopped.send(());
            loop {
                std::thread::park();
            }
        });
        // Dropping the runtime would close the session.
        std::mem::forget(runtime);
        let _ = has_stopped.await;
    }
}

impl Drop for Life {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A [`Screen`] that is shared by tasks.
#[derive(Debug, Clone, Default)]
pub struct Output(Arc<Mutex<Screen>>);

impl Output {
    /// Prints a line.
    pub fn log(&self, line: impl Display) {
        let mut screen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        screen.log(line);
    }

    /// Prints the result, and returns the exit code: 0 only if all checks passed.
    pub fn finish(&self, outcome: Result<Result<String, String>, Failure>) -> ExitCode {
        match outcome {
            Ok(Ok(summary)) => {
                self.log(format_args!("PASSED: {summary}"));
                ExitCode::SUCCESS
            }
            Ok(Err(problem)) => {
                self.log(format_args!("FAILED: {problem}"));
                ExitCode::FAILURE
            }
            Err(failure) => {
                eprintln!("{failure}");
                ExitCode::FAILURE
            }
        }
    }
}

/// Standard output: timestamped log lines and, on a terminal, a status display below them.
#[derive(Debug)]
pub struct Screen {
    start: Instant,
    is_terminal: bool,
    picture: Vec<String>,
}

impl Default for Screen {
    fn default() -> Self {
        let is_dumb = env::var_os("TERM").is_none_or(|term| term == "dumb");
        Screen {
            start: Instant::now(),
            is_terminal: stdout().is_terminal() && !is_dumb,
            picture: Vec::new(),
        }
    }
}

impl Screen {
    /// Prints a log line.
    pub fn log(&mut self, line: impl Display) {
        let line = format!("{:6.2} s  {line}\n", self.start.elapsed().as_secs_f64());
        let picture = self.picture.clone();
        self.print(&line, picture);
    }

    /// Prints lines without a timestamp, such as a table.
    pub fn add(&mut self, lines: &[String]) {
        let picture = self.picture.clone();
        self.print(&format!("{}\n", lines.join("\n")), picture);
    }

    /// Replaces the status display.
    pub fn show(&mut self, picture: Vec<String>) {
        if self.is_terminal && self.picture != picture {
            self.print("", picture);
        }
    }

    /// Overwrites the old status display with `text`, and prints the new one below it.
    fn print(&mut self, text: &str, picture: Vec<String>) {
        let mut out = String::new();
        if self.is_terminal {
            // Terminals treat a cursor movement of zero lines as one line.
            match self.picture.len() {
                0 => {}
                lines => out.push_str(&format!("\x1b[{lines}A\x1b[J")),
            }
        }
        out.push_str(text);
        for line in &picture {
            out.push_str(line);
            out.push('\n');
        }
        self.picture = picture;
        // If standard output is closed, there is nowhere to report it.
        let _ = stdout().write_all(out.as_bytes());
        let _ = stdout().flush();
    }
}
