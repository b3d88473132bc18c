//! Runs commands to completion and captures their output.

use std::process::{Command, Output, Stdio};

/// The output and exit code of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandOutput {
    /// The exit code, or `None` if a signal terminated the command.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl CommandOutput {
    /// Runs a command to completion with empty input.
    pub fn by(command: &mut Command) -> Self {
        let output = command.stdin(Stdio::null()).output();
        Self::from(output.unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    /// Runs a command that must succeed.
    #[track_caller]
    pub fn succeed(command: &mut Command) -> Self {
        let said = Self::by(command);
        assert_eq!(said.code, Some(0), "{command:?}: {}{}", said.out, said.err);
        said
    }

    /// Checks the exit code.
    #[track_caller]
    pub fn ends_with(&self, code: i32) -> &Self {
        assert_eq!(self.code, Some(code), "{}{}", self.out, self.err);
        self
    }

    /// Asserts that standard output or standard error contains `phrase`.
    #[track_caller]
    pub fn has(&self, phrase: &str) -> &Self {
        let CommandOutput { code, out, err } = self;
        assert!(
            out.contains(phrase) || err.contains(phrase),
            "{phrase:?} is not in\n{out}{err}(exit code {code:?})"
        );
        self
    }
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        CommandOutput {
            code: output.status.code(),
            out: text(&output.stdout),
            err: text(&output.stderr),
        }
    }
}
