//! Runs the `quorate-server` binary.

use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::OnceLock;
use std::{env, fs};

use crate::process::{Home, Program, Settings};
use crate::program::CommandOutput;

/// Launches `quorate-server`.
#[derive(Debug, Clone)]
pub struct Quorate {
    program: PathBuf,
}

impl Quorate {
    /// Returns the binary that `QUORATE_PROGRAM` names, or else the one in [`programs`].
    pub fn from_env() -> Self {
        let named = env::var_os("QUORATE_PROGRAM");
        named.map_or_else(|| Self::in_directory(&programs()), Self::at)
    }

    /// Returns the binary in the directory `programs`.
    pub fn in_directory(programs: &Path) -> Self {
        Self::at(programs.join("quorate-server"))
    }

    /// Returns the binary with this path.
    pub fn at(program: impl Into<PathBuf>) -> Self {
        let program = program.into();
        Quorate { program }
    }

    /// Returns the path of the binary.
    pub fn path(&self) -> &Path {
        &self.program
    }
}

impl Program for Quorate {
    fn name(&self) -> String {
        format!("quorate-server ({})", self.program.display())
    }

    fn command(&self, zoo_cfg: &Path, _: &Settings) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("start-foreground").arg(zoo_cfg);
        command
    }
}

/// Runs a command line that starts with one of the [`programs`] in `home`.
pub fn run(home: &Home, line: &str) -> CommandOutput {
    let (program, arguments) = line.split_once(' ').unwrap();
    CommandOutput::by(&mut home.command(programs().join(program), arguments))
}

/// Returns a directory that contains `quorate-server` and `quorate-cli`.
///
/// They are `test-server` and `test-cli`, which Cargo builds for the integration tests of
/// `quorate-system-tests`, under the names that scripts and process listings expect.
pub fn programs() -> PathBuf {
    static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
    let directory = DIRECTORY.get_or_init(|| {
        let directory = built("test-server").with_file_name("test-programs");
        fs::create_dir_all(&directory).unwrap();
        link(&built("test-server"), &directory.join("quorate-server"));
        link(&built("test-cli"), &directory.join("quorate-cli"));
        directory
    });
    directory.clone()
}

/// Returns the path of a binary of `quorate-system-tests`.
fn built(name: &str) -> PathBuf {
    let path = env::var_os(format!("CARGO_BIN_EXE_{name}"));
    path.expect("Cargo names the binaries to the integration tests of `quorate-system-tests`")
        .into()
}

/// Replaces `to` with a hard link to `from`, atomically, because other tests may be running it.
///
/// A symbolic link would not do: the server starts copies of itself by its resolved path.
fn link(from: &Path, to: &Path) {
    let temporary = to.with_extension(process::id().to_string());
    let _ = fs::remove_file(&temporary);
    fs::hard_link(from, &temporary).unwrap();
    fs::rename(&temporary, to).unwrap();
    // Renaming does nothing if both names are links to the same file.
    let _ = fs::remove_file(&temporary);
}
