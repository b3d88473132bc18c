//! Dynamic reconfiguration, and keeping the client's server list in sync with it.

use std::net::SocketAddr;
use std::sync::Weak;
use std::time::Duration;

use quorate_proto::jute::Encode;
use quorate_proto::{OpCode, ReconfigRequest};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::call::{FRAME_OVERHEAD, data, watched};
use crate::client::{ANY_VERSION, Client};
use crate::connect_string::{ConnectString, Server};
use crate::ensemble::EnsembleConfig;
use crate::error::Error;
use crate::net::resolver::HostName;
use crate::reply::{Reply, RequestContext};
use crate::session::command::Control;
use crate::session::request::{self, Response};
use crate::session::shared::Shared;
use crate::watch::event::WatchKind;
use crate::watch::handles::OneshotWatch;

/// The timeout for a best-effort name resolution.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before the configuration is read again after a transient error.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The znode that holds the ensemble's configuration. It is outside any chroot.
const CONFIG_PATH: &str = "/zookeeper/config";

/// A membership change for [`Client::reconfig`]. Servers are written as in `zoo.cfg`, for example
/// `server.3=host:2888:3888:participant;2181`, and separated by commas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership<'a> {
    /// An incremental change, which adds, updates and removes servers.
    Change {
        /// The servers to add or update.
        joining: Option<&'a str>,
        /// The ids of the servers to remove, separated by commas.
        leaving: Option<&'a str>,
    },
    /// A non-incremental change, which replaces the whole server list.
    Replace(&'a str),
}

/// Reading and changing the ensemble's membership.
impl Client {
    /// Returns the ensemble's configuration from `/zookeeper/config`, ignoring any chroot. A
    /// standalone server has no members.
    #[doc(alias = "getConfig")]
    pub fn get_config(&self) -> Reply<EnsembleConfig> {
        self.at_root()
            .read(OpCode::GetData, CONFIG_PATH, |context, response, _| {
                config(context, response)
            })
    }

    /// Like [`get_config`](Client::get_config), and also sets a watch that fires on the next
    /// reconfiguration. To keep a client's server list up to date, use
    /// [`follow_membership`](crate::ClientBuilder::follow_membership).
    pub fn get_config_watched(&self) -> Reply<(EnsembleConfig, OneshotWatch)> {
        let kind = WatchKind::Data { absent: false };
        self.at_root().read_watched(
            OpCode::GetData,
            CONFIG_PATH,
            kind,
            |context, response, watch| Ok((config(context, response)?, watched(watch)?)),
        )
    }

    /// Changes the membership of the ensemble and returns the new configuration. If a `version` is
    /// given, it must match the current [`EnsembleConfig::version`].
    ///
    /// # Errors
    ///
    /// - [`Error::BadVersion`] if the version does not match.
    /// - [`Error::NoAuth`] unless the session may reconfigure; by default only `super` may.
    /// - [`Error::Server`] with `RECONFIG_DISABLED`, `RECONFIG_IN_PROGRESS`, `NEW_CONFIG_NO_QUORUM`
    ///   or `BAD_ARGUMENTS`, or with `UNIMPLEMENTED` on a standalone server.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn demo(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::Membership;
    ///
    /// let before = client.get_config().await?;
    /// let change = Membership::Change {
    ///     joining: Some("server.4=zk4:2888:3888;2181"),
    ///     leaving: Some("1"),
    /// };
    /// let after = client.reconfig(change, before.version).await?;
    /// println!("{} servers in version {:x}", after.members.len(), after.version);
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("reconfigure", "ZooKeeperAdmin"))]
    pub fn reconfig(
        &self,
        change: Membership<'_>,
        version: impl Into<Option<i64>>,
    ) -> Reply<EnsembleConfig> {
        let (joining, leaving, new_members) = match change {
            Membership::Change { joining, leaving } => (joining, leaving, None),
            Membership::Replace(members) => (None, None, Some(members)),
        };
        let config_id = version.into().unwrap_or(i64::from(ANY_VERSION));
        let size = [joining, leaving, new_members].map(|text| text.map_or(0, str::len));
        let size = FRAME_OVERHEAD + size.iter().sum::<usize>();
        let frame = request::encode(OpCode::Reconfig, size, |out| {
            ReconfigRequest {
                joining,
                leaving,
                new_members,
                config_id,
            }
            .encode(out);
        });
        let session = self.shared();
        let root = self.at_root();
        let context = root.context(&session, OpCode::Reconfig, CONFIG_PATH);
        self.enqueue(&session, context, frame, None, |context, response, _| {
            config(context, response)
        })
    }
}

