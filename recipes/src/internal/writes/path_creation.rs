//! Creates the missing path of a znode in the same round trip as the znode (spec: recipes,
//! section 2.3).

use futures::future::OptionFuture;
use quorate_client::__private::ensure_path;
use quorate_client::{Acl, Client, Error};

use crate::internal::requests::Requests;
use crate::internal::runtime::backoff::Backoff;

/// When the path of a znode is created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CreatePath {
    /// After an attempt has found it missing.
    OnDemand,
    /// With the next attempt, since it is probably missing.
    Immediately,
    /// Never: the create fails without it.
    Never,
}

/// The state of the path during the attempts to create a znode.
#[derive(Debug)]
pub(in crate::internal) struct PathCreation<'a> {
    requests: Requests<'a>,
    when: CreatePath,
    /// The result of creating the path, if the last attempt included that.
    outcome: Option<Result<(), Error>>,
    backoff: Backoff,
}

impl<'a> PathCreation<'a> {
    pub(in crate::internal) fn new(client: &'a Client, when: CreatePath) -> Self {
        PathCreation {
            requests: Requests::new(client),
            when,
            outcome: None,
            backoff: Backoff::default(),
        }
    }

    /// Runs `create`, right behind `create_path` if that is due.
    pub(in crate::internal) async fn attempt<T, P, F>(
        &mut self,
        create_path: impl FnOnce() -> P,
        create: impl FnMut() -> F,
    ) -> Result<T, Error>
    where
        P: Future<Output = Result<(), Error>>,
        F: Future<Output = Result<T, Error>>,
    {
        let create = self.requests.retry(create);
        let path = (self.when == CreatePath::Immediately).then(|| {
            self.when = CreatePath::OnDemand;
            Box::pin(create_path())
        });
        let (outcome, created) = tokio::join!(biased; OptionFuture::from(path), create);
        self.outcome = outcome;
        created
    }

    /// Prepares the next attempt after one that lacked the path, and so failed with `error`.
    pub(in crate::internal) async fn on_missing(&mut self, error: Error) -> Result<(), Error> {
        match self.outcome.take() {
            // The path was rejected, or took several round trips.
            Some(outcome) => outcome,
            None if self.when == CreatePath::Never => Err(error),
            None => {
                self.when = CreatePath::Immediately;
                self.backoff.wait().await;
                Ok(())
            }
        }
    }
}

/// Creates `path` and its missing parents. The last `containers` of them become containers, which
/// the servers delete once they are empty.
///
/// The rest are persistent: other applications may store data in them, and other libraries assume
/// that a parent they have seen once still exists.
pub(crate) async fn create_parents(
    client: &Client,
    path: &str,
    containers: usize,
    acl: &[Acl<'_>],
) -> Result<(), Error> {
    let create = || ensure_path(client, path, "".into(), containers, acl);
    Requests::new(client).retry_idempotent(create).await?;
    Ok(())
}
