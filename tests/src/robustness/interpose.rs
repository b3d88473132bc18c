//! Builds and controls `interpose.c`, the library that injects disk faults into an unmodified
//! server binary.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::plan::Point;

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

/// What a server does at a [`Point`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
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
            .arg(format!("ROBUSTNESS_CONTROL={}", self.path.display()))
            .arg(program);
        env
    }

    /// Sets the delay of every fsync, including those in flight.
    pub fn set_sync_latency(&self, latency: Duration) {
        self.set(Field::SyncMillis, latency.as_millis().try_into().unwrap());
    }

    /// Starts counting calls.
    pub(super) fn arm(&self, point: Point, action: Action) {
        self.set(Field::Remaining, point.nth);
        self.set(Field::Completed, point.completed.into());
        self.set(Field::Kills, (action == Action::Die).into());
        self.set(Field::Call, point.call as u32);
    }

    pub(super) fn disarm(&self) {
        self.set(Field::Call, 0);
    }

    pub(super) fn has_reached_point(&self) -> bool {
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

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::super::plan::Call;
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
