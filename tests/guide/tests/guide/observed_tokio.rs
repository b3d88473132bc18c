//! Tokio, but with a `sleep` that is a critical section of the simulation. In the examples, `sleep`
//! stands for the work.

pub(crate) use tokio::*;

pub(crate) mod time {
    use std::cell::RefCell;
    use std::time::Duration;

    use quorate_simulation::Place;
    pub(crate) use tokio::time::interval;

    thread_local! {
        /// The critical section of the simulation that runs on this thread.
        pub(crate) static PLACE: RefCell<Option<Place>> = const { RefCell::new(None) };
    }

    pub(crate) async fn sleep(time: Duration) {
        let place = PLACE.with_borrow(Clone::clone).unwrap();
        place.during(tokio::time::sleep(time)).await;
    }
}
