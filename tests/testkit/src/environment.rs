//! The environment of the programs that tests run.
//!
//! A program gets the variables that its test sets, and almost none of the caller's. Those could
//! change its output, as `RUST_LOG` does, or direct it to a real ensemble, as `QUORATE_PROFILE`
//! does.

use std::env;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;

/// The variables that locate programs and files, or that only help to examine a failure.
const INHERITED: [&str; 5] = [
    "PATH",
    "TMPDIR",
    "LD_LIBRARY_PATH",
    "RUST_BACKTRACE",
    "LLVM_PROFILE_FILE",
];

/// The variable that passes a realm's directory to the process of a Kerberos test. That test has set
/// the `KRB5*` variables itself, so its programs inherit them.
pub const REALM: &str = "QUORATE_TEST_REALM";

/// Like [`Command::new`], but without the caller's variables.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let has_realm = env::var_os(REALM).is_some();
    let is_inherited =
        |name: &str| INHERITED.contains(&name) || (has_realm && name.starts_with("KRB5"));
    let mut command = Command::new(program);
    // After `env_clear`, the standard library would fork this large process to search `PATH`.
    for (name, _) in env::vars_os() {
        if !name.to_str().is_some_and(is_inherited) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns a `PATH` that starts with the directory `programs`. A script can then name a program
/// without its path, which may need quoting.
pub fn path_with(programs: &Path) -> String {
    format!("{}:{}", programs.display(), env::var("PATH").unwrap())
}

/// Returns a command that passes `inner` to the program and arguments in `wrapper`. It has the
/// variables that `inner` sets, and its directory.
pub(crate) fn wrap(wrapper: &[&str], inner: &Command) -> Command {
    let mut outer = command(wrapper[0]);
    outer.args(&wrapper[1..]);
    outer.arg(inner.get_program()).args(inner.get_args());
    for (name, value) in inner.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    if let Some(dir) = inner.get_current_dir() {
        outer.current_dir(dir);
    }
    outer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::CommandOutput;

    #[test]
    fn program_gets_only_the_variables_of_its_test() {
        assert!(env::vars_os().count() > INHERITED.len());
        let mut inner = Command::new("env");
        inner.env("INTENDED", "1");
        let printed = CommandOutput::succeed(&mut wrap(&["env"], &inner)).out;
        let names = printed.lines().map(|line| line.split_once('=').unwrap().0);
        let others: Vec<&str> = names.filter(|name| !INHERITED.contains(name)).collect();
        assert_eq!(others, ["INTENDED"]);
    }
}
