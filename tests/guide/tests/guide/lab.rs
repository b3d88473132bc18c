//! A server, and example programs that run against it as processes.

use std::fs::{self, File};
use std::path::PathBuf;
use std::time::Duration;

use quorate_recipes::blocking;
use quorate_server::Server;
use quorate_server::config::{Config, Source};
use quorate_testkit::process::{Home, Running, is_paused};
use quorate_testkit::{ports::free_port, wait_until};
use rustix::process::Signal;
use tokio::runtime::Runtime;

/// A server, and the working directory of the programs.
pub(crate) struct Lab {
    server: Server,
    home: Home,
    _runtime: Runtime,
}

impl Lab {
    pub(crate) fn new() -> Self {
        Self::with_settings(Home::temporary(), "")
    }

    pub(crate) fn with_settings(home: Home, settings: &str) -> Self {
        let runtime = Runtime::new().unwrap();
        Lab {
            server: runtime
                .block_on(Server::start(config(&home, settings)))
                .unwrap(),
            home,
            _runtime: runtime,
        }
    }

    pub(crate) fn servers(&self) -> String {
        let address = self
            .server
            .secure_client_addr()
            .or(self.server.client_addr());
        address.unwrap().to_string()
    }

    /// Returns a client without TLS or a login.
    pub(crate) fn client(&self) -> blocking::Client {
        blocking::Client::connect(&self.server.client_addr().unwrap().to_string()).unwrap()
    }

    /// Starts the example under `heading`, with the argument `name`.
    pub(crate) fn start(&self, heading: &str, name: &str) -> Program {
        self.start_with(heading, name, &[])
    }

    /// Like [`Self::start`], with additional or other environment variables.
    pub(crate) fn start_with(&self, heading: &str, name: &str, env: &[(&str, &str)]) -> Program {
        let mut command = self.home.command(env!("CARGO_BIN_EXE_guide-example"), name);
        command.envs([
            ("EXAMPLE", heading),
            ("SERVERS", &self.servers()),
            ("SESSION_FILE", &format!("{name}.session")),
            ("QUORATE_SASL_PASSWORD", "wonderland"),
            ("HOSTS", &free_member()),
            ("DATA", "replica"),
            ("PASSWORD", "secret"),
        ]);
        command.envs(env.iter().copied());
        let log = self.home.path(&format!("{name}.log"));
        let process = Running::spawn(&command, self.home.dir(), File::create(&log).unwrap());
        Program { process, log }
    }

    pub(crate) fn await_children(&self, path: &str, count: usize) {
        let client = self.client();
        wait_until(path, || {
            let children = client.block_on(client.get_children(path));
            children.is_ok_and(|children| children.len() == count)
        });
    }
}

/// An example's process.
pub(crate) struct Program {
    process: Running,
    log: PathBuf,
}

impl Program {
    pub(crate) fn has_printed(&self, text: &str) -> bool {
        fs::read_to_string(&self.log).unwrap().contains(text)
    }

    /// Waits until the program has printed `text`.
    pub(crate) fn prints(mut self, text: &str) -> Self {
        wait_until(text, || self.process.has_ended() || self.has_printed(text));
        assert!(
            self.has_printed(text),
            "{text:?} is not in {:?}",
            fs::read_to_string(&self.log)
        );
        self
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Sends SIGSTOP, and waits until it has taken effect.
    pub(crate) fn pause(&self) {
        self.signal(Signal::STOP);
        wait_until("the program is paused", || is_paused(self.process.pid()));
    }

    /// Sends SIGCONT, and waits until the program has exited with any status.
    pub(crate) fn resume_until_exit(self) {
        self.signal(Signal::CONT);
        self.process.wait().expect("the program exits");
    }

    pub(crate) fn kill(self) {
        self.signal(Signal::KILL);
    }

    pub(crate) fn stop(self) {
        self.signal(Signal::TERM);
        self.exits_with(0);
    }

    pub(crate) fn exits_with(self, code: i32) {
        let status = self.process.wait().expect("the program exits");
        assert_eq!(
            status.code(),
            Some(code),
            "{:?}",
            fs::read_to_string(&self.log)
        );
    }
}

/// Returns an entry for the list of an embedded ensemble.
pub(crate) fn free_member() -> String {
    format!("127.0.0.1:{}:{};{}", free_port(), free_port(), free_port())
}

fn config(home: &Home, settings: &str) -> Config {
    let (data, port) = (home.data_dir(), free_port());
    let lines = format!(
        "dataDir={}\nclientPort={port}\nclientPortAddress=127.0.0.1\nadmin.enableServer=false\n\
         tickTime=200\nforceSync=no\n{settings}",
        data.display()
    );
    home.write("zoo.cfg", &lines);
    let mut config = Source::file(home.path("zoo.cfg")).load().unwrap().config;
    // Shortens the wait for a killed program's session.
    config.max_session_timeout = Some(Duration::from_secs(6));
    config
}
