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
use crate::runtime::quorum::names::{loopback_obstacle, resolve_own};
use crate::runtime::startup::run_blocking;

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
        let directory = self.directory.clone();
        let read = move || Ok((ReplicaIdentity::read(&directory)?, directory.has_data()?));
        let (identity, has_data) = run_blocking(read).await?;
        if let Some(identity) = identity {
            self.check_owner(&identity.address).await?;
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
        let directory = self.directory.clone();
        run_blocking(move || Ok(ReplicaIdentity::record(&directory, own, entry)?)).await
    }

    /// Fails if the directory is known to be that of another replica.
    async fn check_owner(&self, owner: &Address) -> Result<(), ServerError> {
        // A stale name may lead to this host, so DNS does not count against a listed owner.
        let candidates = if self.list.contains(owner) {
            self.named_addresses()
        } else {
            self.candidates().await.unwrap_or_default()
        };
        match &candidates[..] {
            [own] if own != owner => Err(invalid(
                format!(
                    "{} belongs to the replica {owner}, not to {own}",
                    self.directory.path().display()
                ),
                "give this replica its own directory, or an empty one. A backup can move the data",
            )),
            _ => Ok(()),
        }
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
            return Err(invalid(what, "give this replica an empty directory"));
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
            [own] if self.list.contains(own) => Ok(own.clone()),
            [own] => Err(invalid(
                format!("the new replica {own} is not in its list {}", self.list),
                "add it to the list",
            )),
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
                "this host is not in the list: {}",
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
        let address = SocketAddr::new(ip, own.election_address().port);
        let listener = Listener::bind(address, None);
        let listener = listener.map_err(|source| ServerError::QuorumPort { address, source })?;
        let status = Status {
            address: own.clone(),
            list: self.list.clone(),
            member: None,
        };
        tokio::select! {
            entry = self.ask_for_entry(own, &inquirer, waiting) => entry,
            never = inquirer.stand_in(listener, status) => never,
        }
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
            match decision {
                Ok(entry) => return Ok(entry),
                Err(reasons) => waiting.pause(reasons).await?,
            }
        }
    }

    fn misplaced_data(&self) -> ServerError {
        invalid(
            format!(
                "{} has data that belongs to no replica",
                self.directory.path().display()
            ),
            "restore a backup only on the first replica in alphabetical order, and start all others \
             with empty directories. To join a running ensemble, use an empty directory",
        )
    }
}

fn invalid(what: String, advice: &str) -> ServerError {
    ConfigError::in_code(ProblemKind::MyId, what, advice).into()
}
