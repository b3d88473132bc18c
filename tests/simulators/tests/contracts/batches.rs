//! Backlogs of Curator's `putMulti`, which a lone consumer takes, returns and abandons at random.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::{SessionId, Zxid};
use quorate_recipes::{Client, CreateMode, Queue};
use quorate_simulation::ensemble::interceptor::{ConnId, Interceptor};
use quorate_simulators::recipe_simulator::script::{configure, run_script};
use tokio::time::timeout;

use super::{PATH, Result};

/// What the requests for any item may cost, apart from its payload.
const BYTES_PER_ITEM: usize = 2_000;

/// Counts the bytes of all requests.
#[derive(Default, Clone)]
struct Sent(Arc<AtomicUsize>);

impl Interceptor for Sent {
    fn requests(&mut self, _: ConnId, _: SessionId, _: Zxid, frames: &mut [u8]) {
        self.0.fetch_add(frames.len(), Ordering::Relaxed);
    }
}

/// Stores random batches, and returns their payloads in order.
async fn put_batches(client: &Client) -> Result<Vec<String>> {
    let mut payloads = Vec::new();
    for _ in 0..fastrand::u32(1..5) {
        let count = [0, 1, 2, 64, 65, fastrand::usize(..300)][fastrand::usize(..6)];
        let width = fastrand::u16(1..2_000);
        let mut frame = vec![0, 1, 0, 1];
        for _ in 0..count {
            let payload = format!("{:1$}", payloads.len(), width.into());
            frame.push(1);
            frame.extend(u32::try_from(payload.len()).unwrap().to_be_bytes());
            frame.extend(payload.bytes());
            payloads.push(payload);
        }
        frame.push(2);
        let (prefix, mode) = (format!("{PATH}/queue-"), CreateMode::PersistentSequential);
        client.create_with_parents(&prefix, &frame, mode).await?;
    }
    Ok(payloads)
}

async fn consume_all(queue: &Queue<String>) -> Result<Vec<String>> {
    let mut received = Vec::new();
    loop {
        if fastrand::u32(..10) == 0 {
            // This abandons the call at any point, or returns its item.
            let time = Duration::from_millis(fastrand::u64(..20));
            drop(timeout(time, queue.try_take()).await);
        }
        let Some(item) = queue.try_take().await? else {
            return Ok(received);
        };
        received.push(item.payload().clone());
        item.done().await?;
    }
}

#[test]
fn payloads_arrive_in_order_for_a_small_multiple_of_their_size() {
    for seed in 0..40 {
        let sent = Sent::default();
        let outcome = run_script(seed, sent.clone(), async move |host| {
            configure(host, |profile| (profile.delay, profile.lag) = ((1, 1), 0));
            let client = host.client();
            let stored = put_batches(&client).await?;
            sent.0.store(0, Ordering::Relaxed);
            let queue = Queue::new(&client, PATH);
            let received = consume_all(&queue).await?;
            let sent = sent.0.load(Ordering::Relaxed);
            Ok((stored, received, sent, queue.len().await?))
        });
        let (stored, received, sent, left) = outcome.unwrap();
        assert!(received == stored && left == 0, "seed {seed}: {left} left");
        let size: usize = stored.iter().map(String::len).sum();
        let allowed = 5 * size + BYTES_PER_ITEM * (stored.len() + 5);
        assert!(sent <= allowed, "seed {seed}: {sent} bytes for {size}");
    }
}
