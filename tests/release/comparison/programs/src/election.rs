//! Candidates that lead for as long as they can.

use quorate_recipes::Election;
use tokio::time::sleep;

use crate::events::{checked, while_held};
use crate::{Result, sessions};

const ELECTIONS: u32 = 2;

/// Stands in each of the elections in a session of its own.
pub(crate) async fn stand(servers: &str) -> Result {
    sessions::run(servers, ELECTIONS, async |client, number| {
        let path = format!("/election-{number}");
        let mut candidacy = Election::new(client, &path).stand();
        loop {
            match checked(candidacy.leading().await) {
                Some(leadership) => {
                    while_held(&path, leadership.fencing_token(), || leadership.state()).await;
                }
                None => sleep(sessions::RETRY_DELAY).await,
            }
        }
    })
    .await
}
