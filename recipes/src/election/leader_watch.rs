//! Observing the leader of an election (spec: recipes, section 3.7).

use async_stream::try_stream;
use futures::{Stream, StreamExt};
use quorate_client::{Error as ClientError, EventKind, OneshotWatch, path};

use super::campaign::Election;
use crate::contender::Contender;
use crate::error::{Error, session_was_renewed};
use crate::internal::reads::watched_read::changed;
use crate::internal::requests::Requests;
use crate::internal::runtime::background::delay_if_closed;
use crate::internal::settings::Settings;
use crate::layout::{Child, abridgement};
use crate::waiting::succession::{First, Succession};

impl Election {
    /// Returns a stream that yields the current leader, and then an item whenever the leader
    /// changes, disappears or [proclaims](crate::Leadership::proclaim) new data.
    ///
    /// A short-lived leader may be skipped. Observers are not woken when other candidates join or
    /// leave, and list the candidates again only after those that they know are gone. The stream
    /// survives session expiry. It yields an error for a leader that the client may not read, and
    /// continues; it ends after any other error. Dropping it removes its watches.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let server = quorate_server::Server::builder().start().await?;
    /// # let client = quorate_recipes::Client::connect(&server.connect_string()).await?;
    /// # let election = quorate_recipes::Election::new(&client, "/election").data("host-7");
    /// use futures::StreamExt;
    ///
    /// let mut leaders = election.observe();
    /// assert!(matches!(leaders.next().await, Some(Ok(None))));
    /// let _leadership = election.campaign().await?;
    /// assert!(matches!(leaders.next().await, Some(Ok(Some(_)))));
    /// # Ok(()) }
    /// ```
    pub fn observe(&self) -> impl Stream<Item = Result<Option<Contender>, Error>> + Send + use<> {
        let election = self.clone();
        let leaders = Box::pin(try_stream! {
            let client = &election.settings.client;
            let mut known = None;
            let mut succession = Succession::default();
            loop {
                delay_if_closed(client).await;
                let (found, watch) = match election.look(&mut succession).await {
                    Err(error) if error.is_survived_by(client) => continue,
                    Err(Error::Client(ClientError::NoAuth { path })) if path != election.path() => {
                        yield Err(ClientError::NoAuth { path: path.clone() }.into());
                        election.until_gone(path::name(&path)).await?;
                        (known, succession) = (None, Succession::default());
                        continue;
                    }
                    looked => looked?,
                };
                let seen = found.as_ref().map(|first| (first.contender.token, first.mzxid));
                if known != Some(seen) {
                    known = Some(seen);
                    yield Ok(found.map(|first| first.contender));
                }
                let event = match watch.await {
                    Err(error) if session_was_renewed(client, &error) => continue,
                    event => event?,
                };
                if event.kind == EventKind::Deleted {
                    succession.deleted(&event.path);
                }
            }
        });
        leaders.map(Result::flatten)
    }

    /// Waits until a candidate is gone, or the session is renewed. An unreadable znode cannot be watched,
    /// so this watches the list.
    async fn until_gone(&self, name: &str) -> Result<(), Error> {
        let Settings { client, path, .. } = &self.settings;
        loop {
            match Requests::new(client).names_watched(path).await {
                Ok((names, _, watch)) if names.iter().any(|it| it == name) => {
                    changed(client, watch).await?;
                }
                Err(error) if !session_was_renewed(client, &error) => return Err(error.into()),
                _ => return Ok(()),
            }
        }
    }

    /// Returns the leader, and a watch for changes.
    async fn look(
        &self,
        succession: &mut Succession,
    ) -> Result<(Option<First>, OneshotWatch), Error> {
        let Settings { client, path, .. } = &self.settings;
        let naming = self.wait_queue().spec.naming;
        let is_unrelated = |name: &str| naming.read(name) == Child::Unrelated;
        loop {
            if let Some((leader, watch)) = succession.first(self.wait_queue()).await? {
                return Ok((Some(leader), watch));
            }
            let wanted = abridgement(Vec::new(), 1);
            let (listing, watch) = Requests::new(client).listing_watched(path, &wanted).await?;
            // Otherwise a candidate has joined.
            if listing.names().all(is_unrelated) {
                return Ok((None, watch));
            }
        }
    }
}
