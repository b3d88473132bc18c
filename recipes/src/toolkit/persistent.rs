//! Creating and deleting znodes that outlive their session.

use std::sync::OnceLock;

use quorate_client::{Acl, CreateMode, Error as ClientError};

use crate::error::Error;
use crate::exactly_once::ExactlyOnce;
use crate::internal::requests::Requests;
use crate::internal::writes::acl::acl_for;
use crate::internal::writes::cleanup::after_cleanups;
use crate::internal::writes::deletion::delete_once;

impl Requests<'_> {
    /// Returns the ACL with which a recipe would create a znode at `path`: the client's default, or
    /// one that [protects it like its nearest ancestor](crate#access-control).
    pub async fn acl_for(self, path: &str) -> Result<Vec<Acl<'static>>, Error> {
        Ok(acl_for(self.client, path, None).await?.into_owned())
    }

    /// Creates a persistent znode and its missing ancestors, all with this ACL. Returns `false` if
    /// the znode exists already.
    ///
    /// The result is accurate even after a lost reply, so exactly one of several competing calls
    /// returns `true`. That takes a [receipt](crate#exactly-once-writes).
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// use quorate_recipes::toolkit::Requests;
    ///
    /// let requests = Requests::new(&client);
    /// let acl = requests.acl_for("/orders/7/decision").await?;
    /// assert!(requests.create("/orders/7/decision", "commit", &acl).await?);
    /// assert!(!requests.create("/orders/7/decision", "abort", &acl).await?);
    /// assert!(requests.delete("/orders/7/decision").await?);
    /// # Ok(()) }
    /// ```
    pub async fn create(
        self,
        path: &str,
        data: impl AsRef<[u8]>,
        acl: &[Acl<'_>],
    ) -> Result<bool, Error> {
        after_cleanups(self.client, path).await;
        let writes = ExactlyOnce::new(self.client);
        match writes
            .create(path, data.as_ref(), CreateMode::Persistent, Some(acl))
            .await
        {
            Ok(()) => Ok(true),
            Err(Error::Client(ClientError::NodeExists { .. })) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Deletes a znode that has no children. Returns `false` if it does not exist.
    ///
    /// A retry after a lost reply never deletes a znode that was created in the meantime. It
    /// returns `true` even if another client's delete came first.
    pub async fn delete(self, path: &str) -> Result<bool, Error> {
        after_cleanups(self.client, path).await;
        Ok(delete_once(self.client, path, &OnceLock::new(), None).await?)
    }
}
