//! What a replica does before its member starts: it finds its own address, and its identity.

use std::net::{IpAddr, SocketAddr};

use super::waiting::Waiting;
use crate::config::{Config, ConfigError, Embedding, ProblemKind};
use crate::error::ServerError;
use crate::platform;
use crate::replica::{
    Address, Credentials, Directory, Entry, List, ReplicaIdentity, Status, enter,
};
use crate::runtime::listener::Listener;
use crate::runtime::quorum::Inquirer;
use crate::runtime::quorum::names::{loopback_obstacle, resolve_own, twin_of};
use crate::runtime::startup::run_blocking;
use crate::storage::{SharedLock, StorageOptions};

/// The arguments of a replica's start.
pub(super) struct Joining<'a> {
    pub(super) list: &'a List,
    /// The own address, if the application has given it.
    pub(super) address: Option<Address>,
    pub(super) directory: &'a Directory,
    pub(super) credentials: &'a Credentials,
}

impl Joining<'_> {
    /// Returns the recorded identity, or waits for a new one.
    pub(super) async fn identity(
        &self,
        waiting: &mut Waiting,
    ) -> Result<ReplicaIdentity, ServerError> {
        let read = |it: &Directory| Ok((ReplicaIdentity::read(it)?, it.has_data()?));
        let (identity, has_data) = prepare(self.directory, read).await?;
        if let Some(identity) = identity {
            self.check_owner(&identity.address, has_data).await?;
            self.check_takeover(&identity).await?;
            return Ok(identity);
        }
        let own = self.own_address(waiting).await?;
        if has_data && self.list.iter().next() != Some(&own) {
            return Err(self.misplaced_data());
        }
        let entry = self.entry(&own, waiting).await?;
        match &entry {
            Entry::Found => tracing::info!(address = %own, "founding a new ensemble"),
            Entry::Join(..) if has_data => return Err(self.misplaced_data()),
            Entry::Join(id, _) => tracing::info!(address = %own, %id, "joining the ensemble"),
        }
        let record = move |directory: &_| Ok(ReplicaIdentity::record(directory, own, entry)?);
        prepare(self.directory, record).await
    }

    /// Fails if the directory is known to be that of another replica.
    async fn check_owner(&self, owner: &Address, has_data: bool) -> Result<(), ServerError> {
        // A stale name may lead to this host, so DNS does not count against a listed owner.
        let candidates = if self.list.contains(owner) {
            self.named_addresses()
        } else {
            self.candidates().await.unwrap_or_default()
        };
        match &candidates[..] {
            [own] if own != owner => Err(self.other_owner(owner, own, has_data)),
            _ => Ok(()),
        }
    }

    fn other_owner(&self, owner: &Address, own: &Address, has_data: bool) -> ServerError {
        let path = self.directory.path().display();
        let what = format!("{path} belongs to the replica {owner}, not to {own}");
        let places = match self.address {
            Some(_) => "the list and in `ReplicaBuilder::address`",
            None => "the list",
        };
        let renaming = if has_data {
            "Keep the directory: changing the names or ports of all replicas takes a backup and a \
             restore"
        } else {
            "The directory has no data yet, so you can also remove it"
        };
        let advice = format!(
            "if both are the same replica, write it as {owner} in {places}. {renaming}. If they \
             are different replicas, give each its own directory"
        );
        invalid(what, &advice)
    }

    /// Fails if a directory of `Config::embedded` has the id of another replica. Those ids were
    /// positions in a list, so a host that was replaced has the same one as its successor.
    async fn check_takeover(&self, identity: &ReplicaIdentity) -> Result<(), ServerError> {
        let directory = self.directory.clone();
        let Some((_, Embedding::Fixed)) = run_blocking(move || Ok(directory.lines()?)).await?
        else {
            return Ok(());
        };
        let inquirer = self.inquirer(&identity.address).await?;
        if identity.is_contested(&inquirer.ask_all(self.others(&identity.address)).await) {
            let path = self.directory.path().display();
            let what = format!(
                "{path} has the id {}, which the ensemble has given to another host",
                identity.id
            );
            let advice = "check that the list names the replicas of this service. If it does, this \
                          host was replaced: move its directory away, and it joins as a new replica";
            return Err(invalid(what, advice));
        }
        Ok(())
    }

    async fn inquirer(&self, own: &Address) -> Result<Inquirer, ServerError> {
        let mut config = Config::new(self.directory.path());
        self.credentials.apply(&mut config);
        let own = own.clone();
        run_blocking(move || Ok(Inquirer::new(own, &config)?)).await
    }

    fn others(&self, own: &Address) -> Vec<Address> {
        self.list.iter().filter(|it| *it != own).cloned().collect()
    }

    async fn own_address(&self, waiting: &mut Waiting) -> Result<Address, ServerError> {
        let candidates = loop {
            match self.candidates().await {
                Ok(candidates) => break candidates,
                Err(reason) => waiting.pause(vec![reason]).await?,
            }
        };
        match &candidates[..] {
            [own] => Ok(own.clone()),
            _ => Err(invalid(
                format!(
                    "several replicas of the list {} are on this host",
                    self.list
                ),
                "choose one with `ReplicaBuilder::address`",
            )),
        }
    }

    /// Returns the addresses that may be this replica's, or why there is none.
    async fn candidates(&self) -> Result<Vec<Address>, String> {
        let mut candidates = self.named_addresses();
        if !candidates.is_empty() {
            return Ok(candidates);
        }
        let mut reasons = Vec::new();
        for address in self.list.iter() {
            match resolve_own(address.host()).await {
                Ok(_) => candidates.push(address.clone()),
                Err(reason) => reasons.push(reason),
            }
        }
        if candidates.is_empty() {
            return Err(format!(
                "this host is not in the list: {}. To run a replica without a vote, pass its address \
                 to `ReplicaBuilder::address`",
                reasons.join("; ")
            ));
        }
        Ok(candidates)
    }

    /// Returns the given address, or else the only listed one that begins with this host's name.
    fn named_addresses(&self) -> Vec<Address> {
        if let Some(address) = &self.address {
            return vec![address.clone()];
        }
        let own = platform::host().name.unwrap_or_default();
        let is_own = |host: &str| {
            host.parse::<IpAddr>().is_err() && host.split('.').next() == own.split('.').next()
        };
        let named = Vec::from_iter(self.list.iter().filter(|it| is_own(it.host())).cloned());
        if named.len() == 1 { named } else { Vec::new() }
    }

    /// Asks the listed replicas until this one may enter, and meanwhile tells them that it is new.
    async fn entry(&self, own: &Address, waiting: &mut Waiting) -> Result<Entry, ServerError> {
        let inquirer = self.inquirer(own).await?;
        let ip = waiting.for_own_name(own.host()).await?;
        let listener = bind_peer_port(ip, own.election_address().port)?;
        check_other_ports(ip, own)?;
        let twin = twin_of(own.host(), listener.address()).map(Listener::bind_twin);
        let status = Status {
            address: own.clone(),
            list: self.list.clone(),
            member: None,
        };
        let stand_in = |listener| inquirer.stand_in(listener, status.clone());
        let stand_in_on_twin = async {
            match twin {
                Some(twin) => stand_in(twin).await,
                None => std::future::pending().await,
            }
        };
        let entry = tokio::select! {
            entry = self.ask_for_entry(own, &inquirer, waiting) => entry?,
            never = stand_in(listener) => never,
            never = stand_in_on_twin => never,
        };
        // The wait may have taken minutes.
        check_other_ports(ip, own)?;
        Ok(entry)
    }

    async fn ask_for_entry(
        &self,
        own: &Address,
        inquirer: &Inquirer,
        waiting: &mut Waiting,
    ) -> Result<Entry, ServerError> {
        let others = self.others(own);
        loop {
            let replies = inquirer.ask_all(others.clone()).await;
            let decision = match loopback_obstacle(own.host(), others.iter().map(Address::host)) {
                Some(obstacle) => Err(vec![obstacle]),
                None => enter(own, self.list, &replies),
            };
            let mut reasons = match decision {
                Ok(entry) => return Ok(entry),
                Err(reasons) => reasons,
            };
            if !self.list.contains(own) {
                reasons.push(format!(
                    "the new replica {own} is not in its list, so it can only join a running ensemble"
                ));
            }
            waiting.pause(reasons).await?;
        }
    }

    fn misplaced_data(&self) -> ServerError {
        invalid(
            format!(
                "{} has data that belongs to no replica",
                self.directory.path().display()
            ),
            "check that this is the intended directory. To join a running ensemble, move that data \
             away. Restore a backup only on the first replica of the list in alphabetical order, and \
             start all others with new directories",
        )
    }
}

