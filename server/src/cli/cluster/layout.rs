//! The directory layout of an ensemble: one subdirectory per server (`server-1`, `server-2`, …),
//! each with a `zoo.cfg` that is generated once and may then be edited.

use std::{
    fmt::{self, Write as _},
    fs,
    io::{self, ErrorKind, Write as _},
    net::{IpAddr, TcpListener},
    path::{Path, PathBuf},
};

use crate::cli::quote::quote;
use crate::{
    ServerId,
    config::{bracketed, look_up},
    storage::{INITIALIZE, VERSION_DIR},
};

use super::{concurrent::concurrently, hosts, member::ManagedServer, remote::RemoteDir};
use crate::cli::{
    args::{ClusterLocation, ClusterPlan},
    processes,
    server_files::{absolute, cannot, create_private},
};

/// The default ports of a new ensemble.
pub(super) const CLIENT_PORT: u16 = 2181;
const QUORUM_PORT: u16 = 2888;
const ELECTION_PORT: u16 = 3888;

/// Returns the servers that have a `zoo.cfg`, sorted by id.
pub(super) fn open(location: &ClusterLocation) -> io::Result<Vec<ManagedServer>> {
    let mut remotes = hosts::read(location)?;
    let mut found = Vec::new();
    let entries = match fs::read_dir(&location.dir) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(cannot("read", &location.dir, &error)),
    };
    for entry in entries {
        let path = entry?.path();
        let id = path.file_name().and_then(|name| id_of(name.to_str()?));
        let file = path.join("zoo.cfg");
        if let Some(id) = id.filter(|_| file.is_file()) {
            found.push((id, file, remotes.remove(&id)));
        }
    }
    found.sort_by_key(|(id, ..)| *id);
    Ok(concurrently(found, |(id, file, remote)| {
        ManagedServer::new(id, file, remote)
    }))
}

fn id_of(directory: &str) -> Option<ServerId> {
    let id = directory.strip_prefix("server-")?.parse().ok()?;
    Some(ServerId(id))
}

/// Writes the files of a new ensemble. Data directories come first, so that a `zoo.cfg` without one
/// always indicates lost data, which is never replaced with an empty directory.
pub(super) fn create(
    location: &ClusterLocation,
    plan: &ClusterPlan,
    client_port: u16,
    settings: &[Line],
) -> io::Result<()> {
    let servers = if plan.hosts.is_empty() {
        on_this_host(&absolute(&location.dir), plan, client_port)?
    } else {
        on_hosts(location, plan, client_port)?
    };
    // The servers may outlive this directory, and some may have lost their disks since.
    let mut is_new = true;
    for server in &servers {
        is_new &= !server.has_run_as_member()?;
    }
    for server in &servers {
        server.create_data(is_new)?;
    }
    let mut created = Vec::new();
    write_settings(location, &servers, settings, &mut created).inspect_err(|_| {
        // The next `cluster start` would take some of the files for the whole ensemble.
        for file in &created {
            let _ = fs::remove_file(file);
        }
    })
}

/// Writes every `zoo.cfg` and the list of hosts, and adds each `zoo.cfg` to `created`.
fn write_settings(
    location: &ClusterLocation,
    servers: &[NewServer],
    settings: &[Line],
    created: &mut Vec<PathBuf>,
) -> io::Result<()> {
    for server in servers {
        let dir = location.dir.join(format!("server-{}", server.id));
        create_dir(&dir)?;
        let text = zoo_cfg(server, servers)?;
        let own = metrics_port(server, settings);
        let lines = settings.iter().chain(&own);
        let text = lines.fold(text, |text, line| line.put_into(&text));
        // The settings may include passwords.
        let file = dir.join("zoo.cfg");
        let written = create_private(&file).and_then(|mut out| {
            created.push(file.clone());
            out.write_all(text.as_bytes())
        });
        written.map_err(|error| cannot("write", &file, &error))?;
    }
    let hosts: String = servers
        .iter()
        .filter_map(|server| Some((server, server.remote.as_ref()?)))
        .map(|(server, remote)| format!("{} {} {}\n", server.id, remote.host, remote.dir))
        .collect();
    if !hosts.is_empty() {
        let heading = "# Remote servers: id, ssh host, directory on that host.\n";
        write(
            &location.dir.join(hosts::FILE),
            &format!("{heading}{hosts}"),
        )?;
    }
    Ok(())
}

/// Returns a separate Prometheus port for a local server, if `settings` would give all of them the
/// default one.
fn metrics_port(server: &NewServer, settings: &[Line]) -> Option<Line> {
    const DEFAULT: usize = 7000;
    let has = |key: &str| settings.iter().any(|line| line.key == key);
    let is_shared = server.remote.is_none()
        && has("metricsProvider.className")
        && !has("metricsProvider.httpPort")
        && !has("metricsProvider.httpsPort");
    is_shared.then(|| Line {
        key: "metricsProvider.httpPort".to_owned(),
        value: (DEFAULT + server.id - 1).to_string(),
    })
}

