//! The directory of a server, and the commands that run in it.

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use tempfile::TempDir;

use super::settings::lines;
use crate::environment;

/// A working directory. That of a server contains `zoo.cfg`, and `data` as its `dataDir`.
#[derive(Debug, Clone)]
pub struct Home {
    dir: PathBuf,
    temporary: Option<Arc<TempDir>>,
}

impl Home {
    /// Creates a directory that is removed when the last `Home` in it is dropped.
    pub fn temporary() -> Self {
        let temporary = TempDir::with_prefix("quorate-test-").unwrap();
        Home {
            dir: temporary.path().to_owned(),
            temporary: Some(Arc::new(temporary)),
        }
    }

    /// Returns a directory that is never removed.
    pub fn at(dir: PathBuf) -> Self {
        let temporary = None;
        Home { dir, temporary }
    }

    /// Returns a subdirectory, without creating it.
    #[must_use]
    pub fn below(&self, name: &str) -> Self {
        let (dir, temporary) = (self.path(name), self.temporary.clone());
        Home { dir, temporary }
    }

    /// Returns the path of the directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of a file in the directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Returns `dataDir`. Snapshots and the log are in `version-2` below it.
    pub fn data_dir(&self) -> PathBuf {
        self.path("data")
    }

    /// Reads a file.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// Writes a file, and creates its parents.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Writes a `zoo.cfg` with `dataDir` and these settings.
    pub fn write_zoo_cfg<'a>(&self, settings: impl IntoIterator<Item = (&'a str, &'a str)>) {
        let (data, lines) = (self.data_dir(), lines(settings.into_iter()));
        self.write("zoo.cfg", &format!("dataDir={}\n{lines}", data.display()));
    }

    /// Appends lines to `zoo.cfg`, and returns its previous content.
    pub fn add_settings(&self, lines: &str) -> String {
        let before = self.read("zoo.cfg");
        self.write("zoo.cfg", &format!("{before}{}\n", lines.trim_end()));
        before
    }

    /// Writes `myid`.
    pub fn set_id(&self, id: impl Display) {
        self.write("data/myid", &format!("{id}\n"));
    }

    /// Removes the snapshots, the log and the epochs.
    pub fn wipe(&self) {
        fs::remove_dir_all(self.path("data/version-2")).unwrap();
    }

    /// Replaces `dataDir` with one that contains only `myid`.
    pub fn replace_disk(&self, id: impl Display) {
        fs::remove_dir_all(self.data_dir()).unwrap();
        self.set_id(id);
    }

    /// Returns a command that runs here, without input and without the caller's
    /// [variables](environment). `arguments` are separated by whitespace.
    pub fn command(&self, program: impl AsRef<OsStr>, arguments: &str) -> Command {
        let mut command = environment::command(program);
        command.args(arguments.split_whitespace());
        command.current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    /// Like [`Home::command`], for a Bash script with `programs` in `PATH` and this directory as
    /// `HOME`.
    pub fn shell(&self, programs: &Path, script: &str) -> Command {
        // With a new `PATH` and a relative name, the standard library would fork this large process.
        let mut shell = self.command("/usr/bin/env", "");
        let path = environment::path_with(programs);
        shell.env("HOME", &self.dir).env("PATH", path);
        // Bash cannot restore a signal that it inherits as ignored. Older versions of `env` lack
        // this option.
        shell.args(ignores_sigint().then_some("--default-signal=INT"));
        shell.args(["bash", "-c", script]);
        shell
    }
}

/// Returns whether this process ignores SIGINT, as a background job of a script does.
fn ignores_sigint() -> bool {
    const SIGINT_BIT: u64 = 1 << 1;
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    u64::from_str_radix(mask.unwrap().trim(), 16).unwrap() & SIGINT_BIT != 0
}
