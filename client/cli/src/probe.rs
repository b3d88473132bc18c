//! What servers tell about themselves when they are asked by four-letter words (spec: client
//! protocol, section 14).

use std::collections::BTreeMap;
use std::io;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join_all, select_ok};
use quorate_client::rustls::pki_types::{CertificateDer, ServerName};
use quorate_client::rustls::{self, ClientConfig};
use quorate_client::{ConnectString, EnsembleMember, Error, TlsOptions};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::shell::{Failure, Shell};

/// How long a server may take to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// The most bytes read of an answer. A connection takes about 250.
const MAX_ANSWER: u64 = 1 << 26;

/// A server of the ensemble.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Server {
    /// The address for clients, `host:port`.
    pub(crate) address: String,
    /// The number in the configuration, if it is known.
    pub(crate) id: Option<i64>,
    /// Whether it is an observer, as far as that is known.
    pub(crate) is_observer: bool,
}

/// The servers that can be asked.
pub(crate) struct Known {
    pub(crate) servers: Vec<Server>,
    /// The members of the ensemble whose addresses for clients the configuration lacks, unless there is a
    /// server for each member.
    pub(crate) without_address: Vec<EnsembleMember>,
    /// The number of voters, if the members are known.
    pub(crate) voters: Option<usize>,
    /// Why the members are not known, if they are not.
    pub(crate) unknown: Option<Failure>,
}

/// Asks servers.
#[derive(Clone)]
pub(crate) struct Prober {
    tls: Option<Arc<ClientConfig>>,
}

/// The answer to a word.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answered {
    Text(String),
    /// The server has no leader. It may say why.
    NotServing(String),
    /// `4lw.commands.whitelist` does not have the word.
    NotAllowed,
}

impl Answered {
    fn new(text: String) -> Self {
        if text.contains("is not executed because it is not in the whitelist") {
            Answered::NotAllowed
        } else if text.contains("is not currently serving requests") {
            let reasons: Vec<&str> = text.lines().skip(1).collect();
            Answered::NotServing(reasons.join("; "))
        } else {
            Answered::Text(text)
        }
    }

    /// Returns the text; `None` if the server does not tell it.
    pub(crate) fn text(&self) -> Option<&str> {
        match self {
            Answered::Text(text) => Some(text),
            _ => None,
        }
    }
}

impl Prober {
    pub(crate) fn new(shell: &Shell) -> Result<Self, Failure> {
        Ok(Prober::with_tls(shell.settings.tls.as_ref())?)
    }

    pub(crate) fn with_tls(tls: Option<&TlsOptions>) -> Result<Self, Error> {
        let tls = tls.map(TlsOptions::config).transpose()?;
        Ok(Prober {
            tls: tls.map(Arc::new),
        })
    }

    /// Sends a word to a server and returns its answer.
    pub(crate) async fn ask(&self, address: &str, word: &str) -> io::Result<Answered> {
        let asked = async {
            let stream = TcpStream::connect(address).await?;
            match &self.tls {
                None => talk(stream, word).await,
                Some(tls) => talk(secure(tls, address, stream).await?, word).await,
            }
        };
        let silent = || {
            let error = format!("no answer within {} s", PATIENCE.as_secs());
            io::Error::new(io::ErrorKind::TimedOut, error)
        };
        timeout(PATIENCE, asked).await.map_err(|_| silent())?
    }

    /// Returns the certificate of a server; `None` without TLS.
    pub(crate) async fn certificate(
        &self,
        address: &str,
    ) -> io::Result<Option<CertificateDer<'static>>> {
        let Some(tls) = &self.tls else {
            return Ok(None);
        };
        let asked = async {
            let stream = secure(tls, address, TcpStream::connect(address).await?).await?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            Ok(chain.first().cloned())
        };
        timeout(PATIENCE, asked).await?
    }
}

async fn secure(
    tls: &Arc<ClientConfig>,
    address: &str,
    stream: TcpStream,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).to_owned();
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::clone(tls))
        .connect(name, stream)
        .await
}

