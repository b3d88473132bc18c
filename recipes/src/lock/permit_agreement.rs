//! Checks that the clients of a semaphore agree on its layout and its number of permits.

use quorate_client::{CreateMode, CreateOptions, Error as ClientError};

use super::semaphore::{Limit, Semaphore};
use crate::error::Error;
use crate::internal::requests::Requests;
use crate::internal::runtime::backoff::Backoff;
use crate::internal::settings::Settings;
use crate::internal::writes::acl::acl_for;
use crate::internal::writes::if_version::set_data_if;
use crate::layout::{Layout, is_unique, reject_foreign};
use crate::payload::{Payload, describe_data};

impl Semaphore {
    /// Checks that other clients use the same layout and, in kazoo's, the same limit.
    pub(super) async fn check_layout(&self) -> Result<(), Error> {
        let Limit::Fixed(limit) = self.limit else {
            return Ok(());
        };
        match self.settings.layout {
            Layout::Curator => self.reject_kazoo_permits().await,
            Layout::Kazoo => self.agree_on_limit(&limit.to_string()).await,
        }
    }

    /// Fails if the path has kazoo permits alongside Curator's `locks` and `leases`.
    async fn reject_kazoo_permits(&self) -> Result<(), Error> {
        let Settings { client, path, .. } = &self.settings;
        let names = Requests::new(client).names(path).await?;
        reject_foreign(path, &names, |name| !is_unique(name))
    }

    /// Writes the number of permits where kazoo expects it, or checks it against the stored number.
    async fn agree_on_limit(&self, limit: &str) -> Result<(), Error> {
        let Settings {
            client, path, acl, ..
        } = &self.settings;
        let requests = Requests::new(client);
        let mut backoff = Backoff::default();
        loop {
            let Some((data, stat)) = requests.data(path).await? else {
                let acl = acl_for(client, path, acl.as_deref()).await?;
                let options = CreateOptions::new(CreateMode::Persistent).acl(&acl);
                let create = || client.create_with_parents(path, limit, options);
                match requests.retry_idempotent(create).await {
                    Err(ClientError::NodeExists { .. }) => backoff.wait().await,
                    created => return Ok(created.map(drop)?),
                }
                continue;
            };
            if data.trim_ascii() == limit.as_bytes() {
                return Ok(());
            }
            // The path may belong to another recipe or layout.
            self.count().await?;
            if !data.is_empty() {
                let other = usize::decode(&data).map(|other| format!("{other} permits"));
                return Err(Error::Mismatch {
                    path: path.clone(),
                    expected: format!("{limit} permits"),
                    found: other.unwrap_or_else(|_| describe_data(&data)),
                });
            }
            let set = || set_data_if(client, path, limit.as_bytes(), &stat);
            match requests.retry_idempotent(set).await {
                Ok(()) | Err(ClientError::BadVersion { .. } | ClientError::NoNode { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            backoff.wait().await;
        }
    }
}
