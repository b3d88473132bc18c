//! The file system abstraction, which lets tests simulate power loss, torn writes and a full disk
//! (see [`super::mem_disk`]).
//!
//! Nothing above this module calls `std::fs`. Written bytes are durable only after
//! [`DiskFile::sync`] on their file, and a created, renamed or removed name only after
//! [`Disk::sync_dir`] on its directory.

mod latched;
mod real;
mod small_files;
mod traits;

pub use latched::{LatchedDisk, LatchedFile};
pub use real::RealDisk;
pub(crate) use small_files::replace_like;
pub use small_files::{read, replace};
pub(crate) use traits::directory;
pub use traits::{Access, DirEntry, Disk, DiskFile, SECTOR_BYTES};
