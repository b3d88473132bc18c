//! What the servers and the recipes must guarantee to programs of different builds.

use std::collections::BTreeSet;

use quorate_testkit::cluster::Cluster;

use super::applications::Applications;
use super::{SIDES, Side};
use crate::events::{MAX_REPORT_GAP, now};
use crate::inspection;

/// How the two processes of a role must divide its resources.
struct Division {
    role: &'static str,
    /// The resources of a process that is alone.
    alone: usize,
    /// The resources of both processes together.
    total: usize,
    /// The smallest share of a process.
    least: usize,
}

#[rustfmt::skip]
const DIVISIONS: [Division; 4] = [
    Division { role: "holder", alone: 4, total: 4, least: 0 },
    Division { role: "candidate", alone: 2, total: 2, least: 0 },
    Division { role: "partitioner", alone: 18, total: 24, least: 12 },
    Division { role: "worker", alone: 12, total: 12, least: 6 },
];

/// Waits until each resource has one holder, and each build has its share.
pub(super) fn await_sharing(applications: &mut Applications<'_>) {
    for division in DIVISIONS {
        let Division { role, total, .. } = division;
        let what = format!("the {role}s of both builds divide {total} resources");
        applications.require(&what, |applications| {
            let [base, new] = SIDES.map(|side| held(applications, role, side));
            base.is_disjoint(&new)
                && base.len() + new.len() == total
                && base.len().min(new.len()) >= division.least
        });
    }
}

/// Waits until the contenders that stay hold all resources, and have an item of the other producer.
pub(super) fn await_takeover(applications: &mut Applications<'_>, left: Side, staying: Side) {
    let since = now()..f64::INFINITY;
    for Division { role, alone, .. } in DIVISIONS {
        let what = format!("the {staying} {role} holds {alone} resources");
        applications.require(&what, |it| held(it, role, staying).len() == alone);
    }
    let what = format!("the {staying} consumer takes an item of the {left} producer");
    applications.require(&what, |applications| {
        let producer = applications.events("producer", &[left]);
        let consumer = applications.events("consumer", &[staying]);
        let (put, taken) = (producer.subjects("put"), consumer.within("took", &since));
        taken.iter().any(|item| put.contains(item))
    });
}

/// Returns the resources that a process holds now.
fn held(applications: &Applications<'_>, role: &str, side: Side) -> BTreeSet<String> {
    let events = applications.events(role, &[side]);
    let resources = events.within("held", &(now() - MAX_REPORT_GAP..f64::INFINITY));
    resources.into_iter().map(str::to_owned).collect()
}

/// Waits until both builds have completed another write, and another step of the barrier.
pub(super) fn await_progress(applications: &mut Applications<'_>) {
    let since = now()..f64::INFINITY;
    for side in SIDES {
        for (role, kind) in [("writer", "created"), ("barrier", "left")] {
            applications.require(&format!("the {side} {role} continues"), |it| {
                !it.events(role, &[side]).within(kind, &since).is_empty()
            });
        }
    }
}

/// Waits until the consumers have taken every item that was put so far.
pub(super) fn await_delivery(applications: &mut Applications<'_>) {
    let producers = applications.events("producer", &SIDES);
    applications.require("the consumers take every item", |applications| {
        let consumers = applications.events("consumer", &SIDES);
        let taken = consumers.subjects("took");
        producers.subjects("put").is_subset(&taken)
    });
}

/// Checks that a master which knows no splits leaves their waiting tasks offline.
pub(super) fn check_that_split_waits_for_new_master(applications: &mut Applications<'_>) {
    println!("splitting a task under the master of the base");
    applications.stop_contenders(Side::New);
    await_takeover(applications, Side::New, Side::Base);
    applications.spawn("splitter", Side::New);
    applications.require("the base worker has swapped a task", |applications| {
        let tasks = held(applications, "worker", Side::Base);
        tasks.contains("later") && !tasks.contains("task-0")
    });
    let events = applications.events("worker", &[Side::Base]);
    let served = events.subjects("held");
    assert!(!served.contains("left") && !served.contains("right"));

    applications.stop_contenders(Side::Base);
    applications.start_contenders(Side::New);
    applications.require("the new worker serves both halves", |applications| {
        let tasks = held(applications, "worker", Side::New);
        tasks.contains("left") && tasks.contains("right")
    });
}

/// Checks all events so far, and that every server has every acknowledged write.
pub(super) fn check_history(applications: &Applications<'_>, cluster: &Cluster) {
    let events = |role| applications.events(role, &SIDES);
    for role in ["holder", "candidate", "consumer", "partitioner", "worker"] {
        assert_eq!(events(role).overlaps(), 0, "{role}s overlapped");
    }
    for role in ["holder", "candidate", "partitioner", "worker"] {
        let stale = events(role).stale_tokens();
        assert_eq!(stale, 0, "the fencing tokens of {role}s decreased");
    }
    for role in ["holder", "candidate", "partitioner"] {
        let events = events(role);
        let lost = events.subjects("lost");
        assert!(lost.is_empty(), "{role}s lost {lost:?}");
    }
    for (first, then) in [("arrived", "entered"), ("finished", "left")] {
        let early = events("barrier").premature(then, first, SIDES.len());
        assert_eq!(early, 0, "a member {then} before the other had {first}");
    }
    for role in ["writer", "holder"] {
        let events = events(role);
        let missing = inspection::missing(cluster, &Vec::from_iter(events.subjects("created")));
        assert_eq!(missing, 0, "a server lacks acknowledged writes of {role}s");
    }
}
