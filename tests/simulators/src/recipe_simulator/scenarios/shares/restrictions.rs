//! Recognizes the state in which a worker may get more than twice its share (spec: recipes,
//! section 3.14). It reads the committed znodes, so it adds no request to a run.

use std::collections::BTreeMap;

use quorate_recipes::coordination::{BackoffStage, WorkerBackoff, WorkerInfo};
use quorate_server::tree::{Node, Tree};

use super::PATH;

/// What keeps the workers with one id from being healthy.
struct Condition {
    is_duplicate: bool,
    /// Whether the id is backed off or on probation.
    is_penalized: bool,
    is_starting: bool,
}

/// Returns whether some workers are restricted, and form a majority with the starting ones. All
/// workers must have the same capacity. Those with one id count once.
pub(super) fn has_few_healthy_workers(tree: &Tree) -> bool {
    let ids = conditions(tree);
    let is_majority = |count: usize| 2 * count > ids.len();
    let suspects = ids.iter().filter(|id| id.is_duplicate || id.is_penalized);
    // In a shortage, the master must suspend the backoffs and probations.
    let is_shortage = is_majority(suspects.count());
    let is_restricted = |id: &Condition| id.is_duplicate || (id.is_penalized && !is_shortage);
    let unhealthy = ids.iter().filter(|id| is_restricted(id) || id.is_starting);
    ids.iter().any(is_restricted) && is_majority(unhealthy.count())
}

fn conditions(tree: &Tree) -> Vec<Condition> {
    let condition = |(id, workers): (String, Vec<WorkerInfo>)| Condition {
        is_duplicate: workers.len() > 1,
        is_penalized: is_penalized(tree, &id),
        is_starting: workers.iter().any(|it| it.min_ready_millis > 0),
    };
    accepting_workers(tree).into_iter().map(condition).collect()
}

/// Returns the live workers that are not shutting down, by id.
fn accepting_workers(tree: &Tree) -> BTreeMap<String, Vec<WorkerInfo>> {
    let mut workers = BTreeMap::<_, Vec<_>>::new();
    let Some(folder) = tree.get(&format!("{PATH}/workers")) else {
        return workers;
    };
    for data in tree.children(folder).filter_map(Node::data) {
        let info: WorkerInfo = serde_json::from_slice(data).expect("a worker");
        if info.capacity > 0 {
            workers.entry(info.id.clone()).or_default().push(info);
        }
    }
    workers
}

fn is_penalized(tree: &Tree, id: &str) -> bool {
    let record = tree.get(&format!("{PATH}/backoff/{id}"));
    let Some(data) = record.and_then(Node::data) else {
        return false;
    };
    let backoff: WorkerBackoff = serde_json::from_slice(data).expect("a backoff");
    matches!(
        backoff.stage,
        Some(BackoffStage::BackedOff | BackoffStage::Probation)
    )
}
