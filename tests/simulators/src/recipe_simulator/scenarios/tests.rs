//! Tests of the tools that scenarios share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use quorate_recipes::client::Error as ClientError;
use quorate_recipes::{Client, CreateMode, Error, LostReason};
use quorate_simulation::faults::{Fault, Plan, Rejection};
use quorate_simulation::world::Host;
use quorate_simulation::{Scenario, Violation, run_plan};
use tokio::time::sleep;

use super::calls::{Period, cancel};
use super::{Main, Round, rounds};

/// One process that repeats a round.
struct Repeating<F>(F);

impl<F: AsyncFn(&Host, &Client) -> Round + 'static> Scenario for Repeating<F> {
    fn slots(&self) -> usize {
        1
    }

    fn main(self: Rc<Self>, host: Host) -> Main {
        rounds(
            &self,
            host,
            400,
            async |this: &Self, host: &Host, client: &Client| this.0(host, client).await,
        )
    }
}

/// Runs rounds with at most one fault.
fn violation(
    fault: Option<Fault>,
    round: impl AsyncFn(&Host, &Client) -> Round + 'static,
) -> Option<Violation> {
    fastrand::seed(0);
    let mut rng = fastrand::Rng::with_seed(0);
    let mut plan = Plan::draw(&mut rng, 1).with_rejections(&mut rng, &[]);
    (plan.profile, plan.trouble) = (plan.profile.calm(), 2_000);
    plan.faults = Vec::from_iter(fault.map(|fault| (500, 1_000, fault)));
    run_plan(plan, rng, Rc::new(Repeating(round)), Box::new(()), false).violation
}

#[test]
fn rejection_fails_only_its_own_operation_and_explains_the_error() {
    for (rejection, expected) in [
        (Rejection::Read, "read"),
        (Rejection::Write, "write"),
        (Rejection::Create, "create"),
        (Rejection::Delete, "delete"),
        (Rejection::Quota, "create"),
    ] {
        let failed = Rc::new(RefCell::new(BTreeSet::new()));
        let seen = Rc::clone(&failed);
        let round = async move |host: &Host, client: &Client| {
            let period = Period::begin(host, client);
            if client
                .get_children("/")
                .await?
                .iter()
                .all(|name| name != "a")
            {
                host.prepare(client, "/a").await?;
            }
            let created = client.create("/a/b", "data", CreateMode::Ephemeral);
            for (operation, error) in [
                ("create", created.await.err()),
                ("delete", client.delete("/a/b", None).await.err()),
                ("read", client.get_data("/a").await.err()),
                ("write", client.set_data("/a", "", None).await.err()),
            ] {
                assert!(error.is_none() || !period.is_calm(), "{error:?}");
                if error.is_some_and(|error| period.explains(&error.into())) {
                    seen.borrow_mut().insert(operation);
                }
            }
            Ok(())
        };
        assert_eq!(violation(Some(Fault::Reject(rejection)), round), None);
        assert_eq!(failed.take(), BTreeSet::from([expected]), "{rejection:?}");
    }
}

#[test]
fn round_may_fail_only_with_an_error_that_a_fault_explains() {
    let path = String::new;
    let lost = Error::Lost {
        path: path(),
        reason: LostReason::NodeDeleted,
    };
    let timed_out = Error::TimedOut {
        path: path(),
        within: Duration::ZERO,
        busy: true,
        connected: true,
    };
    for (error, is_over, is_accepted) in [
        (lost.clone(), false, true),
        (lost, true, false),
        (ClientError::Closed.into(), false, true),
        (ClientError::Closed.into(), true, false),
        (timed_out, false, false),
        (ClientError::NoAuth { path: path() }.into(), false, false),
        (ClientError::ReadOnly { path: path() }.into(), false, false),
    ] {
        let once = Cell::new(Some(error.clone()));
        let round = async move |host: &Host, _: &Client| {
            let error = (host.is_over() == is_over).then(|| once.take()).flatten();
            error.map_or(Ok(()), |error| Err(error.into()))
        };
        let rule = violation(None, round).map(|violation| violation.rule);
        assert_eq!(rule, (!is_accepted).then_some("error"), "{error}");
    }
}

#[test]
fn hang_names_the_waiter_its_call_and_the_ephemeral_znodes() {
    let hang = violation(None, async |host: &Host, client: &Client| {
        let create = client.create("/member", "", CreateMode::Ephemeral);
        host.waits_in("create", create).await?;
        host.waits_in("enter", pending()).await
    });
    let what = hang.expect("a hang").what;
    assert!(
        what.contains("process 0 still waits in `enter`\n"),
        "{what}"
    );
    assert!(what.ends_with("/member"), "{what}");
}

#[test]
fn cancellation_reaches_every_await() {
    let round = async |host: &Host, _: &Client| {
        let mut reached = BTreeSet::new();
        for _ in 0..500 {
            let mut steps = 0;
            let call = async {
                while steps < 3 {
                    steps += 1;
                    sleep(Duration::from_millis(1)).await;
                }
            };
            if cancel(host, "call", call).await.is_none() {
                reached.insert(steps);
            }
        }
        assert_eq!(reached, BTreeSet::from([0, 1, 2, 3]));
        Ok(())
    };
    assert_eq!(violation(None, round), None);
}