/// Runs a blocking step on the directory before the member locks it. The step follows the last
/// write of a predecessor, and if the start is cancelled, a successor waits for the step.
pub(super) async fn prepare<T: Send + 'static>(
    directory: &Directory,
    step: impl FnOnce(&Directory) -> Result<T, ServerError> + Send + 'static,
) -> Result<T, ServerError> {
    let directory = directory.clone();
    let (lock, _owner) = SharedLock::register(&StorageOptions::new(directory.path()));
    run_blocking(move || {
        lock.wait_for_predecessors()?;
        step(&directory)
    })
    .await
}

fn bind_peer_port(ip: IpAddr, port: u16) -> Result<Listener, ServerError> {
    let address = SocketAddr::new(ip, port);
    Listener::bind(address, None).map_err(|source| ServerError::QuorumPort { address, source })
}

/// Fails if the quorum or client port is taken. Once the identity is recorded, the replica cannot
/// move to other ports.
fn check_other_ports(ip: IpAddr, own: &Address) -> Result<(), ServerError> {
    bind_peer_port(ip, own.quorum_address().port)?;
    let address = SocketAddr::new(ip, own.client_address().port);
    Listener::bind(address, None).map_err(|source| ServerError::Listen { address, source })?;
    Ok(())
}

fn invalid(what: String, advice: &str) -> ServerError {
    ConfigError::in_code(ProblemKind::MyId, what, advice).into()
}
