//! Passes the log events of an embedded member to the application's subscriber on a separate thread.
//!
//! `tracing` calls the subscriber on the thread that logs. If the subscriber blocks, as it does on a
//! full pipe, a member would stop in the middle of its work. The member's threads therefore only
//! queue their events, and drop them while the queue is full.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use std::{fmt, mem, thread};

use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::field::{Field, Visit, display};
use tracing::level_filters::LevelFilter;
use tracing::subscriber::{Interest, NoSubscriber};
use tracing::{Dispatch, Event, Metadata, Subscriber, Value, dispatcher, span};

const MAX_QUEUED_EVENTS: usize = 4096;
/// The server's events have far fewer fields.
const MAX_FIELDS: usize = 32;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The relay of this process; `None` if its thread could not be spawned.
static RELAY: LazyLock<Option<Dispatch>> = LazyLock::new(|| {
    let (queue, queued) = mpsc::channel(MAX_QUEUED_EVENTS);
    let thread = thread::Builder::new().name("quorate-log".to_owned());
    thread.spawn(move || run(queued)).ok()?;
    Some(Dispatch::new(Relay { queue }))
});

/// The number of dropped events that have not been reported yet.
static DROPPED: AtomicU64 = AtomicU64::new(0);

/// Relays all further events of the calling thread.
pub(crate) fn attach() {
    // Setting any subscriber would turn off the fallback of `tracing` to the crate `log`.
    if dispatcher::get_default(Dispatch::is::<NoSubscriber>) {
        return;
    }
    if let Some(relay) = &*RELAY {
        mem::forget(dispatcher::set_default(relay));
    }
}

/// Wraps the body of a new thread, so that its events are relayed if those of the caller are.
pub(crate) fn inherit<T>(body: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let is_attached = dispatcher::get_default(Dispatch::is::<Relay>);
    move || {
        if is_attached {
            attach();
        }
        body()
    }
}

/// Waits briefly until the subscriber has received the queued events.
pub(crate) async fn flush() {
    let queue = dispatcher::get_default(|it| Some(it.downcast_ref::<Relay>()?.queue.clone()));
    let (done, flushed) = oneshot::channel();
    if queue.is_some_and(|queue| queue.try_send(Message::Flush(done)).is_ok()) {
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }
}

enum Message {
    Event(&'static Metadata<'static>, Values),
    Flush(oneshot::Sender<()>),
}

fn run(mut queued: mpsc::Receiver<Message>) {
    // A subscriber that panics once, as `println!` does on a closed pipe, loses only that event.
    while catch_unwind(AssertUnwindSafe(|| deliver_all(&mut queued))).is_err() {}
}

fn deliver_all(queued: &mut mpsc::Receiver<Message>) {
    while let Some(message) = queued.blocking_recv() {
        match message {
            Message::Event(metadata, values) => deliver(metadata, &values),
            Message::Flush(done) => drop(done),
        }
        let events = DROPPED.swap(0, Relaxed);
        if events > 0 {
            tracing::warn!(
                events,
                "dropped log events, because the subscriber was too slow"
            );
        }
    }
}

fn deliver(metadata: &'static Metadata<'static>, Values(values): &Values) {
    let Some((first, _)) = values.first() else {
        return;
    };
    // `tracing` accepts only an array, in which it skips the entries without a value.
    let mut entries = [(first, None); MAX_FIELDS];
    for (entry, (field, value)) in entries.iter_mut().zip(values) {
        *entry = (field, Some(&**value as &dyn Value));
    }
    if dispatcher::get_default(|subscriber| subscriber.enabled(metadata)) {
        Event::dispatch(metadata, &metadata.fields().value_set(&entries));
    }
}

/// The subscriber of a member's threads. It ignores spans, because the server creates none.
struct Relay {
    queue: mpsc::Sender<Message>,
}

impl Subscriber for Relay {
    // `tracing` combines the filters of all subscribers. The relay asks for nothing, so an event
    // reaches it only if the application's subscriber may want that event.
    fn register_callsite(&self, _: &'static Metadata<'static>) -> Interest {
        Interest::never()
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
    }

    fn event(&self, event: &Event<'_>) {
        let Ok(slot) = self.queue.try_reserve() else {
            DROPPED.fetch_add(1, Relaxed);
            return;
        };
        let mut values = Values::default();
        event.record(&mut values);
        slot.send(Message::Event(event.metadata(), values));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

/// A copy of an event's fields, which keeps their types for structured logs.
#[derive(Default)]
struct Values(Vec<(Field, Box<dyn Value + Send>)>);

impl Values {
    fn push(&mut self, field: &Field, value: impl Value + Send + 'static) {
        self.0.push((field.clone(), Box::new(value)));
    }
}

impl Visit for Values {
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value);
    }

    fn record_u128(&mut self, field: &Field, value: u128) {
        self.push(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value);
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.push(field, display(format!("{value:?}")));
    }
}
