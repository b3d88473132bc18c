//! Requests that holders release their resource (spec: recipes, section 2.4).

use futures::future::join_all;
use quorate_client::{Client, Outcome};
use tracing::warn;

use crate::contender::Contender;
use crate::error::Error;
use crate::internal::grants::hold::REVOKE_DATA;
use crate::internal::requests::Requests;

/// Notifies `holders`, and returns whether any of them still existed. Fails only if no holder is
/// known to have been notified.
pub(super) async fn revoke(client: &Client, holders: &[Contender]) -> Result<bool, Error> {
    let mut requests = Vec::new();
    for holder in holders {
        requests.push(Requests::new(client).set(&holder.node, REVOKE_DATA));
    }
    let results = join_all(requests).await;
    let has_notified = results.iter().any(|result| matches!(result, Ok(true)));
    let errors = results.into_iter().filter_map(Result::err);
    // A rejection must not hide a request that may have taken effect.
    match errors.min_by_key(|error| error.outcome() == Outcome::DidNotHappen) {
        Some(error) if has_notified => {
            warn!(%error, "revocation has reached only some of the holders");
            Ok(true)
        }
        Some(error) => Err(error),
        None => Ok(has_notified),
    }
}