async fn talk(mut stream: impl AsyncRead + AsyncWrite + Unpin, word: &str) -> io::Result<Answered> {
    stream.write_all(word.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::new();
    match stream.take(MAX_ANSWER).read_to_end(&mut answer).await {
        // Not every server ends TLS before it closes the connection.
        Err(error) if answer.is_empty() => Err(error),
        _ => Ok(Answered::new(String::from_utf8_lossy(&answer).into_owned())),
    }
}

/// Returns the addresses in a connect string, as `host:port`.
pub(crate) fn addresses(servers: &str) -> Result<Vec<String>, Error> {
    let servers: ConnectString = servers.parse()?;
    let address = |(host, port): (&str, u16)| {
        if host.contains(':') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    };
    Ok(servers.servers().map(address).collect())
}

/// Returns the servers that the shell knows, and the other members of their ensemble if they tell
/// them.
pub(crate) async fn servers(shell: &Shell, prober: &Prober) -> Result<Known, Failure> {
    let given = addresses(&shell.settings.servers)?.into_iter();
    let given = given.map(|address| Server {
        address,
        id: None,
        is_observer: false,
    });
    let mut servers: Vec<Server> = given.collect();
    let is_secure = shell.settings.tls.is_some();
    let (all, unknown) = match shell
        .settings
        .explaining(members(shell, prober, &servers))
        .await
    {
        Ok(members) => (members, None),
        Err(failure) => (Vec::new(), Some(failure)),
    };
    // Whoever names them all may have reasons to use other addresses than the members themselves.
    let names_all = servers.len() >= all.len();
    let voters = all.iter().filter(|member| !member.is_observer).count();
    let (mut members, mut without_address) = (Vec::new(), Vec::new());
    for member in all {
        let address = if is_secure {
            &member.secure_client
        } else {
            &member.client
        };
        match address {
            Some(address) => members.push(Server {
                address: address.clone(),
                id: Some(member.id),
                is_observer: member.is_observer,
            }),
            None if names_all => {}
            None => without_address.push(member),
        }
    }
    let addresses = join_all(servers.iter().map(|server| resolve(&server.address))).await;
    for member in members {
        let address = resolve(&member.address).await;
        let known = addresses.iter().position(|known| {
            let mut known = known.iter();
            known.any(|known| address.contains(known))
        });
        match known {
            Some(known) => {
                let address = std::mem::take(&mut servers[known].address);
                servers[known] = Server { address, ..member };
            }
            None if names_all => {}
            None => servers.push(member),
        }
    }
    Ok(Known {
        servers,
        without_address,
        voters: Some(voters).filter(|voters| *voters > 0),
        unknown,
    })
}

/// Returns the members of the ensemble, as the first server that answers knows them: others may be silent.
async fn members(
    shell: &Shell,
    prober: &Prober,
    servers: &[Server],
) -> Result<Vec<EnsembleMember>, Failure> {
    let answers = async |server: &Server| match prober.ask(&server.address, "srvr").await {
        Ok(Answered::Text(_) | Answered::NotAllowed) => Ok(server.address.clone()),
        _ => Err(()),
    };
    let first = select_ok(servers.iter().map(|server| Box::pin(answers(server)))).await;
    let Ok((first, _)) = first else {
        return members_without_leader(prober, servers).await;
    };
    let builder = shell.builder().connect_timeout(PATIENCE).read_only(true);
    let client = builder.connect(&first).await?;
    let config = timeout(PATIENCE, client.get_config()).await;
    let _ = timeout(PATIENCE, client.close()).await;
    let late = |_| Failure::Refused(format!("no answer within {PATIENCE:?}"));
    Ok(config.map_err(late)??.members)
}

/// Returns the members as a server knows them that has no leader, and so no sessions.
async fn members_without_leader(
    prober: &Prober,
    servers: &[Server],
) -> Result<Vec<EnsembleMember>, Failure> {
    let told = async |server: &Server| {
        let conf = prober.ask(&server.address, "conf").await.map_err(drop)?;
        match EnsembleMember::all_in(conf.text().unwrap_or_default()) {
            members if members.is_empty() => Err(()),
            members => Ok(members),
        }
    };
    let told = select_ok(servers.iter().map(|server| Box::pin(told(server)))).await;
    let unknown = |()| Failure::Refused("no server serves, or answers `conf`".to_owned());
    told.map(|(members, _)| members).map_err(unknown)
}

/// Checks that a member runs whose address for clients is not known: it listens for elections then.
pub(crate) async fn check_runs(member: &EnsembleMember) -> io::Result<()> {
    let mut failure = io::ErrorKind::InvalidInput.into();
    for address in member.address.split('|') {
        // The port for followers, which only the leader may have open, is between host and port.
        let ports = address
            .rsplit_once(':')
            .map(|(rest, port)| (rest.rsplit_once(':'), port));
        let Some((Some((host, _)), port)) = ports else {
            continue;
        };
        match timeout(PATIENCE, TcpStream::connect(format!("{host}:{port}"))).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => failure = error,
            Err(late) => failure = late.into(),
        }
    }
    Err(failure)
}

