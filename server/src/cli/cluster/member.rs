//! One server of a managed ensemble: runs commands on it, and queries its state.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use crate::cli::quote::quote;
use crate::{
    ServerId,
    admin::srvr,
    config::{Config, Member, bracketed, is_wildcard, look_up},
    platform,
    storage::RESTORING,
};

use super::{reconfigured::Reconfigured, remote::RemoteDir};
use crate::cli::{
    args::Options,
    background, pid_file, processes,
    server_files::{
        LOG_FILE, PER_SERVER_VARIABLES, PID_FILE, ServerFiles, create_private, read_utf8,
    },
    status::{self, StatePort},
};

/// The hint for a server whose `zoo.cfg` has changed since it started.
pub(super) const OUTDATED: &str =
    "not on the port in its zoo.cfg; run `cluster restart` to apply the changed file";

/// A local or remote server.
#[derive(Debug)]
pub(super) struct ManagedServer {
    pub(super) id: ServerId,
    /// Its `zoo.cfg` on this host.
    pub(super) file: PathBuf,
    pub(super) config: Config,
    pub(super) remote: Option<RemoteDir>,
    /// The connection error, if its host was unreachable when this command started.
    pub(super) unreachable: Option<String>,
    /// The length of its log file when this command started.
    log_start: u64,
}

/// The state of a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerState {
    Serves(Serving),
    /// Reachable but not serving, with the reason that it reports, if any.
    NotServing(String),
    /// Unreachable, with the error.
    Unreachable(String),
    /// Possibly running, but it cannot be queried for the given reason.
    Unknown(String),
}

/// The `srvr` fields of a serving server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Serving {
    pub(super) mode: String,
    pub(super) zxid: String,
    pub(super) connections: String,
    /// Whether it listens on a different port than its `zoo.cfg` specifies, which means that the
    /// file has changed since startup.
    pub(super) is_outdated: bool,
}

impl ServerState {
    /// Returns true if the server is the leader, or is standalone.
    pub(super) fn leads(&self) -> bool {
        let leading = |mode: &str| mode == "leader" || mode == "standalone";
        matches!(self, ServerState::Serves(serving) if leading(&serving.mode))
    }

    pub(super) fn serves(&self) -> bool {
        self.serving().is_some()
    }

    pub(super) fn serving(&self) -> Option<&Serving> {
        match self {
            ServerState::Serves(serving) => Some(serving),
            _ => None,
        }
    }

    /// Returns true if the server is serving with an outdated configuration.
    pub(super) fn is_outdated(&self) -> bool {
        matches!(self, ServerState::Serves(serving) if serving.is_outdated)
    }

    fn read(response: &str) -> ServerState {
        let field = |name| srvr::field(response, name).map(str::to_owned);
        match srvr::mode(response) {
            Some(mode) => ServerState::Serves(Serving {
                mode: mode.to_owned(),
                zxid: field("Zxid:").unwrap_or_default(),
                connections: field("Connections:").unwrap_or_default(),
                is_outdated: false,
            }),
            None => {
                ServerState::NotServing(response.lines().skip(1).collect::<Vec<_>>().join("; "))
            }
        }
    }
}

impl ManagedServer {
    pub(super) fn new(id: ServerId, file: PathBuf, remote: Option<RemoteDir>) -> ManagedServer {
        let files = ServerFiles::find(file.to_str(), &Options::default());
        // The server itself reports problems when it starts.
        let mut config = files.read().config;
        let mut unreachable = None;
        if let Some(remote) = &remote
            && let Ok(text) = read_utf8(&file)
        {
            match (Reconfigured::read(remote, &text), &mut config.ensemble) {
                (Ok(Some(now)), Some(ensemble)) => {
                    ensemble.version = now.members.version;
                    ensemble.members = now.members.members;
                }
                (Err(error), _) if error.kind() == io::ErrorKind::HostUnreachable => {
                    unreachable = Some(error.to_string());
                }
                _ => {}
            }
        }
        let log = fs::metadata(config.data_dir.join(LOG_FILE));
        ManagedServer {
            id,
            file,
            config,
            remote,
            unreachable,
            log_start: log.map_or(0, |log| log.len()),
        }
    }

