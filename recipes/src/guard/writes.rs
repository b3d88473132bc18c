//! The writes that a recipe makes while it holds a guard.

use quorate_client::{CreateMode, CreateOptions, Error as ClientError};

use super::single::Guard;
use crate::error::Error;
use crate::internal::requests::Requests;
use crate::internal::writes::acl::{Explicit, acl_for};
use crate::internal::writes::in_doubt::InDoubt;

impl Guard {
    /// Sets the data of the znode that represents the holder.
    pub(crate) async fn set_data(&self, data: &[u8]) -> Result<(), Error> {
        self.check()?;
        let exists = Requests::new(self.client()).set(self.node(), data).await?;
        exists.ok_or_else(|| self.deleted())
    }

    /// Creates or overwrites a znode that only the holder of the guard writes. Retries after a lost
    /// reply, which it records in `in_doubt`.
    pub(crate) async fn write(
        &self,
        path: &str,
        data: &[u8],
        exists: bool,
        acl: Explicit<'_>,
        in_doubt: &InDoubt,
    ) -> Result<(), Error> {
        let transaction = if exists {
            self.transaction().set_data(path, data, None)
        } else {
            let acl = acl_for(self.client(), path, acl).await?;
            let options = CreateOptions::new(CreateMode::Persistent).acl(&acl);
            self.transaction().create(path, data, options)
        };
        let attempt = || async {
            match transaction.clone().commit().await {
                Err(Error::Client(error)) => Err(error),
                outcome => Ok(outcome),
            }
        };
        let commit = || in_doubt.note(attempt());
        match Requests::new(self.client()).retry_idempotent(commit).await {
            Ok(outcome) => outcome.map(drop),
            // Only the holder creates it, so an earlier attempt succeeded.
            Err(ClientError::Transaction { source, .. })
                if matches!(*source, ClientError::NodeExists { .. }) =>
            {
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}