/// A setting as a line of `zoo.cfg`.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) key: String,
    pub(super) value: String,
}

impl Line {
    /// Returns the effective (last) line of `file` that sets this key, if any.
    pub(super) fn existing_in<'a>(&self, file: &'a str) -> Option<&'a str> {
        let bare = |key: &str| key.trim_prefix("zookeeper.").to_owned();
        let sets = |line: &&str| {
            let mut words = line.trim_start().split(['=', ':', ' ', '\t']);
            words.next().map(bare) == Some(bare(&self.key))
        };
        file.lines().rfind(sets)
    }

    /// Returns true if `other` equals this line, ignoring whitespace.
    pub(super) fn is_like(&self, other: &str) -> bool {
        let without_blanks = |text: &str| text.split_whitespace().collect::<String>();
        without_blanks(other) == without_blanks(&self.to_string())
    }

    /// Returns `file` with this line appended, and any line with the same key removed.
    pub(super) fn put_into(&self, file: &str) -> String {
        let is_other = |line: &&str| {
            line.split_once('=')
                .is_none_or(|(other, _)| other != self.key)
        };
        let own = self.to_string();
        let lines = file.lines().filter(is_other).chain([own.as_str()]);
        lines.flat_map(|line| [line, "\n"]).collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A backslash starts an escape sequence in a properties file.
        write!(f, "{}={}", self.key, self.value.replace('\\', "\\\\"))
    }
}

/// A server of a new ensemble.
struct NewServer {
    id: usize,
    /// The host that peers connect to.
    host: String,
    /// Whether the client port binds only to `host`, instead of all addresses.
    bound: bool,
    ports: ServerPorts,
    /// The AdminServer's port, unless the server has the default one to itself.
    admin_port: Option<u16>,
    data: PathBuf,
    remote: Option<RemoteDir>,
}

impl NewServer {
    /// Returns this server's `server.N` line.
    fn line(&self) -> String {
        let id = self.id;
        let host = bracketed(&self.host);
        let ports = self.ports;
        let client = if self.bound {
            format!("{host}:{}", ports.client)
        } else {
            ports.client.to_string()
        };
        format!(
            "server.{id}={host}:{}:{};{client}\n",
            ports.quorum, ports.election
        )
    }

    /// Returns whether its data directory has belonged to an ensemble.
    fn has_run_as_member(&self) -> io::Result<bool> {
        let epoch = self.data.join(VERSION_DIR).join("currentEpoch");
        match &self.remote {
            Some(remote) => remote.has(&epoch),
            None => epoch.try_exists(),
        }
    }

    /// Creates the data directory with its `myid`, unless that exists. If the ensemble `is_new`, it
    /// also gets the file `initialize`.
    fn create_data(&self, is_new: bool) -> io::Result<()> {
        let id = self.id;
        let my_id = self.data.join("myid");
        let new = self.data.join(INITIALIZE);
        let Some(remote) = &self.remote else {
            if my_id.exists() {
                return Ok(());
            }
            create_dir(&self.data)?;
            if is_new {
                write(&new, "")?;
            }
            return write(&my_id, &format!("{id}\n"));
        };
        let [data, my_id, new] = [&self.data, &my_id, &new].map(quote);
        let mark = if is_new { &format!(": > {new}") } else { ":" };
        let line = format!(
            "mkdir -p {data} && {{ test -e {my_id} || {{ {mark} && echo {id} > {my_id}; }}; }}"
        );
        remote.run(&line).map(drop)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ServerPorts {
    client: u16,
    quorum: u16,
    election: u16,
}

fn on_this_host(dir: &Path, plan: &ClusterPlan, client_port: u16) -> io::Result<Vec<NewServer>> {
    let nodes = usize::from(plan.nodes.unwrap_or(3));
    let mut taken = Vec::new();
    let mut choose = |name: &str, base: u16| -> io::Result<Vec<u16>> {
        let ports = (0..nodes).map(|index| free_port(&plan.host, name, base, index, &mut taken));
        ports.collect()
    };
    let client = choose("client", client_port)?;
    let quorum = choose("quorum", plan.quorum_port.unwrap_or(QUORUM_PORT))?;
    let election = choose("election", plan.election_port.unwrap_or(ELECTION_PORT))?;
    // An open console finds a restarted server only if the port stays the same.
    let admin = choose("admin", 0)?;
    let servers = (0..nodes).map(|index| NewServer {
        id: index + 1,
        host: plan.host.clone(),
        bound: true,
        ports: ServerPorts {
            client: client[index],
            quorum: quorum[index],
            election: election[index],
        },
        admin_port: Some(admin[index]),
        data: dir.join(format!("server-{}", index + 1)).join("data"),
        remote: None,
    });
    Ok(servers.collect())
}

/// Binds port `base + index`, and keeps the listener in `taken` so that no port is chosen twice.
fn free_port(
    host: &str,
    name: &str,
    base: u16,
    index: usize,
    taken: &mut Vec<TcpListener>,
) -> io::Result<u16> {
    let port = match base {
        0 => Some(0),
        base => u16::try_from(index)
            .ok()
            .and_then(|index| base.checked_add(index)),
    };
    let port = port.ok_or_else(|| {
        io::Error::other(format!(
            "port {base} + {index} is out of range; choose a lower --{name}-port"
        ))
    })?;
    let bound = look_up(host, port).and_then(|found| processes::bind_unless_served(&found));
    let listener = bound.map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => io::Error::other(format!(
            "the {name} port {port} of server {} is in use by {}; choose another with \
             --{name}-port (0 picks free ports)",
            index + 1,
            processes::holders(port)
        )),
        _ => io::Error::other(format!(
            "cannot listen on {host}:{port}: {error}; see --host and --{name}-port"
        )),
    })?;
    let port = listener.local_addr()?.port();
    taken.push(listener);
    Ok(port)
}