/// Updating the server list.
impl Client {
    /// Returns the address of the connected server, or `None` while disconnected.
    pub fn server_addr(&self) -> Option<SocketAddr> {
        self.shared().status.server()
    }

    /// Replaces the server list for all handles of the session.
    ///
    /// If the connected server is not in the new list, the client moves to one that is. If the list
    /// has grown, a random fraction of clients moves to the new servers, just enough to rebalance
    /// the load. The session keeps its watches and ephemeral znodes. Requests in flight complete
    /// before the move, so a request fails only if its reply takes more than a third of the session
    /// timeout.
    ///
    /// The connected server is recognized in the new list by its name, or by a name that resolves
    /// to the same address. Names are resolved again on every connection attempt.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidConnectString`] unless `servers` is `host:port[,host:port…]`, optionally
    /// followed by this handle's chroot. The list is unchanged then.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The list is replaced either completely or not at all.
    #[doc(alias = "updateServerList")]
    pub async fn update_servers(&self, servers: &str) -> Result<(), Error> {
        let ConnectString {
            servers: list,
            chroot,
        } = servers.parse()?;
        if chroot.as_str() != "/" && chroot.as_str() != self.chroot() {
            return Err(Error::InvalidConnectString {
                input: servers.to_owned(),
                reason: format!(
                    "its chroot differs from {:?}, and a handle's chroot cannot be changed",
                    self.chroot()
                ),
            });
        }
        self.replace_servers(list, false).await;
        Ok(())
    }

    /// Replaces the server list. With `keep_current`, the client may stay on a server that is not
    /// in it.
    async fn replace_servers(&self, mut list: Vec<Server>, keep_current: bool) {
        if self.shared().common.shuffle {
            fastrand::shuffle(&mut list);
        }
        let current_index = match self.server_addr() {
            Some(address) => position(&list, address).await,
            None => None,
        };
        let control = Control::Servers {
            list,
            current_index,
            keep_current,
        };
        // Fails only if the session has ended.
        let _ = self.shared().control.send(control);
    }
}

/// Returns the index of the server with this address.
async fn position(list: &[Server], address: SocketAddr) -> Option<usize> {
    let names = list.iter().map(|server| async move {
        let name = HostName::new(&server.host);
        match timeout(RESOLVE_TIMEOUT, name.resolve(server.port)).await {
            Ok(Ok(found)) => found.contains(&address),
            _ => false,
        }
    });
    let is_mine = futures::future::join_all(names).await;
    is_mine.iter().position(|is_mine| *is_mine)
}

/// Keeps the server list in sync with the ensemble's configuration until the session ends. It holds
/// no handle while waiting, so that dropping the application's last handle closes the session.
pub(crate) async fn follow(shared: Weak<Shared>, secure: bool) {
    let mut version = None;
    while let Some(client) = Client::of(&shared) {
        let reading = client.get_config_watched();
        drop(client);
        let error = match reading.await {
            Ok((config, changed)) => {
                if version != Some(config.version) {
                    version = Some(config.version);
                    adopt(&shared, &config, secure).await;
                }
                match changed.await {
                    Ok(_) => continue,
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };
        if error.is_session_over() {
            return;
        }
        if !error.is_transient() {
            warn!(%error, "cannot read the ensemble configuration; no longer following membership changes");
            return;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn adopt(shared: &Weak<Shared>, config: &EnsembleConfig, secure: bool) {
    let servers = if secure {
        config.secure_connect_string()
    } else {
        config.connect_string()
    };
    // A configuration without client addresses does not invalidate the known ones.
    let (Some(client), Some(servers)) = (Client::of(shared), servers) else {
        return;
    };
    match servers.parse::<ConnectString>() {
        Ok(list) => {
            // The connected server may be among those without an address.
            let keep_current = config
                .members
                .iter()
                .any(|member| member.has_wildcard_address(secure));
            client.replace_servers(list.servers, keep_current).await;
        }
        Err(error) => {
            warn!(%error, "server list not updated: the ensemble configuration has invalid client addresses");
        }
    }
}

fn config(context: &RequestContext, response: &Response) -> Result<EnsembleConfig, Error> {
    let (data, stat) = data(context, response)?;
    Ok(EnsembleConfig::parse(&data.unwrap_or_default(), stat))
}
