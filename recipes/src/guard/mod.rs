//! The guards that recipes grant.

mod clock;
mod multi;
mod single;
mod work;
mod writes;

pub use multi::MultiGuard;
pub(crate) use single::CANCELLATION_TIME;
pub use single::Guard;