fn on_hosts(
    location: &ClusterLocation,
    plan: &ClusterPlan,
    client_port: u16,
) -> io::Result<Vec<NewServer>> {
    let ports = ServerPorts {
        client: client_port,
        quorum: plan.quorum_port.unwrap_or(QUORUM_PORT),
        election: plan.election_port.unwrap_or(ELECTION_PORT),
    };
    if [ports.client, ports.quorum, ports.election].contains(&0) {
        return Err(io::Error::other(
            "port 0 is only supported for local servers; specify the ports of remote servers",
        ));
    }
    let servers = plan.hosts.iter().zip(1..).map(|(target, id)| {
        let dir = location.dir.join(format!("server-{id}"));
        let remote = RemoteDir::found(&location.ssh, target, text(&dir)?)?;
        let host = remote.address().to_owned();
        Ok(NewServer {
            id,
            // Bind only to a literal IP address: a name may resolve to loopback on its own host.
            bound: host.parse::<IpAddr>().is_ok(),
            host,
            ports,
            admin_port: None,
            data: Path::new(&remote.dir).join("data"),
            remote: Some(remote),
        })
    });
    servers.collect()
}

/// Generates one server's `zoo.cfg`, which is also valid for Apache ZooKeeper.
fn zoo_cfg(server: &NewServer, all: &[NewServer]) -> io::Result<String> {
    let NewServer { id, host, .. } = server;
    let location = match &server.remote {
        Some(remote) => format!(
            "on host {}; every `cluster start` copies this file there",
            remote.host
        ),
        None => "on this host".to_owned(),
    };
    let mut file = format!(
        "# Server {id} of {}, {location}.\n\
         # Generated once by `quorate-server cluster start`; your edits are preserved.\n\
         # `quorate-server settings` explains every key.\n\
         \n\
         # Snapshots, transaction log and the myid file, which holds this server's id: {id}\n\
         {}\n\
         # After data loss, synchronize from the other servers before voting\n\
         db.autocreate=false\n\
         \n\
         # Hours between purges of old snapshots and logs\n\
         autopurge.purgeInterval=24\n\
         \n\
         # Four-letter words that the console, `quorate-cli doctor` and `top` need\n\
         4lw.commands.whitelist=mntr,conf,cons,load,wchl\n",
        all.len(),
        Line {
            key: "dataDir".to_owned(),
            value: text(&server.data)?.to_owned(),
        }
    );
    if let Some(port) = server.admin_port {
        let _ = write!(file, "\n# AdminServer port\nadmin.serverPort={port}\n");
    }
    if let [_] = all {
        let port = server.ports.client;
        let _ = write!(file, "\n# Client port\nclientPort={port}\n");
        if server.bound {
            let _ = writeln!(file, "clientPortAddress={host}");
        }
        return Ok(file);
    }
    let lines: String = all.iter().map(NewServer::line).collect();
    let _ = write!(
        file,
        "\n\
         # The tick in ms; the ticks allowed for a follower to connect and synchronize;\n\
         # and the ticks that it may lag behind afterwards\n\
         tickTime=2000\n\
         initLimit=10\n\
         syncLimit=5\n\
         \n\
         # The members, as host:quorumPort:electionPort;clientAddress.\n\
         # Identical in every zoo.cfg\n\
         {lines}"
    );
    Ok(file)
}

fn text(path: &Path) -> io::Result<&str> {
    let shown = path.display();
    path.to_str()
        .ok_or_else(|| io::Error::other(format!("{shown} is not UTF-8; choose another --dir")))
}

