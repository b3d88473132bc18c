//! The members of a partitioner, and their agreement on a plan.

use std::collections::BTreeMap;

use async_stream::try_stream;
use futures::Stream;
use futures::future::select_all;
use quorate_client::{Error as ClientError, OneshotWatch, Stat};
use quorate_proto::recipes::names;
use tracing::warn;

use super::hashing::{share, weight};
use super::plan::{Items, Plan, rebalance};
use crate::cache::values::decode_or_skip;
use crate::error::Error;
use crate::group::{Group, Membership};
use crate::internal::paths::join;
use crate::internal::reads::watched_read::read_watched;
use crate::internal::requests::{Found, Requests};
use crate::internal::runtime::background::RetryLoop;
use crate::internal::settings::Settings;
use crate::internal::writes::if_version::set_data_if;
use crate::layout::Layout;
use crate::payload::{Json, Payload as _, encode};

/// Ends the id of every member. Beside an id without it, members of release 0.9 ignore the plan and
/// hash by another rule, so the shares would disagree.
const DIVIDES_EVENLY: &str = ",even";

/// Precedes the hash of the item set in the id of a member that follows the plan.
const SET_MARKER: &str = ",set-";

/// The maximum size of an item set in a znode. The plan, which may span several sets, must fit into
/// one znode too.
const MAX_SET_BYTES: usize = 128 << 10;

/// The znode names of the members, by id.
type Members = BTreeMap<String, String>;

/// One member's view of the group. The plan is the data of the group's znode.
pub(super) struct Party {
    group: Group<String>,
    /// The id in the group, with its suffixes.
    id: String,
    items: Items,
    /// The data of the member's znode.
    data: Vec<u8>,
}

impl Party {
    pub(super) fn new(settings: &Settings, id: &str, items: &Items) -> Result<Self, Error> {
        let path = join(&settings.path, names::PARTY);
        let mut data = encode(&path, &Json(items.clone()))?;
        let id = if data.len() <= MAX_SET_BYTES {
            let hash = weight("", &String::from_utf8_lossy(&data));
            format!("{id}{SET_MARKER}{hash:016x}{DIVIDES_EVENLY}")
        } else {
            data.clear();
            format!("{id}{DIVIDES_EVENLY}")
        };
        let group = Group::with_settings(settings.part(path));
        Ok(Party {
            group: group.layout(Layout::Kazoo).shallow(),
            id,
            items: items.clone(),
            data,
        })
    }

    pub(super) async fn join(&self) -> Result<Membership<String>, Error> {
        self.group.join_with(&self.id, &self.data).await
    }

    /// Returns a stream that yields this member's items, and then the new set after each change. It
    /// ends with an error when the client is closed.
    pub(super) fn shares(self) -> impl Stream<Item = Result<Items, Error>> + Send + Unpin {
        Box::pin(try_stream! {
            let client = self.group.client();
            let path = self.group.path();
            let mut retries = RetryLoop::new(client, "partitioner", path);
            retries.mark_healthy();
            let mut known = None;
            loop {
                let changed = match self.look().await {
                    Ok((share, watches)) => {
                        retries.mark_healthy();
                        if let Some(share) = share.filter(|share| known.as_ref() != Some(share)) {
                            known = Some(share.clone());
                            yield share;
                        }
                        select_all(watches).await.0.map_err(Error::from)
                    }
                    Err(error) => Err(error),
                };
                if let Err(error) = changed {
                    retries.back_off(error).await?;
                }
            }
        })
    }

    /// Returns this member's [share](Self::share), and watches on the state that it is based on.
    async fn look(&self) -> Result<(Option<Items>, [OneshotWatch; 2]), Error> {
        let client = self.group.client();
        let path = self.group.path();
        // Read in this order, so that the membership is at least as new as the plan.
        let (stored, plan_watch) = read_watched(client, path).await?;
        let (names, _, members_watch) = Requests::new(client).names_watched(path).await?;
        let member = |name: String| Some((self.group.id_or_skip(&name)?, name));
        let members = names.into_iter().filter_map(member).collect();
        let share = self.share(stored, &members).await?;
        Ok((share, [plan_watch, members_watch]))
    }

    /// Returns this member's items, or `None` if the plan or the membership has changed since it was
    /// read. Replaces a plan that is for other members.
    async fn share(&self, stored: Found, members: &Members) -> Result<Option<Items>, Error> {
        let Some((data, stat)) = stored else {
            return Ok(Some(Items::new()));
        };
        let by_hashing = || share(&self.id, &members.keys().cloned().collect(), &self.items);
        let by_plan = |mut plan: Plan| &plan.remove(&self.id).unwrap_or_default() & &self.items;
        if members.keys().any(|id| set_hash(id).is_none()) {
            return Ok(Some(by_hashing()));
        }
        let Json(plan) = Json::<Plan>::decode(&data).unwrap_or_default();
        if plan.keys().eq(members.keys()) {
            return Ok(Some(by_plan(plan)));
        }
        let Some(next) = self.next_plan(plan, members).await?.map(Json) else {
            return Ok(None);
        };
        if self.replace_plan(&next, &stat).await? {
            return Ok(None);
        }
        // Every member that cannot write gets the same result here, and a member that can write
        // wakes them all. Without a stored plan to build on, hashing moves fewer items.
        let has_equal_sets = members.keys().all(|id| set_hash(id) == set_hash(&self.id));
        if data.is_empty() && has_equal_sets {
            return Ok(Some(by_hashing()));
        }
        Ok(Some(by_plan(next.0)))
    }

    /// Replaces the plan that had `stat`, unless another member does so first. Returns `false`
    /// if the write is rejected.
    async fn replace_plan(&self, next: &Json<Plan>, stat: &Stat) -> Result<bool, Error> {
        let client = self.group.client();
        let path = self.group.path();
        let data = encode(path, next)?;
        let write = || set_data_if(client, path, &data, stat);
        match Requests::new(client).retry_idempotent(write).await {
            Ok(()) | Err(ClientError::BadVersion { .. } | ClientError::NoNode { .. }) => Ok(true),
            Err(
                error @ (ClientError::NoAuth { .. }
                | ClientError::QuotaExceeded { .. }
                | ClientError::TooLarge { .. }),
            ) => {
                warn!(%error, "storing the partitioner's plan failed; more items may move");
                Ok(false)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the plan for `members`, or `None` if one of them has left. Reads each distinct item
    /// set once.
    async fn next_plan(&self, plan: Plan, members: &Members) -> Result<Option<Plan>, Error> {
        let mut sets = BTreeMap::from([(set_hash(&self.id), self.items.clone())]);
        for (id, name) in members {
            if sets.contains_key(&set_hash(id)) {
                continue;
            }
            let path = join(self.group.path(), name);
            let Some((data, _)) = Requests::new(self.group.client()).get(&path).await? else {
                return Ok(None);
            };
            let Json(items) = decode_or_skip::<Json<Items>>(&path, &data).unwrap_or_default();
            sets.insert(set_hash(id), items);
        }
        let ids = members.keys();
        let accepted = ids.filter_map(|id| Some((id.as_str(), sets.get(&set_hash(id))?)));
        Ok(Some(rebalance(plan, &accepted.collect())))
    }
}

/// Returns the hash of a member's item set, if the member follows the plan.
fn set_hash(id: &str) -> Option<u64> {
    let (_, hash) = id.strip_suffix(DIVIDES_EVENLY)?.rsplit_once(SET_MARKER)?;
    u64::from_str_radix(hash, 16).ok()
}