async fn resolve(address: &str) -> Vec<std::net::SocketAddr> {
    let found = timeout(PATIENCE, lookup_host(address)).await;
    found.map_or_else(
        |_| Vec::new(),
        |found| found.into_iter().flatten().collect(),
    )
}

/// What a server has told at a moment.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    /// The metrics by their names in `mntr`, without `zk_`, and `zxid`.
    metrics: BTreeMap<String, String>,
    /// Whether `mntr` is allowed.
    pub(crate) is_complete: bool,
    /// The connections of its clients, if `cons` is allowed.
    pub(crate) connections: Option<Vec<Connection>>,
}

/// Why there is no sample.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Absent {
    #[error("no leader")]
    NotServing(String),
    #[error("unreachable: {0}")]
    Unreachable(io::Error),
}

impl Absent {
    /// Returns true if the server has taken the connection, and did not answer in time.
    pub(crate) fn is_silent(&self) -> bool {
        matches!(self, Absent::Unreachable(error) if error.kind() == io::ErrorKind::TimedOut)
    }

    /// Returns what TLS finds wrong, if that is why.
    pub(crate) fn tls_error(&self) -> Option<&rustls::Error> {
        match self {
            Absent::Unreachable(error) => error.get_ref()?.downcast_ref(),
            Absent::NotServing(_) => None,
        }
    }
}

impl Prober {
    /// Asks a server about everything that changes.
    pub(crate) async fn sample(&self, address: &str) -> Result<Sample, Absent> {
        let ask = async |word| self.ask(address, word).await.map_err(Absent::Unreachable);
        let (srvr, mntr, cons) = futures::join!(ask("srvr"), ask("mntr"), ask("cons"));
        let mut metrics = match srvr? {
            Answered::Text(text) => from_srvr(&text),
            Answered::NotAllowed => BTreeMap::new(),
            Answered::NotServing(reason) => return Err(Absent::NotServing(reason)),
        };
        let mntr = mntr?;
        metrics.extend(mntr.text().into_iter().flat_map(from_mntr));
        Ok(Sample {
            at: Instant::now(),
            metrics,
            is_complete: mntr.text().is_some(),
            connections: cons?.text().map(|text| connections(text).collect()),
        })
    }
}

impl Sample {
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.metrics.get(name).map(String::as_str)
    }

    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        self.text(name)?.parse().ok()
    }

    /// Returns the last transaction that the server has applied.
    pub(crate) fn zxid(&self) -> Option<i64> {
        zxid(self.text("zxid")?)
    }

    /// Returns the digests of all data after some transactions. Only Quorate's servers tell them.
    pub(crate) fn digests(&self) -> impl Iterator<Item = (i64, String)> {
        // Those of release 0.1 have them in one text.
        let digests = self.text("digests").unwrap_or_default();
        let digests = digests.split(' ').filter_map(|one| one.split_once('='));
        let listed = digests.filter_map(|(after, digest)| Some((zxid(after)?, digest.to_owned())));
        let single = ["digest", "earlier_digest"].into_iter().filter_map(|name| {
            let number = |name: &str| self.text(name)?.parse::<i64>().ok();
            let digest = number(name)?.cast_unsigned();
            Some((number(&format!("{name}_zxid"))?, format!("{digest:#x}")))
        });
        listed.chain(single)
    }

    /// Returns by how much a number has grown since an earlier sample, unless it was reset.
    pub(crate) fn growth(&self, name: &str, before: &Sample) -> Option<f64> {
        let grown = self.number(name)? - before.number(name)?;
        (grown >= 0.0).then_some(grown)
    }
}

