//! The values that the work of a job can return.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// The output of a [`Job`](crate::Job)'s work, which says whether the run has failed.
///
/// An `Err` is a failure, also inside an `Ok`, as from `spawn_blocking`, or inside a `Some`, as from
/// `run_until_cancelled`. A tuple, a `Vec` or a map, as from `join!`, has failed if any of its values
/// has. Every other value is a success. The error must implement `Display`. To return a value of
/// another type, box only that value, as in `result.map(Box::new)`, or implement this trait:
///
/// ```
/// struct Report {
///     pages: u32,
/// }
///
/// impl quorate_recipes::JobOutput for Report {}
/// ```
///
/// `None` is a success too. If it stands for cancelled work, add `.ok_or("cancelled")`.
#[diagnostic::on_unimplemented(
    message = "the work of a job cannot return `{Self}`",
    note = "box the value, inside its `Result` as in `result.map(Box::new)`, or implement `JobOutput` for it"
)]
pub trait JobOutput {
    /// Returns a description of the error if the run has failed. By default, it has not.
    fn failure(&self) -> Option<String> {
        None
    }
}

impl<T: JobOutput, E: Display> JobOutput for Result<T, E> {
    fn failure(&self) -> Option<String> {
        match self {
            Ok(value) => value.failure(),
            Err(error) => Some(format!("{error:#}")),
        }
    }
}

impl<T: JobOutput> JobOutput for Option<T> {
    fn failure(&self) -> Option<String> {
        self.as_ref()?.failure()
    }
}

impl<T: JobOutput> JobOutput for Vec<T> {
    fn failure(&self) -> Option<String> {
        self.iter().find_map(T::failure)
    }
}

impl<K, V: JobOutput> JobOutput for BTreeMap<K, V> {
    fn failure(&self) -> Option<String> {
        self.values().find_map(V::failure)
    }
}

impl<K, V: JobOutput, S> JobOutput for HashMap<K, V, S> {
    fn failure(&self) -> Option<String> {
        self.values().find_map(V::failure)
    }
}

macro_rules! tuple {
    ($($element:ident $index:tt),*) => {
        impl<$($element: JobOutput),*> JobOutput for ($($element,)*) {
            fn failure(&self) -> Option<String> {
                None$(.or_else(|| self.$index.failure()))*
            }
        }
    };
}

tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);

impl<T: ?Sized> JobOutput for Box<T> {}
impl<T: ?Sized> JobOutput for Arc<T> {}
impl<T> JobOutput for BTreeSet<T> {}
impl<T, S> JobOutput for HashSet<T, S> {}

macro_rules! successes {
    ($($output:ty),*) => {
        $(impl JobOutput for $output {})*
    };
}

successes!(
    (),
    bool,
    &str,
    String,
    PathBuf,
    Duration,
    SystemTime,
    f32,
    f64
);
successes!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_has_failed_if_its_content_has() {
        let failure = |output: Option<Result<(), &str>>| output.failure();
        assert_eq!(failure(Some(Err("down"))).as_deref(), Some("down"));
        assert_eq!((failure(Some(Ok(()))), failure(None)), (None, None));
    }

    #[test]
    fn map_has_failed_if_any_of_its_values_has() {
        for (second, failure) in [(Ok(2), None), (Err("down"), Some("down"))] {
            let parts = [("eu", Ok(1)), ("us", second)];
            assert_eq!(HashMap::from(parts).failure().as_deref(), failure);
            assert_eq!(BTreeMap::from(parts).failure().as_deref(), failure);
        }
    }
}
