//! Determines which of the holder's signals its process group has already received.

use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use super::witness::Witness;
use crate::platform::types::Received;

/// How long a signal is held back. systemd and `timeout` signal the holder first, and the other
/// processes immediately afterwards. Repetitions within this time count as one signal.
const DELAY: Duration = Duration::from_millis(50);

/// A signal that is due to be forwarded.
pub(super) struct Due {
    pub(super) received: Received,
    pub(super) has_reached_group: bool,
}

/// Starts a task that takes the holder's signals, and returns them in order when they are due. The
/// command must be running.
pub(super) fn start(witness: Witness) -> (UnboundedSender<Received>, UnboundedReceiver<Due>) {
    let (input, signals) = unbounded_channel();
    let (due, output) = unbounded_channel();
    tokio::spawn(run(witness, signals, due));
    (input, output)
}

async fn run(
    mut witness: Witness,
    mut signals: UnboundedReceiver<Received>,
    due: UnboundedSender<Due>,
) {
    // Earlier signals may have preceded the command.
    witness.reset().await;
    loop {
        let mut batch = tokio::select! {
            Some(()) = witness.listen() => continue,
            Some(first) = signals.recv() => vec![first],
            else => return,
        };
        sleep(DELAY).await;
        witness.catch_up().await;
        while let Ok(next) = signals.try_recv() {
            if batch.iter().all(|earlier| earlier.signal != next.signal) {
                batch.push(next);
            }
        }
        for received in batch {
            let has_reached_group = witness.take(received.signal) || received.from_terminal;
            // Fails only if the command has ended.
            let _ = due.send(Due {
                received,
                has_reached_group,
            });
        }
    }
}