fn zxid(text: &str) -> Option<i64> {
    i64::from_str_radix(text.strip_prefix("0x")?, 16).ok()
}

/// Returns how many transactions `zxid` is behind that of the leader; `None` if they are of different
/// epochs, which cannot be counted.
pub(crate) fn behind(zxid: i64, leader: i64) -> Option<i64> {
    (zxid >> 32 == leader >> 32).then(|| (leader - zxid).max(0))
}

/// Returns the lines of `srvr` under the names that `mntr` has for them.
fn from_srvr(text: &str) -> BTreeMap<String, String> {
    let mut metrics = BTreeMap::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once(": ")) {
        let names: &[&str] = match name {
            "Zookeeper version" => &["version"],
            "Latency min/avg/max" => &["min_latency", "avg_latency", "max_latency"],
            "Received" => &["packets_received"],
            "Sent" => &["packets_sent"],
            "Connections" => &["num_alive_connections"],
            "Outstanding" => &["outstanding_requests"],
            "Zxid" => &["zxid"],
            "Mode" => &["server_state"],
            "Node count" => &["znode_count"],
            _ => continue,
        };
        let values = value.splitn(names.len(), '/');
        metrics.extend(
            names
                .iter()
                .map(|name| (*name).to_owned())
                .zip(values.map(str::to_owned)),
        );
    }
    metrics
}

fn from_mntr(text: &str) -> impl Iterator<Item = (String, String)> {
    let lines = text.lines().filter_map(|line| line.split_once('\t'));
    lines.map(|(name, value)| {
        let name = name.strip_prefix("zk_").unwrap_or(name);
        (name.to_owned(), value.to_owned())
    })
}

/// A client's connection, as a line of `cons` describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Connection {
    /// The client's address with its port.
    pub(crate) address: String,
    fields: BTreeMap<String, String>,
}

/// Returns the connections that an answer to `cons` lists.
pub(crate) fn connections(text: &str) -> impl Iterator<Item = Connection> {
    text.lines().filter_map(Connection::parse)
}

impl Connection {
    /// Parses ` /10.0.0.7:40112[1](queued=0,recved=9,…)`.
    fn parse(line: &str) -> Option<Self> {
        let (address, rest) = line.trim().strip_prefix('/')?.rsplit_once("](")?;
        let (address, _) = address.rsplit_once('[')?;
        let fields = rest.trim_end_matches(')').split(',');
        let fields = fields.filter_map(|field| field.split_once('='));
        Some(Connection {
            address: address.to_owned(),
            fields: fields
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        })
    }

    pub(crate) fn get<T: FromStr>(&self, field: &str) -> Option<T> {
        self.fields.get(field)?.parse().ok()
    }

