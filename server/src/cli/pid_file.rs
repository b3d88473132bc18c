//! The pid file, which identifies the process that uses a data directory.
//!
//! A server holds a lock on its pid file for its lifetime. The lock distinguishes a running server
//! from a stale file, even if the pid has been reused.

use std::{
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read, Seek, Write},
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use crate::cli::processes;
use crate::platform::{self, FileId, LockMode};

/// The process in a pid file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Holder {
    /// There is no file.
    Absent,
    /// A running Quorate server.
    Server(u32),
    /// A running Apache ZooKeeper server.
    Apache(u32),
    /// A process that this one cannot see or inspect, such as a server in another container.
    Hidden,
    /// The file does not identify a running server, for the given reason.
    Stale(String),
}

/// Returns which process holds the pid file at `path`.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub(crate) fn holder(path: &Path) -> io::Result<Holder> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Holder::Absent),
        Err(error) => return Err(error),
    };
    let text = read_text(&mut file)?;
    let pid = text.trim().parse::<u32>().ok();
    let locked = is_locked(&file)?;
    Ok(match pid {
        // The content may have been copied from another server's pid file.
        Some(pid) if locked => match processes::lock_holder(&file, pid) {
            Some(holder) => Holder::Server(holder),
            None if is_locked(&file)? => Holder::Hidden,
            None => Holder::Stale("its server has just exited".to_owned()),
        },
        None if locked => Holder::Stale("it is locked but has no pid yet".to_owned()),
        Some(pid) if processes::is_running(pid) && processes::is_apache(pid) => Holder::Apache(pid),
        Some(pid) if processes::is_running(pid) => {
            let command = processes::command_line(pid).unwrap_or_else(|| "unknown".to_owned());
            Holder::Stale(format!("process {pid} is another program ({command})"))
        }
        Some(pid) => Holder::Stale(format!("process {pid} has exited")),
        None => Holder::Stale("it contains no pid".to_owned()),
    })
}

/// Returns the pid of the Quorate or Apache server that holds the pid file at `path`.
pub(crate) fn server(path: &Path) -> Option<u32> {
    match holder(path) {
        Ok(Holder::Server(pid) | Holder::Apache(pid)) => Some(pid),
        _ => None,
    }
}

/// The pid file of this process. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct PidFile {
    path: PathBuf,
    /// Holds the lock.
    _file: File,
}

/// An error from acquiring a pid file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TakeError {
    /// Another server is running.
    #[error("already running as process {0}")]
    Held(u32),
    /// The file could not be written.
    #[error("cannot write the pid file {path}: {source}", path = .path.display())]
    Io {
        /// The pid file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl PidFile {
    /// Writes the pid of this process into the file at `path`, unless another server holds it.
    pub(crate) fn take(path: &Path) -> Result<PidFile, TakeError> {
        let failed = |source| TakeError::Io {
            path: path.to_owned(),
            source,
        };
        if let Holder::Apache(pid) = holder(path).map_err(failed)? {
            return Err(TakeError::Held(pid));
        }
        let mut tries = 0;
        loop {
            let mut options = OpenOptions::new();
            options.create(true).read(true).write(true).truncate(false);
            let mut file = options.open(path).map_err(failed)?;
            match platform::try_lock(&file, LockMode::Exclusive) {
                // The previous holder may have unlinked the file between open and lock.
                Ok(()) if !is_at(&file, path) => {}
                Ok(()) => {
                    file.set_len(0)
                        .and_then(|()| file.rewind())
                        .map_err(failed)?;
                    write!(file, "{}", std::process::id()).map_err(failed)?;
                    return Ok(PidFile {
                        path: path.to_owned(),
                        _file: file,
                    });
                }
                Err(TryLockError::WouldBlock) => {
                    let text = read_text(&mut file).map_err(failed)?;
                    let pid = text.trim().parse().unwrap_or_default();
                    // Commands that only inspect the file also lock it briefly.
                    if processes::is_running(pid) || tries == TRIES {
                        return Err(TakeError::Held(pid));
                    }
                    tries += 1;
                    thread::sleep(PAUSE);
                }
                Err(TryLockError::Error(error)) => return Err(failed(error)),
            }
        }
    }
}

/// Retry limit and interval for a lock that no running process accounts for.
const TRIES: u32 = 100;
const PAUSE: Duration = Duration::from_millis(5);

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes a pid file that no server holds.
pub(crate) fn remove_stale(path: &Path) {
    if matches!(holder(path), Ok(Holder::Stale(_))) {
        let _ = fs::remove_file(path);
    }
}

fn is_locked(file: &File) -> io::Result<bool> {
    match platform::try_lock(file, LockMode::Shared) {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

fn read_text(file: &mut File) -> io::Result<String> {
    const LONGEST: u64 = 64;
    let mut text = Vec::new();
    file.rewind()?;
    file.take(LONGEST).read_to_end(&mut text)?;
    Ok(String::from_utf8_lossy_owned(text))
}

fn is_at(file: &File, path: &Path) -> bool {
    FileId::of_open(file).is_some_and(|file| FileId::of(path) == Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pid_file_identifies_its_holder_and_excludes_others() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("pid");
        assert_eq!(holder(&path).unwrap(), Holder::Absent);
        let mine = PidFile::take(&path).unwrap();
        let pid = std::process::id();
        assert_eq!(fs::read_to_string(&path).unwrap(), pid.to_string());
        assert_eq!(holder(&path).unwrap(), Holder::Server(pid));
        assert!(matches!(PidFile::take(&path), Err(TakeError::Held(held)) if held == pid));
        remove_stale(&path);
        assert!(path.exists());
        drop(mine);
        assert_eq!(holder(&path).unwrap(), Holder::Absent);
    }

    #[test]
    fn pid_file_with_copied_content_resolves_to_the_lock_holder() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("pid");
        let mut command = std::process::Command::new("sh");
        let mut server = command
            .args(["-c", "exec 9>\"$0\"; flock 9; echo; exec cat"])
            .arg(&path)
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let said = server.stdout.as_mut().unwrap();
        said.read_exact(&mut [0]).unwrap();
        // One process is unrelated to the file, and the other only reads it.
        let others = [std::os::unix::process::parent_id(), std::process::id()];
        let found = others.map(|other| {
            fs::write(&path, other.to_string()).unwrap();
            holder(&path)
        });
        server.kill().unwrap();
        server.wait().unwrap();
        for found in found {
            assert_eq!(found.unwrap(), Holder::Server(server.id()));
        }
    }

    #[test]
    fn stale_pid_file_is_detected() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("pid");
        // The pid of a running process that is not a server: this one.
        let pid = std::process::id();
        for (text, why) in [
            (pid.to_string(), "is another program"),
            ("4294967294".to_owned(), "has exited"),
            ("x".to_owned(), "contains no pid"),
            (String::new(), "contains no pid"),
        ] {
            fs::write(&path, &text).unwrap();
            let Holder::Stale(found) = holder(&path).unwrap() else {
                panic!("{text:?} must be reported as stale");
            };
            assert!(found.contains(why), "{found}");
        }
        drop(PidFile::take(&path).unwrap());
        assert!(!path.exists());
    }
}