pub(super) fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path).map_err(|error| cannot("create", path, &error))
}

/// Writes a file. After a failure, it tries to restore the old content, or removes a new file.
pub(super) fn write(path: &Path, text: &str) -> io::Result<()> {
    let written = match fs::read(path) {
        Ok(old) => overwrite(path, text.as_bytes()).inspect_err(|_| drop(overwrite(path, &old))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            fs::write(path, text).inspect_err(|_| drop(fs::remove_file(path)))
        }
        Err(error) => Err(error),
    };
    written.map_err(|error| cannot("write", path, &error))
}

/// Writes a file in place, which keeps its owner and works for a bind mount. The file is truncated
/// last, so that the old content still has its space if the disk is full.
fn overwrite(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).open(path)?;
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_all().or_else(|error| match error.kind() {
        // Some file systems do not support fsync. The servers' data may be on another one.
        io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quorate_testkit::ports;

    use crate::config::Source;

    use super::*;

    #[test]
    fn write_changes_the_file_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("zoo.cfg");
        let link = dir.path().join("link");
        write(&file, "a long first content").unwrap();
        fs::hard_link(&file, &link).unwrap();
        write(&file, "short").unwrap();
        assert_eq!(fs::read_to_string(link).unwrap(), "short");
    }

    fn plan(nodes: u16, port: u16) -> ClusterPlan {
        ClusterPlan {
            nodes: Some(nodes),
            hosts: Vec::new(),
            host: "127.0.0.1".to_owned(),
            quorum_port: Some(port),
            election_port: Some(0),
        }
    }

    #[test]
    fn generated_configuration_loads_without_warnings() {
        let dir = tempfile::TempDir::new().unwrap();
        let location = ClusterLocation {
            dir: dir.path().join("a \\ b"),
            ssh: String::new(),
        };
        create(&location, &plan(5, 0), 0, &[]).unwrap();
        let members = open(&location).unwrap();
        let ids: Vec<_> = members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [1, 2, 3, 4, 5]);
        let mut ports = BTreeSet::new();
        for member in &members {
            let loaded = Source::file(&member.file).load().unwrap();
            assert!(loaded.notices.is_empty(), "{:?}", loaded.notices);
            let ensemble = loaded.config.ensemble.unwrap();
            assert_eq!(ensemble.my_id, member.id);
            assert_eq!(ensemble.members.voters().count(), 5);
            let own = &ensemble.members.servers[&member.id].addresses[0];
            ports.extend([own.quorum_port, own.election_port]);
            ports.insert(loaded.config.client_port.unwrap());
            ports.insert(loaded.config.admin_port.unwrap());
        }
        assert_eq!(ports.len(), 20, "{ports:?}");
    }

    #[test]
    fn empty_server_beside_a_former_member_is_not_declared_new() {
        let dir = tempfile::TempDir::new().unwrap();
        let location = ClusterLocation {
            dir: dir.path().to_owned(),
            ssh: String::new(),
        };
        let kept = dir.path().join("server-3/data/version-2");
        create_dir(&kept).unwrap();
        write(&kept.join("currentEpoch"), "4").unwrap();
        create(&location, &plan(3, 0), 0, &[]).unwrap();
        let empty = dir.path().join("server-1/data");
        assert!(empty.join("myid").exists() && !empty.join(INITIALIZE).exists());
    }

    #[test]
    fn local_servers_get_distinct_metrics_ports() {
        let dir = tempfile::TempDir::new().unwrap();
        let location = ClusterLocation {
            dir: dir.path().to_owned(),
            ssh: String::new(),
        };
        let provider = Line {
            key: "metricsProvider.className".to_owned(),
            value: "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider".to_owned(),
        };
        create(&location, &plan(2, 0), 0, &[provider]).unwrap();
        let port = |member: &ManagedServer| member.config.prometheus_address().unwrap().port();
        let ports: Vec<u16> = open(&location).unwrap().iter().map(port).collect();
        assert_eq!(ports, [7000, 7001]);
    }

    #[test]
    fn ports_in_use_or_out_of_range_are_reported() {
        let dir = tempfile::TempDir::new().unwrap();
        let location = ClusterLocation {
            dir: dir.path().to_owned(),
            ssh: String::new(),
        };
        let said = |plan| create(&location, &plan, 0, &[]).unwrap_err().to_string();
        // The message names the listeners on all addresses, so no other test may get this port.
        let port = ports::free_port();
        let _taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let error = said(plan(1, port));
        assert!(error.contains(&format!(
            "quorum port {port} of server 1 is in use by process"
        )));
        assert!(error.contains("--quorum-port"), "{error}");
        assert!(said(plan(2, u16::MAX)).contains("port 65535 + 1 is out of range"));
        assert!(open(&location).unwrap().is_empty());
    }
}