    /// Returns the client's host.
    pub(crate) fn host(&self) -> &str {
        self.address
            .rsplit_once(':')
            .map_or(&self.address, |(host, _)| host)
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;

    use super::*;

    #[test]
    fn srvr_is_read_under_the_names_of_mntr() {
        let srvr = from_srvr(
            "Zookeeper version: 3.8.0-5a02a05, built on 2022-02-25 08:49 UTC\n\
             Latency min/avg/max: 0/1.25/17\nReceived: 12\nSent: 11\nConnections: 2\n\
             Outstanding: 0\nZxid: 0x1a\nMode: leader\nNode count: 5\n\
             Proposal sizes last/min/max: 48/36/520\n",
        );
        let sample = Sample {
            at: Instant::now(),
            metrics: srvr,
            is_complete: false,
            connections: None,
        };
        assert!(
            sample
                .text("version")
                .unwrap()
                .starts_with("3.8.0-5a02a05, built")
        );
        assert_eq!(sample.number("avg_latency"), Some(1.25));
        assert_eq!(sample.number("max_latency"), Some(17.0));
        assert_eq!(
            (sample.zxid(), sample.text("server_state")),
            (Some(26), Some("leader"))
        );
        let mntr: Vec<_> = from_mntr("zk_version\t3.9\nzk_znode_count\t5\n").collect();
        assert_eq!(mntr[1], ("znode_count".into(), "5".into()));
    }

    #[test]
    fn a_server_may_say_why_it_does_not_serve() {
        let answer = "This ZooKeeper instance is not currently serving requests\n";
        assert_eq!(
            Answered::new(answer.to_owned()),
            Answered::NotServing(String::new())
        );
        let answer = format!("{answer}server 1: a\nserver 3: b\n");
        let reasons = "server 1: a; server 3: b".to_owned();
        assert_eq!(Answered::new(answer), Answered::NotServing(reasons));
    }

    #[test]
    fn damaged_answers_are_read_as_far_as_they_go() {
        let answers = [
            "Latency min/avg/max: 0/1.25/17\nZxid: 0x1a\nMode: leader\n",
            "zk_server_state\tleader\nzk_max_latency\t17\nzk_digests\t0x80=0x1c 0x8a=0x2d\n",
            "zk_digest_zxid\t138\nzk_digest\t-45\n",
            " /[::1]:40112[1](queued=0,recved=9,sid=0x1000a7bb10c0003,est=5)\n",
        ];
        damaged(&answers.map(Vec::from), |_, answer| {
            let text = String::from_utf8_lossy(answer);
            let mut metrics = from_srvr(&text);
            metrics.extend(from_mntr(&text));
            let sample = Sample {
                at: Instant::now(),
                metrics,
                is_complete: true,
                connections: Some(connections(&text).collect()),
            };
            let _ = (
                sample.growth("max_latency", &sample),
                sample.digests().count(),
            );
            let _ = sample.zxid().map(|zxid| (behind(zxid, 0), behind(0, zxid)));
            for connection in sample.connections.iter().flatten() {
                let _ = connection.host();
            }
        });
    }

    #[test]
    fn digests_of_all_releases_can_be_compared() {
        let digests = |mntr: &str| -> Vec<(i64, String)> {
            let metrics = from_mntr(mntr);
            let sample = Sample {
                at: Instant::now(),
                metrics: metrics.collect(),
                is_complete: true,
                connections: None,
            };
            sample.digests().collect()
        };
        let expected = [
            (0x80, "0x1c".to_owned()),
            (0x8a, "0xfffffffffffffffe".to_owned()),
        ];
        let listed = digests("zk_digests\t0x80=0x1c 0x8a=0xfffffffffffffffe\n");
        assert_eq!(listed, expected);
        let mut single = digests(
            "zk_digest_zxid\t138\nzk_digest\t-2\nzk_earlier_digest_zxid\t128\nzk_earlier_digest\t28\n",
        );
        single.sort();
        assert_eq!(single, expected);
    }

    #[test]
    fn connections_have_an_address_and_fields() {
        let line =
            " /[0:0:0:0:0:0:0:1]:40112[1](queued=0,recved=9,sent=9,sid=0x1000a7bb10c0003,est=5)";
        let connection = Connection::parse(line).unwrap();
        assert_eq!(connection.address, "[0:0:0:0:0:0:0:1]:40112");
        assert_eq!(connection.host(), "[0:0:0:0:0:0:0:1]");
        assert_eq!(connection.get::<u64>("recved"), Some(9));
        assert_eq!(
            connection.get::<String>("sid").unwrap(),
            "0x1000a7bb10c0003"
        );
        assert_eq!(Connection::parse(""), None);
    }
}