    /// Copies the `zoo.cfg` to a remote server's host, preserving membership changes that
    /// `reconfig` made there. Fails if `myid` is wrong, or if it is missing, which may indicate
    /// data loss.
    pub(super) fn prepare(&self) -> io::Result<()> {
        if let Some(why) = &self.unreachable {
            return Err(io::Error::other(why.clone()));
        }
        if let Some(remote) = &self.remote {
            let mut text = read_utf8(&self.file)?;
            if let Some(now) = Reconfigured::read(remote, &text)? {
                text = now.put_into(&text);
            }
            let dir = quote(&remote.dir);
            let file = quote(remote.zoo_cfg());
            let line = format!("mkdir -p {dir} && umask 077 && cat > {file}");
            remote.feed(&line, &mut text.as_bytes())?;
        }
        let data = &self.config.data_dir;
        if data.as_os_str().is_empty() {
            // Startup fails and reports this.
            return Ok(());
        }
        if let Some(text) = self.read(&self.my_id())? {
            return self.compare_id(&text);
        }
        Err(io::Error::other(format!(
            "myid is missing in {}. Mount the disk that holds this directory. If the ensemble was \
             moved, update dataDir in {}. If the data is permanently lost, keep \
             db.autocreate=false in that file, so that the server synchronizes before it votes, \
             and write {} to myid",
            data.display(),
            self.file.display(),
            self.id
        )))
    }

    fn my_id(&self) -> PathBuf {
        self.config.data_dir.join("myid")
    }

