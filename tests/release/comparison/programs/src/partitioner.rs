//! A member of a partitioner during a rollout, in which the members' sets of items differ.

use quorate_recipes::Partitioner;
use tokio::time::timeout;

use crate::events::{REPORT_INTERVAL, report_holding};
use crate::{Result, sessions};

const COMMON_ITEMS: u32 = 12;
/// The items that no other member has. All items find an owner only if all members follow the plan.
const OWN_ITEMS: u32 = 6;

/// Holds the share of the member `id`.
pub(crate) async fn hold_share(servers: &str, id: &str) -> Result {
    sessions::run(servers, 1, async |client, _| {
        let common = (0..COMMON_ITEMS).map(|number| format!("common-{number}"));
        let own = (0..OWN_ITEMS).map(|number| format!("{id}-{number}"));
        let partitioner = Partitioner::new(client, "/partitions", common.chain(own));
        let mut share = partitioner.join(id).await?;
        loop {
            for (item, guard) in share.guards().iter() {
                report_holding(item, guard.fencing_token(), || guard.state());
            }
            if let Ok(changed) = timeout(REPORT_INTERVAL, share.changed()).await {
                changed?;
            }
        }
    })
    .await
}
