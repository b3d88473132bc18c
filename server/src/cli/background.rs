//! `start`, `stop` and `restart`: manage a background server process.

use std::{
    env,
    fs::{self, File, OpenOptions},
    io::{self, Read, Seek, SeekFrom, Write},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use crate::config::{Config, Source};
use crate::platform::{self, NotifySocket};
use crate::storage::DataLock;

use crate::cli::{
    args::Options,
    check,
    diagnostics::warn,
    notify, owner,
    pid_file::{self, Holder},
    processes,
    report::CheckReport,
    server_files::{self, ServerFiles, absolute, cannot},
    supervisor,
};

/// Starts a server and waits until it is serving. Returns false if startup failed, but true if it
/// is still in progress after `timeout`.
pub(crate) fn start(files: &ServerFiles, options: &Options, timeout: Duration) -> io::Result<bool> {
    let mut out = io::stdout();
    let failed = |why: String| writeln!(io::stdout(), "FAILED TO START\n{why}").map(|()| false);
    let loaded = files.load();
    if let Ok(loaded) = &loaded {
        for notice in &loaded.notices {
            warn(notice)?;
        }
        if loaded.config.client_port.is_none() && loaded.config.secure_client_port.is_none() {
            warn("clients cannot connect: clientPort is not set")?;
        }
    }
    write!(out, "Starting zookeeper ... ")?;
    out.flush()?;
    let config = match loaded {
        Ok(loaded) => loaded.config,
        Err(error) => return failed(format!("{error}\nInvalid config, exiting abnormally")),
    };
    let pid_path = server_files::pid_file(&config, options);
    if let Some(pid) = pid_file::server(&pid_path) {
        writeln!(out, "already running as process {pid}.")?;
        return Ok(false);
    }
    // The server checks this too, but by then its log file is in the data directory.
    if let Err(error) = DataLock::check(&config.storage_options()) {
        return failed(error.to_string());
    }
    let log_path = server_files::log_file(&config, options);
    let log_start = fs::metadata(&log_path).map_or(0, |log| log.len());
    let outcome = create_directories(&config, &pid_path, &log_path)
        .and_then(|()| launch(files, options, &log_path, timeout));
    let log = log_path.display();
    let seconds = timeout.as_secs_f64();
    match outcome {
        Ok(Outcome::Serving) => {
            writeln!(out, "STARTED")?;
            out.flush()?;
            print_startup_log(&log_path, log_start, &mut out)?;
        }
        Ok(Outcome::Starting(pid)) => writeln!(
            out,
            "STILL STARTING\nProcess {pid} is running but not yet serving after {seconds} s; see \
             {log}"
        )?,
        Ok(Outcome::Ended(status)) => {
            let said = log_tail(&log_path, log_start).unwrap_or_default();
            return failed(format!("{said}\n{status}; see {log}"));
        }
        Err(error) => return failed(error.to_string()),
    }
    Ok(true)
}

/// Prints the warnings, the user and the listening addresses that the server logged during startup.
fn print_startup_log(log: &Path, start: u64, out: &mut dyn Write) -> io::Result<()> {
    let text = log_since(log, start)?;
    // Configuration warnings were already printed before the launch.
    let is_new =
        |line: &&str| !line.contains(" quorate_server::cli::run: ") || line.contains(" user=");
    let is_bad = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
    for line in text.lines().filter(is_bad).filter(is_new) {
        let message = line
            .split_once(' ')
            .map_or(line, |(_, message)| message.trim_start());
        writeln!(io::stderr(), "{message}")?;
    }
    for line in text.lines() {
        if let Some((_, user)) = line.split_once(": running as the owner of the data directory ") {
            let user = user.trim_start_matches("user=");
            writeln!(out, "running as {user}, who owns the data directory")?;
        }
        let Some((_, served)) = line.split_once(": serving ") else {
            continue;
        };
        if let Some((what, rest)) = served.split_once(" address=") {
            let address = rest.split(' ').next().unwrap_or_default();
            writeln!(out, "serving {what} at {address}")?;
        }
    }
    Ok(())
}

/// Stops the server that holds the pid file, and waits for it to exit. Returns false on failure or
/// timeout.
pub(crate) fn stop(config: &Config, options: &Options, timeout: Duration) -> io::Result<bool> {
    let mut out = io::stdout();
    write!(out, "Stopping zookeeper ... ")?;
    out.flush()?;
    let path = server_files::pid_file(config, options);
    let shown = path.display();
    let pid = match pid_file::holder(&path) {
        Ok(Holder::Server(pid) | Holder::Apache(pid)) => pid,
        Ok(Holder::Absent) => {
            writeln!(out, "no zookeeper to stop (could not find file {shown})")?;
            return Ok(true);
        }
        Ok(Holder::Hidden) => {
            writeln!(
                out,
                "cannot find the process that holds {shown}; run this command on the host or in \
                 the container of that server, as its user"
            )?;
            return Ok(false);
        }
        Ok(Holder::Stale(why)) => {
            pid_file::remove_stale(&path);
            writeln!(out, "no zookeeper to stop (stale pid file {shown}: {why})")?;
            return Ok(true);
        }
        Err(error) => {
            writeln!(out, "cannot read {shown}: {error}")?;
            return Ok(false);
        }
    };
    if let Some(other) = other_data(pid, config) {
        let other = other.display();
        writeln!(
            out,
            "process {pid} in {shown} is an Apache ZooKeeper server with a different data \
             directory, {other}. Remove the pid file, or stop that server using its own \
             configuration"
        )?;
        return Ok(false);
    }
    if let Err(error) = platform::terminate(pid) {
        writeln!(out, "cannot signal process {pid}: {error}")?;
        return Ok(false);
    }
    if processes::is_paused(pid) {
        writeln!(
            out,
            "process {pid} is paused; resume it with `kill -CONT {pid}`, and it will shut down"
        )?;
        return Ok(false);
    }
    const NOTICE_DELAY: Duration = Duration::from_secs(3);
    let seconds = timeout.as_secs_f64();
    let mut gone = wait_until_gone(pid, timeout.min(NOTICE_DELAY));
    if !gone && timeout > NOTICE_DELAY {
        writeln!(
            io::stderr(),
            "process {pid} is still running; waiting up to {seconds} s"
        )?;
        gone = wait_until_gone(pid, timeout - NOTICE_DELAY);
    }
    if !gone {
        writeln!(
            out,
            "process {pid} is still running after {seconds} s; check its log for the cause, or \
             force it to exit with `kill -KILL {pid}`"
        )?;
        return Ok(false);
    }
    pid_file::remove_stale(&path);
    writeln!(out, "STOPPED")?;
    Ok(true)
}

/// Returns the data directory of process `pid` if it is an Apache ZooKeeper server that uses a
/// different one, as happens when a pid file is copied.
fn other_data(pid: u32, config: &Config) -> Option<PathBuf> {
    let settings = processes::apache_settings(pid).filter(|_| processes::is_apache(pid))?;
    let theirs = Source::file(&settings).read().config.data_dir;
    let is_other =
        theirs.is_absolute() && theirs.canonicalize().ok() != config.data_dir.canonicalize().ok();
    is_other.then_some(theirs)
}

/// Prints the errors that prevent a restart. Returns true if there are none.
pub(crate) fn may_restart(report: &CheckReport) -> io::Result<bool> {
    if !report.passed() {
        write!(
            io::stdout(),
            "Restarting zookeeper ... REFUSED\n{}The server was not stopped; fix these errors \
             first\n",
            report.errors()
        )?;
    }
    Ok(report.passed())
}

/// Restarts the server if the pre-restart checks pass. Returns false if a check, the stop or the
/// start fails.
pub(crate) fn restart(
    files: &ServerFiles,
    options: &Options,
    timeout: Duration,
) -> io::Result<bool> {
    let config = files.read().config;
    let mut report = check::before_stop(files, options);
    if let Some(pid) = pid_file::server(&server_files::pid_file(&config, options)) {
        supervisor::reject(pid, &mut report);
    }
    Ok(
        may_restart(&report)?
            && stop(&config, options, timeout)?
            && start(files, options, timeout)?,
    )
}

fn wait_until_gone(pid: u32, timeout: Duration) -> bool {
    const PAUSE: Duration = Duration::from_millis(10);
    let deadline = Instant::now() + timeout;
    while processes::is_running(pid) {
        if Instant::now() >= deadline {
            return false;
        }
        thread::sleep(PAUSE);
    }
    true
}

/// Creates the directories for the pid file and the log. Fails if a data directory is missing and
/// `datadir.autocreate` is off.
fn create_directories(config: &Config, pid_file: &Path, log_file: &Path) -> io::Result<()> {
    let needed = [config.snapshot_dir(), config.log_dir()];
    let missing = needed.iter().find(|directory| !directory.is_dir());
    if let Some(missing) = missing.filter(|_| !config.datadir_autocreate) {
        let what = format!(
            "the data directory {} is missing, and datadir.autocreate is off; create it, or mount \
             the disk that holds it",
            missing.display()
        );
        return Err(io::Error::new(io::ErrorKind::NotFound, what));
    }
    let owner = owner::of_server(config);
    for directory in [pid_file, log_file].into_iter().filter_map(Path::parent) {
        if let Some(owner) = &owner {
            owner::create_dir(owner, directory);
        }
        fs::create_dir_all(directory)
            .map_err(|error| cannot("create the directory", directory, &error))?;
    }
    Ok(())
}

/// The state of a launched server process.
enum Outcome {
    Serving,
    /// Running, but not serving yet.
    Starting(u32),
    Ended(ExitStatus),
}

/// Re-executes this binary in a new session, with its output redirected to `log`. Waits up to
/// `timeout` for the server to become ready or exit.
fn launch(
    files: &ServerFiles,
    options: &Options,
    log: &Path,
    timeout: Duration,
) -> io::Result<Outcome> {
    // The interval for polling the child's exit status. A notification ends the wait immediately.
    const POLL_INTERVAL: Duration = Duration::from_millis(20);
    let output = OpenOptions::new().create(true).append(true).open(log);
    let output = output.map_err(|error| cannot("write the log", log, &error))?;
    let ready = NotifySocket::open()?;
    let mut child = Command::new(env::current_exe()?)
        .args(["start-foreground", "--detach"])
        .args(options.to_args())
        .args(files.file.as_deref().map(absolute))
        .env(notify::VARIABLE, ready.name())
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let deadline = Instant::now() + timeout;
    loop {
        let message = ready.receive(POLL_INTERVAL)?;
        if message.is_some_and(|message| message.contains(notify::READY)) {
            return Ok(Outcome::Serving);
        }
        if let Some(status) = child.try_wait()? {
            return Ok(Outcome::Ended(status));
        }
        if Instant::now() >= deadline {
            return Ok(Outcome::Starting(child.id()));
        }
    }
}

/// Returns the tail of the log, starting no earlier than offset `start`.
fn log_since(log: &Path, start: u64) -> io::Result<String> {
    const MAX_BYTES: u64 = 64 << 10;
    let mut file = File::open(log)?;
    let earliest = file.metadata()?.len().saturating_sub(MAX_BYTES);
    file.seek(SeekFrom::Start(start.max(earliest)))?;
    let mut text = Vec::new();
    file.take(MAX_BYTES).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy_owned(text))
}

/// Returns the errors logged since offset `start`, or the last lines if there are none.
pub(crate) fn log_tail(log: &Path, start: u64) -> io::Result<String> {
    const MAX_LINES: usize = 10;
    let text = log_since(log, start)?;
    let is_error = |line: &&str| line.contains(" ERROR ");
    let mut lines: Vec<&str> = text.lines().filter(is_error).collect();
    if lines.is_empty() {
        lines = text.lines().collect();
    }
    Ok(lines[lines.len().saturating_sub(MAX_LINES)..].join("\n"))
}