    /// Fails if `text`, read from `myid`, is not this server's id: it would impersonate another
    /// member.
    fn compare_id(&self, text: &str) -> io::Result<()> {
        let id = self.id;
        let said = text.lines().next().unwrap_or_default().trim();
        if said.parse() == Ok(id.0) {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "{} contains {said:?}, but the directory server-{id} belongs to server {id}. Write \
             {id} to that file, unless the data belongs to another server",
            self.my_id().display()
        )))
    }

    /// Reads a small file on the server's host. Returns `None` if it is missing or empty.
    pub(super) fn read(&self, path: &Path) -> io::Result<Option<String>> {
        let text = match &self.remote {
            None => match read_utf8(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
                read => read?,
            },
            Some(remote) => {
                let path = quote(path);
                remote.run(&format!("if test -e {path}; then cat {path}; fi"))?
            }
        };
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// Builds a command that runs `quorate-server` on the server's host, with its `zoo.cfg`.
    pub(super) fn command(&self, arguments: &[&str]) -> io::Result<Command> {
        let mut command = match &self.remote {
            None => {
                let mut command = Command::new(std::env::current_exe()?);
                command.args(arguments).arg(&self.file);
                // These variables would make all local servers share the same files.
                for name in PER_SERVER_VARIABLES {
                    command.env_remove(name);
                }
                command
            }
            Some(remote) => {
                let mut words: Vec<String> = arguments.iter().map(quote).collect();
                words.push(quote(remote.zoo_cfg()));
                remote.command(&format!("quorate-server {}", words.join(" ")))
            }
        };
        command.stdin(Stdio::null());
        Ok(command)
    }

    /// Spawns `quorate-server` on the server's host, with its `zoo.cfg`.
    pub(super) fn run(&self, arguments: &[&str]) -> io::Result<Child> {
        let mut command = self.command(arguments)?;
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        let id = self.id;
        let child = command.spawn();
        child.map_err(|error| {
            io::Error::other(format!("server {id}: cannot run {command:?}: {error}"))
        })
    }

    /// Returns this server's entry in its own membership.
    fn entry(&self) -> Option<&Member> {
        let ensemble = self.config.ensemble.as_ref()?;
        ensemble.members.servers.get(&self.id)
    }

    /// Returns the client, quorum and election ports, where configured.
    pub(super) fn ports(&self) -> [Option<u16>; 3] {
        let own = self.entry().and_then(|member| member.addresses.first());
        [
            self.client_port().map(|port| port.port),
            own.map(|own| own.quorum_port),
            own.map(|own| own.election_port),
        ]
    }

    /// Returns the client port, if configured.
    fn client_port(&self) -> Option<StatePort<'_>> {
        let in_line = self.entry().and_then(|member| member.client.as_ref());
        match (in_line, self.config.client_port) {
            (Some(client), None) => Some(StatePort {
                bound: self.config.client_port_address,
                port: client.port,
                tls: None,
            }),
            _ => StatePort::of(&self.config),
        }
    }

    /// Returns the client address as `host:port`, if configured.
    pub(super) fn client_address(&self) -> Option<String> {
        let StatePort { bound, port, .. } = self.client_port()?;
        Some(self.address_of(bound, port))
    }

    /// Returns the secure client address, if configured.
    pub(super) fn secure_address(&self) -> Option<String> {
        let port = self.config.secure_client_port.filter(|port| *port != 0)?;
        Some(self.address_of(self.config.secure_client_port_address, port))
    }

    /// Returns the externally reachable address of a port that is bound to `bound`.
    fn address_of(&self, bound: Option<IpAddr>, port: u16) -> String {
        format!("{}:{port}", bracketed(&self.host_of(bound)))
    }

    /// Returns the externally reachable host of a port that is bound to `bound`.
    fn host_of(&self, bound: Option<IpAddr>) -> String {
        if let Some(address) = bound.filter(|address| !address.is_unspecified()) {
            return address.to_string();
        }
        let member = self.entry();
        let host = member.and_then(|member| member.addresses.first());
        let host = host.map(|address| address.host.as_str());
        let host = host.or(self.remote.as_ref().map(RemoteDir::address));
        host.unwrap_or("localhost").to_owned()
    }

    /// Queries the server's state.
    pub(super) fn query(&self) -> ServerState {
        let here = self.remote.is_none().then(|| self.pid()).flatten();
        if let Some(pid) = here.filter(|pid| processes::is_paused(*pid)) {
            let why = format!("it is paused; resume it with `kill -CONT {pid}`");
            return ServerState::Unknown(why);
        }
        if self.remote.is_none()
            && let Ok(Some(text)) = self.read(&self.my_id())
            && let Err(error) = self.compare_id(&text)
        {
            // With the wrong id, the client port would be another server's.
            return ServerState::Unknown(error.to_string());
        }
        let Some(port) = self.client_port() else {
            let why = "its zoo.cfg sets no clientPort";
            let unknown = || ServerState::Unknown(why.to_owned());
            return self.query_process().unwrap_or_else(unknown);
        };
        let address = self.address_of(port.bound, port.port);
        let found = look_up(&self.host_of(port.bound), port.port);
        let gone = |error: &io::Error| ServerState::Unreachable(format!("{address}: {error}"));
        let failed = match found.and_then(|found| port.query(&found)) {
            Ok(answer) => return ServerState::read(&answer),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                ServerState::Unknown(format!(
                    "{address} accepts only TLS clients, and the handshake with the server's own \
                     certificate failed: {error}. Set clientPort, with \
                     clientPortAddress=127.0.0.1 to keep it local"
                ))
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => gone(&error),
            // An unresponsive host will not respond on other ports either.
            Err(error) => return gone(&error),
        };
        self.query_process().unwrap_or(failed)
    }

    /// Queries the server on the port that its process actually listens on. Returns `None` if it is
    /// not serving.
    fn query_process(&self) -> Option<ServerState> {
        let said = match &self.remote {
            _ if self.unreachable.is_some() => return None,
            None => status::query_process(&self.config, self.pid()?)?.1,
            Some(_) => {
                let asked = self.command(&["status"]).ok()?.output().ok()?;
                String::from_utf8_lossy_owned(asked.stdout)
            }
        };
        let mut serving = ServerState::read(&said).serving()?.clone();
        serving.is_outdated = true;
        Some(ServerState::Serves(serving))
    }

    /// Returns the server's pid, if it is running.
    pub(super) fn pid(&self) -> Option<u32> {
        let path = self.config.data_dir.join(PID_FILE);
        match &self.remote {
            _ if self.unreachable.is_some() => None,
            None => pid_file::server(&path),
            Some(remote) => {
                let said = remote.run(&format!("cat {}", quote(path)));
                said.ok()?.trim().parse().ok()
            }
        }
    }

    /// Describes how to stop a running server whose pid file is missing.
    pub(super) fn without_pid(&self) -> String {
        let file = self.config.data_dir.join(PID_FILE);
        let port = self.client_port().filter(|_| self.remote.is_none());
        let process = port.map_or_else(
            || "its process on that host".to_owned(),
            |at| processes::holders(at.port),
        );
        format!(
            "it is running, but {} is missing; stop {process} with `kill`",
            file.display()
        )
    }

    /// Returns the path of the staged backup, which blocks startup during a restore.
    pub(super) fn restoring(&self) -> PathBuf {
        self.config.data_dir.join(RESTORING)
    }

    /// Returns true if a staged backup blocks startup.
    pub(super) fn is_held(&self) -> io::Result<bool> {
        let held = self.restoring();
        let Some(remote) = &self.remote else {
            return held.try_exists();
        };
        remote.has(&held)
    }

    /// Durably stages a backup on the server, which blocks it from starting with its old data.
    pub(super) fn hold(&self, backup: &Path) -> io::Result<()> {
        let held = self.restoring();
        // `backup` may be the file that an earlier attempt staged, so copy and rename.
        let part = held.with_extension("part");
        let Some(remote) = &self.remote else {
            let copied = create_private(&part)
                .and_then(|mut copy| {
                    io::copy(&mut File::open(backup)?, &mut copy)?;
                    copy.sync_all()
                })
                .and_then(|()| fs::rename(&part, &held))
                .and_then(|()| platform::sync_dir(&self.config.data_dir));
            return copied.map_err(|error| {
                let _ = fs::remove_file(&part);
                io::Error::other(format!("{}: {error}", held.display()))
            });
        };
        let [part, held] = [part, held].map(quote);
        let line = format!(
            "umask 077 && cat > {part} && sync && mv -f {part} {held} && sync \
             || {{ rm -f {part}; exit 1; }}"
        );
        remote.feed(&line, &mut File::open(backup)?).map(drop)
    }

    /// Removes the staged backup, so that the server can start with its old data.
    pub(super) fn release(&self) -> io::Result<()> {
        let held = self.restoring();
        match &self.remote {
            None => match fs::remove_file(&held) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            },
            Some(remote) => remote.run(&format!("rm -f {}", quote(held))).map(drop),
        }
    }

    /// Returns true if the server is running. This is a best guess for a remote server.
    pub(super) fn runs(&self) -> bool {
        match self.query() {
            ServerState::Serves(_) | ServerState::NotServing(_) => true,
            // A crashed server leaves a stale pid file, which can only be detected locally.
            ServerState::Unreachable(_) => self.remote.is_none() && self.pid().is_some(),
            ServerState::Unknown(_) => self.pid().is_some(),
        }
    }

    /// Returns true if the process is known to have exited. Always false for a remote server.
    pub(super) fn has_ended(&self) -> bool {
        self.remote.is_none() && self.pid().is_none()
    }

    /// Returns the URL of a local server's web console, if it has one. The port may have been picked
    /// at startup, so it is taken from the log.
    pub(super) fn console_url(&self) -> Option<String> {
        let has_console = self.remote.is_none() && self.config.admin_console_enabled;
        let pid = has_console.then(|| self.pid())??;
        let log = BufReader::new(File::open(self.config.data_dir.join(LOG_FILE)).ok()?);
        let logged = log.lines().map_while(Result::ok).filter_map(|line| {
            let (_, rest) = line.split_once(": serving admin requests address=")?;
            rest.split(' ').next()?.parse::<SocketAddr>().ok()
        });
        let port = logged.last()?.port();
        let mut open = processes::addresses_of(pid).into_iter();
        let address = open.find(|address| address.port() == port)?;
        let is_secure = self.config.admin_force_https;
        let scheme = if is_secure { "https" } else { "http" };
        let address = self.address_of(Some(address.ip()), port);
        Some(format!("{scheme}://{address}/console"))
    }

    /// Returns the last lines logged since this command started, or the error from reading them.
    pub(super) fn log_tail(&self) -> String {
        let log = self.config.data_dir.join(LOG_FILE);
        let read = match &self.remote {
            _ if self.unreachable.is_some() => return String::new(),
            None => background::log_tail(&log, self.log_start),
            Some(remote) => remote.run(&format!("tail {}", quote(&log))),
        };
        read.unwrap_or_else(|error| format!("{}: {error}", log.display()))
    }
}

