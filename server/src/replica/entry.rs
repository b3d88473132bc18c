//! How a new replica enters an ensemble (spec: replicas, section 3).

use super::list::{Address, List};
use super::status::{MemberState, Replies, Reply, status_of};
use crate::membership::{Membership, ServerId};

/// The way into an ensemble.
#[derive(Debug)]
pub enum Entry {
    /// The replica starts an ensemble in which it is the only voter.
    Found,
    /// The replica starts with this id, and follows these members.
    Join(ServerId, Membership),
}

/// Decides from the `replies` of the other listed replicas. The error says what is missing.
pub fn enter(own: &Address, list: &List, replies: &Replies) -> Result<Entry, Vec<String>> {
    let members = replies.values().filter_map(Reply::member);
    let newest = members.max_by_key(|it| (it.membership.version, it.is_serving));
    // Rule `join`.
    if let Some(entry) = newest.filter(|it| it.is_serving).and_then(offer) {
        return Ok(entry);
    }

    // Without a leader, a replica that does not answer may know more than all the others.
    let others = list.iter().filter(|it| *it != own);
    let statuses = others.map(|other| status_of(replies, other));
    require_none(statuses.clone().filter_map(Result::err))?;

    if let Some(member) = newest {
        // Rule `return`: the ensemble may need this voter in order to elect a leader.
        let is_voter = member
            .asker_id
            .is_some_and(|id| member.membership.is_voter(id));
        let voters = List::of_voters(&member.membership.members);
        let reason =
            format!("the voters {voters} need a leader that is a `Replica` to admit this one");
        return offer(member).filter(|_| is_voter).ok_or(vec![reason]);
    }

    // Rule `found`.
    require_none(
        statuses
            .flatten()
            .filter_map(|it| it.check_list(list).err()),
    )?;
    match list.iter().next().filter(|first| *first != own) {
        Some(first) => Err(vec![format!("{first} has yet to found the ensemble")]),
        None => Ok(Entry::Found),
    }
}

fn offer(member: &MemberState) -> Option<Entry> {
    Some(Entry::Join(member.asker_id?, member.membership.clone()))
}

fn require_none(obstacles: impl Iterator<Item = String>) -> Result<(), Vec<String>> {
    let obstacles = Vec::from_iter(obstacles);
    if obstacles.is_empty() {
        Ok(())
    } else {
        Err(obstacles)
    }
}
