//! The chapter on sessions quotes what a client really logs.

use quorate_recipes::{LostReason, SessionId};
use rustix::process::Signal;

use crate::lab::Lab;

const PAGE: &str = include_str!("../../../../recipes/src/guide/sessions.md");

#[test]
fn paused_holder_logs_the_quoted_messages() {
    let lab = Lab::new();
    let detector = lab
        .start("paused_process_or_blocked_runtime", "detector")
        .prints("is watching");
    let mut holder = lab.start("election", "a").prints("serving");
    detector.signal(Signal::STOP);
    holder.signal(Signal::STOP);
    let _successor = lab.start("election", "b").prints("serving");
    detector.signal(Signal::CONT);
    holder.signal(Signal::CONT);

    detector.prints("the process was paused for").stop();
    for message in [
        "guard lost",
        "heartbeats delayed by",
        "because the process was paused or the runtime was blocked",
    ] {
        assert!(PAGE.contains(message), "the page lacks {message:?}");
        holder = holder.prints(message);
    }
}

#[test]
fn table_quotes_the_text_of_each_reason() {
    let owner = SessionId(1);
    for reason in [
        LostReason::Unconfirmed,
        LostReason::SessionExpired,
        LostReason::NodeDeleted,
        LostReason::NodeTaken { owner },
        LostReason::Reassigned,
        LostReason::Recalled,
        LostReason::AuthFailed,
        LostReason::Closed,
        LostReason::Released,
    ] {
        let text = reason.to_string().replace(&owner.to_string(), "…");
        let cell = format!("| `{text}` |");
        assert!(PAGE.contains(&cell), "the page lacks {cell:?}");
    }
}
