//! Runs commands on other hosts.

use std::{
    io::{self, Read},
    path::Path,
    process::{Command, Stdio},
};

use crate::cli::quote::quote;

/// Makes `ssh` time out on an unresponsive host: after 5 s when connecting, and 15 s afterwards.
/// The user's options take precedence.
const SSH_TIMEOUT_OPTIONS: [&str; 4] = ["-o", "ConnectTimeout=5", "-o", "ServerAliveInterval=5"];

/// The exit code of `ssh` when the connection fails.
const NO_CONNECTION: i32 = 255;

/// A directory on another host.
#[derive(Debug)]
pub(super) struct RemoteDir {
    ssh: String,
    /// The ssh destination.
    pub(super) host: String,
    /// The absolute path.
    pub(super) dir: String,
}

impl RemoteDir {
    pub(super) fn new(ssh: &str, host: &str, dir: &str) -> RemoteDir {
        RemoteDir {
            ssh: ssh.to_owned(),
            host: host.to_owned(),
            dir: dir.to_owned(),
        }
    }

    /// Creates the directory `dir`, which may be relative to the one where ssh starts, and returns
    /// its absolute path.
    pub(super) fn found(ssh: &str, host: &str, dir: &str) -> io::Result<RemoteDir> {
        let mut remote = RemoteDir::new(ssh, host, dir);
        let dir = quote(dir);
        let said = remote.run(&format!("mkdir -p {dir} && cd {dir} && pwd"))?;
        remote.dir = said.trim_end_matches(['\r', '\n']).to_owned();
        if remote.dir.starts_with('/') {
            Ok(remote)
        } else {
            Err(io::Error::other(format!(
                "{host}: unexpected output from `pwd`: {:?}",
                remote.dir
            )))
        }
    }

    /// Returns the path of the server's copy of its `zoo.cfg`.
    pub(super) fn zoo_cfg(&self) -> String {
        format!("{}/zoo.cfg", self.dir)
    }

    /// Returns the host name without the `user@` prefix.
    pub(super) fn address(&self) -> &str {
        self.host
            .rsplit_once('@')
            .map_or(&self.host, |(_, host)| host)
    }

    /// Returns a command that runs `line` in the host's shell.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut words = self.ssh.split_whitespace();
        let program = words.next().unwrap_or("ssh");
        let mut command = Command::new(program);
        command.args(words);
        if Path::new(program).file_name() == Some("ssh".as_ref()) {
            command.args(SSH_TIMEOUT_OPTIONS);
        }
        command.arg(&self.host).arg(line);
        command
    }

    /// Returns whether `path` exists on the host.
    pub(super) fn has(&self, path: &Path) -> io::Result<bool> {
        let said = self.run(&format!("if test -e {}; then echo yes; fi", quote(path)))?;
        Ok(!said.is_empty())
    }

    /// Runs a command, and returns its output.
    pub(super) fn run(&self, line: &str) -> io::Result<String> {
        self.feed(line, &mut io::empty())
    }

    /// Runs a command with `input` as its standard input, and returns its output.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::HostUnreachable`] if ssh cannot connect.
    pub(super) fn feed(&self, line: &str, input: &mut dyn Read) -> io::Result<String> {
        let about = |what: String| io::Error::other(format!("{} {}: {what}", self.ssh, self.host));
        let mut child = self
            .command(line)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| about(format!("{error}; see --ssh")))?;
        if let Some(mut stdin) = child.stdin.take()
            && let Err(error) = io::copy(input, &mut stdin)
            && error.kind() != io::ErrorKind::BrokenPipe
        {
            return Err(about(error.to_string()));
        }
        let output = child.wait_with_output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        let status = output.status;
        let said = said.trim();
        if status.success() {
            Ok(String::from_utf8_lossy_owned(output.stdout))
        } else if status.code() == Some(NO_CONNECTION) {
            let error = about(said.to_owned());
            Err(io::Error::new(io::ErrorKind::HostUnreachable, error))
        } else {
            Err(about(format!("`{line}` failed with {status}: {said}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_command_failure_is_reported() {
        // `env -u HOST COMMAND` just runs the command.
        let remote = RemoteDir::new("env -u", "NONE", "/");
        assert!(remote.run("pwd").unwrap().starts_with('/'));
        let error = remote.run("false").unwrap_err().to_string();
        assert!(
            error.contains("env -u NONE: `false` failed with"),
            "{error}"
        );
        let error = RemoteDir::new("/none/ssh", "h", "/")
            .run("true")
            .unwrap_err();
        assert!(error.to_string().contains("see --ssh"), "{error}");
    }
}
