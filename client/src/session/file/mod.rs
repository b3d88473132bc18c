//! Session files, which let another process close the session of a client that has died.
//!
//! A client *owns* its file by holding an exclusive `flock` on it, and records each of its sessions
//! there. A recorded session whose owner has ended is an *orphan*. The next owner closes the orphans
//! that it finds, and so does a [`Reaper`](reaper::Reaper).
//!
//! # Why no live process loses its session
//!
//! A process closes a session only after it has marked the session as *condemned* in the file. It
//! does that only while it holds the lock, and only if the file lists the session next to the file's
//! own identity. The argument has five steps.
//!
//! 1. **The record was written under this same lock.** The identity consists of the kernel's boot
//!    id, and the file's device, inode and creation time. A copy, a replacement, an image, or a
//!    volume on another host differs in at least one of these, so its records are ignored. An old
//!    backup that is written back into the same file has records that were written under its lock.
//! 2. **The owner no longer holds the lock.** The lock is exclusive, and this process holds it.
//! 3. **The owner has therefore ended, or given up the session.** The kernel releases the lock once
//!    every descriptor for it is closed. It does not do so for a process that is paused, slow or
//!    partitioned. A forked child shares the descriptor, and nothing ever unlocks it explicitly, so
//!    the lock lasts until both processes have ended. The client closes the descriptor in three
//!    cases:
//!    - The client has ended through `close`, or through an expiry that it does not renew.
//!    - Its task, its handles and its holds are all gone. A guard has a hold, so it keeps the lock
//!      even after the runtime has shut down.
//!    - It has detached. The session then lives on in another client, so the owner first empties
//!      and deletes the file. By step 1, a backup of that file proves nothing.
//! 4. **The close affects no other session.** It is sent only to the servers that were recorded with
//!    the session, and they check its password. A record that was half written has no valid pair of
//!    id and password, or else describes a session that the same owner had.
//! 5. **No later owner uses the session.** A `closeSession` can arrive long after the lock has passed
//!    on, so a client never resumes a condemned session. It may resume another orphan, which then
//!    becomes its own session before any other process can condemn it.
//!
//! Whenever a step is in doubt, the client logs the reason and leaves the session to expire. Nothing
//! is synced to disk, because only this running kernel ever trusts the file.
//!
//! The argument assumes that a session passes to another client only through `detach`, or through
//! the same file. It also assumes that no backup is written over the mark of a session that a client
//! then resumes, or into a file that a detach could not delete, for example because of a hard link.

mod contents;
mod locked;
mod orphan;
pub(crate) mod owner;
pub(crate) mod reaper;

pub(crate) use contents::Record;
pub(crate) use orphan::Access;
