//! Completes commands, options and znode paths for shells such as bash.

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use crate::command_line::parse;
use crate::commands::dispatch;
use crate::launch::with_shell;
use crate::options::{Command, program};
use crate::syntax::tokenize;

pub(crate) fn print_completions(shell: clap_complete::Shell) -> Result<ExitCode, Box<dyn Error>> {
    let commands =
        dispatch::all().map(|command| clap::Command::new(command.name).about(command.about));
    let mut program = program().subcommands(commands);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut program, "quorate-cli", &mut script);
    let script = String::from_utf8(script)?;
    io::stdout().write_all(completing(&script).as_bytes())?;
    if shell == clap_complete::Shell::Bash {
        io::stdout().write_all(PATHS_FOR_BASH.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Completes znode paths from the server, and delegates everything else to clap's completion.
const PATHS_FOR_BASH: &str = r#"
_quorate-cli-with-paths() {
    if [[ ${COMP_WORDS[COMP_CWORD]} == /* ]]; then
        mapfile -t COMPREPLY < <(quorate-cli paths "${COMP_LINE:0:COMP_POINT}" 2>/dev/null)
        if ((${#COMPREPLY[@]})); then
            # Bash inserts completions as they are, and names may contain ; or $(.
            mapfile -t COMPREPLY < <(printf '%q\n' "${COMPREPLY[@]}")
            compopt -o nospace
            return
        fi
    fi
    _quorate__cli "$@"
}
complete -F _quorate-cli-with-paths -o nosort -o bashdefault -o default quorate-cli
"#;

/// Prints the znode paths that complete the last word of `line`, if that is a shell command.
pub(crate) fn print_paths(line: &str) -> Result<ExitCode, Box<dyn Error>> {
    /// Short, because completion blocks the user's typing.
    const TIMEOUT: Duration = Duration::from_secs(1);
    let prefix = tokenize::unfinished(line);
    let words = tokenize::split(&line[..prefix.start])?;
    let words = words.iter().map(String::as_str).chain(["/"]);
    let mut options = parse(words.map(OsString::from))?;
    let is_znode = match &options.command {
        Some(Command::Shell(_)) => true,
        Some(Command::Lock { args, .. } | Command::Elect(args)) => args.has_no_command(),
        // For example, the value of an option.
        _ => false,
    };
    if !is_znode {
        return Ok(ExitCode::FAILURE);
    }
    options.complete()?;
    // The session timeout also limits the wait for a KDC.
    options.timeout = Some((2 * TIMEOUT).as_millis().try_into()?);
    with_shell(&options, |shell, runtime| {
        let found = runtime.block_on(tokio::time::timeout(TIMEOUT, shell.paths(prefix.text)));
        for path in found.unwrap_or_default() {
            writeln!(io::stdout(), "{path}")?;
        }
        Ok(())
    })
}

/// Works around a bug in clap_complete's bash script, which spells a binary name with a hyphen in
/// two different ways (clap-rs/clap#6421).
fn completing(script: &str) -> String {
    script.replace("quorate__subcmd__cli", "quorate__cli")
}
