//! Runs each plan in a child process with network, mount and PID namespaces of its own.
//!
//! The child is process 1 of its PID namespace and keeps all files on a private tmpfs, so the
//! kernel removes its servers, networks and files when it exits. It exits when its standard input
//! closes, which happens however the parent ends.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{self, Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use quorate_testkit::{files, interpose};

use super::scenario::Scenario;

/// The directory of the members' files, inside the sandbox.
pub(super) const ROOT: &str = "/run/robustness";
/// A read-only view of [`ROOT`].
pub(super) const READ_ONLY_ROOT: &str = "/run/read-only";
/// The preloaded library, inside the sandbox.
pub(super) const LIBRARY: &str = "/run/interpose.so";
/// The file that replaces `/etc/hosts`, inside the sandbox.
pub(super) const HOSTS: &str = "/run/hosts";

/// The time after which a child is assumed to hang. It exceeds the sum of a run's timeouts.
const WATCHDOG: Duration = Duration::from_secs(600);

/// The parent's side: starts one child for each plan.
#[derive(Debug)]
pub struct Sandbox {
    library: Vec<u8>,
}

/// The result of one plan.
#[derive(Debug)]
pub struct Outcome {
    /// Whether the plan ran to its end and passed all checks.
    pub passed: bool,
    /// The events of the run, followed by a summary or the violations.
    pub output: String,
}

impl Sandbox {
    /// Checks that namespaces can be created, and compiles the preloaded library.
    ///
    /// # Errors
    /// The process is not root, or `unshare` or `cc` is missing.
    pub fn new() -> io::Result<Self> {
        if !unshare().arg("true").status().is_ok_and(|s| s.success()) {
            return Err(io::Error::other(
                "failed to create namespaces: run as root, with util-linux installed",
            ));
        }
        let library = interpose::compile()?;
        Ok(Sandbox { library })
    }

    /// Runs `child`, a command that calls [`run_inside`], in new namespaces.
    ///
    /// # Errors
    /// The child cannot be started.
    pub fn run(&self, child: &Command) -> io::Result<Outcome> {
        let (mut reader, writer) = io::pipe()?;
        let mut process = unshare()
            .arg(child.get_program())
            .args(child.get_args())
            .stdin(Stdio::piped())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            // Keeps Ctrl-C from reaching the servers, whose exits would count as violations.
            .process_group(0)
            .spawn()?;
        let mut stdin = process.stdin.take().expect("stdin is a pipe");
        let length = (self.library.len() as u64).to_be_bytes();
        // If the child has already failed, its output explains why.
        let _ = stdin.write_all(&[&length, &self.library[..]].concat());
        let mut output = String::new();
        reader.read_to_string(&mut output)?;
        let passed = process.wait()?.success();
        Ok(Outcome { passed, output })
    }
}

fn unshare() -> Command {
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]);
    command
}

/// The child's side: runs `plan` against the binary `server`. After a failure, it copies the
/// members' logs, configurations and data to `evidence`.
///
/// # Errors
/// The process was not started by [`Sandbox::run`], or the sandbox cannot be set up.
pub fn run_inside(plan: &Scenario, server: &Path, evidence: &Path) -> io::Result<ExitCode> {
    enter()?;
    let mut out = io::stdout();
    match std::panic::catch_unwind(|| plan.run(server)) {
        Ok(Ok(summary)) => {
            writeln!(out, "{summary}")?;
            return Ok(ExitCode::SUCCESS);
        }
        Ok(Err(violations)) => {
            for violation in violations {
                writeln!(out, "VIOLATION {violation}")?;
            }
        }
        Err(_) => writeln!(out, "ERROR the suite panicked")?,
    }
    files::copy(Path::new(ROOT), evidence);
    Ok(ExitCode::FAILURE)
}

fn enter() -> io::Result<()> {
    // Outside the sandbox, the mounts below would hide the machine's own files.
    if process::id() != 1 {
        return Err(io::Error::other("refusing to run outside a sandbox"));
    }
    mount(&["-t", "tmpfs", "tmpfs", "/run"])?;
    fs::create_dir(ROOT)?;
    fs::create_dir(READ_ONLY_ROOT)?;
    mount(&["--bind", "-o", "ro", ROOT, READ_ONLY_ROOT])?;
    fs::write(HOSTS, "")?;
    mount(&["--bind", HOSTS, "/etc/hosts"])?;
    fs::write("/run/nsswitch.conf", "hosts: files\n")?;
    mount(&["--bind", "/run/nsswitch.conf", "/etc/nsswitch.conf"])?;

    let mut length = [0; 8];
    io::stdin().read_exact(&mut length)?;
    let mut library = io::stdin().take(u64::from_be_bytes(length));
    io::copy(&mut library, &mut fs::File::create(LIBRARY)?)?;
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(2);
    });
    thread::spawn(|| {
        thread::sleep(WATCHDOG);
        eprintln!("ERROR the plan did not end within {WATCHDOG:?}");
        process::exit(2);
    });
    Ok(())
}

fn mount(arguments: &[&str]) -> io::Result<()> {
    let status = Command::new("mount").arg("-n").args(arguments).status()?;
    if !status.success() {
        return Err(io::Error::other(format!("mount {arguments:?}: {status}")));
    }
    Ok(())
}
