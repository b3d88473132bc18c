//! The values that the work of a job can return.

use std::fmt::Display;
use std::time::{Duration, SystemTime};

/// The output of a [`Job`](crate::Job)'s work, which says whether the run has failed.
///
/// An `Err` is a failure, also inside an `Ok`, as from `spawn_blocking`. Every other value is a
/// success. To return a value of another type, wrap it in `Some`, or implement this trait:
///
/// ```
/// struct Report {
///     pages: u32,
/// }
///
/// impl quorate_recipes::JobOutput for Report {}
/// ```
#[diagnostic::on_unimplemented(
    message = "the work of a job cannot return `{Self}`",
    note = "return `()` or a `Result`; wrap another value in `Some`, or implement `JobOutput` for it"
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

impl<T> JobOutput for Option<T> {}
impl<T> JobOutput for Vec<T> {}

macro_rules! successes {
    ($($output:ty),*) => {
        $(impl JobOutput for $output {})*
    };
}

successes!((), bool, &str, String, Duration, SystemTime, f32, f64);
successes!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);
