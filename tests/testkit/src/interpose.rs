//! Builds and controls `interpose.c`, the library that injects disk faults into an unmodified
//! server binary.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use crate::process::{Program, Settings};

/// Compiles the library and returns its contents.
///
/// # Errors
/// `cc` is missing or fails.
pub fn compile() -> io::Result<Vec<u8>> {
    let dir = tempfile::tempdir()?;
    fs::write(dir.path().join("interpose.c"), include_str!("interpose.c"))?;
    let status = Command::new("cc")
        .args([
            "-shared",
            "-fPIC",
            "-O1",
            "-o",
            "out",
            "interpose.c",
            "-ldl",
        ])
        .current_dir(&dir)
        .status()
        .map_err(|error| io::Error::other(format!("failed to run cc: {error}")))?;
    if !status.success() {
        return Err(io::Error::other("failed to compile interpose.c"));
    }
    fs::read(dir.path().join("out"))
}

/// The fields of `control` in `interpose.c`, in order.
#[derive(Clone, Copy)]
enum Field {
    SyncMillis,
    Reached,
    Remaining,
    Completed,
    Kills,
    Call,
}

/// The Nth call of one kind, counted from [`Control::arm`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point {
    /// The kind of call.
    pub call: Call,
    /// The position of the call, starting at 1.
    pub nth: u32,
    /// Whether the call completes first.
    pub completed: bool,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let side = if self.completed { "after" } else { "before" };
        write!(f, "{side} {:?} #{}", self.call, self.nth)
    }
}

/// A file system call. The numbers are those of `interpose.c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    /// A write to a regular file.
    Write = 1,
    /// `fsync` or `fdatasync`.
    Fsync = 2,
    /// `rename`.
    Rename = 3,
    /// `unlink` or `unlinkat`.
    Unlink = 4,
}

/// What a server does at a [`Point`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The process kills itself with SIGKILL.
    Die,
    /// The calling thread blocks until [`Control::disarm`].
    Block,
}

/// The file that one member's library maps. Its state outlives restarts of the member.
#[derive(Debug)]
pub struct Control {
    path: PathBuf,
    file: File,
}

impl Control {
    /// Creates the file, with no fault set.
    pub fn create(path: PathBuf) -> Self {
        let file = File::create_new(&path).unwrap();
        file.set_len(4 * (Field::Call as u64 + 1)).unwrap();
        Control { path, file }
    }

    /// Returns a command that runs `program` with the library preloaded.
    pub fn command(&self, library: &Path, program: &Path) -> Command {
        let mut env = Command::new("env");
        env.arg(format!("LD_PRELOAD={}", library.display()))
            .arg(format!("INTERPOSE_CONTROL={}", self.path.display()))
            .arg(program);
        env
    }

    /// Sets the delay of every fsync, including those in flight.
    pub fn set_sync_latency(&self, latency: Duration) {
        self.set(Field::SyncMillis, latency.as_millis().try_into().unwrap());
    }

    /// Starts counting calls.
    pub fn arm(&self, point: Point, action: Action) {
        self.set(Field::Remaining, point.nth);
        self.set(Field::Completed, point.completed.into());
        self.set(Field::Kills, (action == Action::Die).into());
        self.set(Field::Call, point.call as u32);
    }

    /// Stops counting calls, and releases a blocked thread.
    pub fn disarm(&self) {
        self.set(Field::Call, 0);
    }

    /// Returns whether the server has reached the point.
    pub fn has_reached_point(&self) -> bool {
        let mut bytes = [0; 4];
        let offset = 4 * Field::Reached as u64;
        self.file.read_exact_at(&mut bytes, offset).unwrap();
        bytes != [0; 4]
    }

    #[expect(
        clippy::host_endian_bytes,
        reason = "the library reads native integers"
    )]
    fn set(&self, field: Field, value: u32) {
        let bytes = value.to_ne_bytes();
        self.file.write_all_at(&bytes, 4 * field as u64).unwrap();
    }
}

/// A server that runs with the library preloaded.
pub struct Interposed {
    /// The server.
    pub program: Arc<dyn Program>,
    /// A file with the result of [`compile`].
    pub library: PathBuf,
    /// Controls the faults of the server's disk.
    pub disk: Control,
}

impl Program for Interposed {
    fn name(&self) -> String {
        self.program.name()
    }

    fn is_property(&self, key: &str) -> bool {
        self.program.is_property(key)
    }

    fn command(&self, zoo_cfg: &Path, settings: &Settings) -> Command {
        let plain = self.program.command(zoo_cfg, settings);
        let mut command = self
            .disk
            .command(&self.library, plain.get_program().as_ref());
        command.args(plain.get_args());
        command
    }
}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn library_kills_before_or_after_the_nth_call() {
        let library = compile().unwrap();
        for completed in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let path = |name: &str| dir.path().join(name);
            fs::write(path("library"), &library).unwrap();
            let files = ["a", "b", "c"].map(path);
            for file in &files {
                fs::write(file, "").unwrap();
            }
            let control = Control::create(path("control"));
            let point = Point {
                call: Call::Unlink,
                nth: 2,
                completed,
            };
            control.arm(point, Action::Die);
            let mut rm = control.command(&path("library"), Path::new("rm"));
            assert_eq!(rm.args(&files).status().unwrap().signal(), Some(9));
            assert!(control.has_reached_point());
            assert_eq!(files.map(|file| file.exists()), [false, !completed, true]);
        }
    }
}