/// Queries a member that has no local directory. Also returns its client address, if its `server.N`
/// line has one.
pub(super) fn query_unmanaged(member: &Member) -> (Option<String>, ServerState) {
    let (Some(client), Some(own)) = (&member.client, member.addresses.first()) else {
        let why = "it has no local directory, and its server line has no client address";
        return (None, ServerState::Unknown(why.to_owned()));
    };
    let host = if is_wildcard(&client.host) {
        &own.host
    } else {
        &client.host
    };
    let found = look_up(host, client.port);
    let answer = found.and_then(|found| status::query(&found));
    let state = match answer {
        Ok(answer) => ServerState::read(&answer),
        Err(error) => ServerState::Unreachable(error.to_string()),
    };
    (Some(format!("{}:{}", bracketed(host), client.port)), state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_state_is_parsed_from_srvr_output() {
        let answer = "Zookeeper version: 3.9.4\nConnections: 2\nZxid: 0x100000007\nMode: leader\n";
        let state = ServerState::read(answer);
        assert!(state.leads());
        let serving = state.serving().unwrap();
        assert_eq!([&serving.zxid, &serving.connections], ["0x100000007", "2"]);
        let refusal = "This ZooKeeper instance is not currently serving requests\n";
        let waits = |why: &str| ServerState::NotServing(why.to_owned());
        assert_eq!(ServerState::read(refusal), waits(""));
        let refusal = format!("{refusal}server 2: another password\nserver 3: no TLS\n");
        assert_eq!(
            ServerState::read(&refusal),
            waits("server 2: another password; server 3: no TLS")
        );
        assert!(ServerState::read("Mode: observer").serves());
        assert!(!ServerState::read("Mode: observer").leads());
    }
}
