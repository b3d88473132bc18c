//! Background servers and switching users, which need the signals and user ids of Unix.
//! [`require_process_control`] rejects the commands that depend on them.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(crate) fn require_process_control(command: &str) -> io::Result<()> {
    let what = format!(
        "`{command}` is not supported on Windows; run a server with `start-foreground`, and stop it \
         with Ctrl-C"
    );
    Err(io::Error::new(ErrorKind::Unsupported, what))
}

pub(crate) fn detach() {}

pub(crate) fn is_protected(_pid: u32) -> bool {
    false
}

pub(crate) fn is_foreign(_path: &Path) -> bool {
    false
}

pub(crate) fn is_mounted(_file: &Path) -> bool {
    false
}

pub(crate) fn terminate(_pid: u32) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn is_stderr_journal() -> bool {
    false
}

pub(crate) fn send_notification(_name: &OsStr, _message: &str) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

/// Cannot be opened.
pub(crate) struct NotifySocket(!);

impl NotifySocket {
    pub(crate) fn open() -> io::Result<NotifySocket> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) fn name(&self) -> &OsStr {
        match self.0 {}
    }

    pub(crate) fn receive(&self, _timeout: Duration) -> io::Result<Option<String>> {
        match self.0 {}
    }
}

/// Has no values, because no process is root.
pub(crate) struct User {
    pub(crate) name: String,
    never: !,
}

impl User {
    pub(crate) fn owner_of(_dirs: &[PathBuf]) -> Option<User> {
        None
    }

    pub(crate) fn root_owns(_path: &Path) -> bool {
        false
    }

    pub(crate) fn switch_process(&self) -> io::Result<()> {
        match self.never {}
    }

    pub(crate) fn remain_root(self) {
        match self.never {}
    }

    pub(crate) fn run<T>(&self, _work: impl FnOnce() -> T) -> io::Result<T> {
        match self.never {}
    }

    pub(crate) fn take_over_file(&self, _path: &Path) -> io::Result<()> {
        match self.never {}
    }

    pub(crate) fn take_over_dir(&self, _root: &Path) -> io::Result<bool> {
        match self.never {}
    }
}
