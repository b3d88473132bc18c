//! Commands for the shell itself.

use std::io::{self, IsTerminal, Write};

use serde_json::json;

use super::command::Command;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "cd",
        usage: "[path]",
        about: "Sets the working directory for relative paths; .. is the parent",
        flags: &[],
        count: 0..=1,
        run: |shell, args| Box::pin(cd(shell, args)),
    },
    Command {
        name: "pwd",
        usage: "",
        about: "Prints the working directory",
        flags: &[],
        count: 0..=0,
        run: |shell, _| Box::pin(async { Ok(pwd(shell)) }),
    },
    Command {
        name: "clear",
        usage: "",
        about: "Clears the screen",
        flags: &[],
        count: 0..=0,
        run: |shell, _| Box::pin(async { clear(shell) }),
    },
    Command {
        name: "printwatches",
        usage: "[on|off]",
        about: "Turns the printing of watch events on or off, or shows the setting",
        flags: &[],
        count: 0..=1,
        run: |shell, args| Box::pin(async { printwatches(shell, args) }),
    },
    Command {
        name: "version",
        usage: "",
        about: "Prints the version of quorate-cli",
        flags: &[],
        count: 0..=0,
        run: |_, _| Box::pin(async { Ok(version()) }),
    },
    Command {
        name: "quit",
        usage: "",
        about: "Closes the session and exits",
        flags: &[],
        count: 0..=0,
        run: |shell, _| Box::pin(quit(shell)),
    },
    Command {
        name: "exit",
        usage: "",
        about: "Alias of quit",
        flags: &[],
        count: 0..=0,
        run: |shell, _| Box::pin(quit(shell)),
    },
];

async fn cd(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    // In a script, a missing path or name is probably an empty variable.
    let is_typed = io::stdin().is_terminal();
    let path = match args.words.first().map(String::as_str) {
        Some(path) if is_typed && path != "/" => path.trim_suffix('/'),
        Some(path) => path,
        None if is_typed => "/",
        None => return Err(ArgsError::Invalid("in a script, cd needs a path".into()).into()),
    };
    let client = shell.client().await?;
    client.get_data(path).await?;
    shell.cwd.set(path);
    Ok(CommandOutput::quiet(json!({ "path": path })))
}

fn pwd(shell: &Shell) -> CommandOutput {
    let path = shell.cwd.get().unwrap_or("/".to_owned());
    CommandOutput::new(format!("{path}\n"), json!({ "path": path }))
}

fn clear(shell: &Shell) -> Result<CommandOutput, Failure> {
    if shell.console.is_redrawable() {
        io::stdout().write_all(b"\x1b[H\x1b[2J")?;
    }
    Ok(CommandOutput::quiet(json!({})))
}

fn printwatches(shell: &Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let text = match args.words.first().map(String::as_str) {
        None if shell.console.shows_events() => "printwatches is on\n",
        None => "printwatches is off\n",
        Some("on") => {
            shell.console.show_events(true);
            ""
        }
        Some("off") => {
            shell.console.show_events(false);
            ""
        }
        Some(other) => {
            return Err(ArgsError::Invalid(format!("{other:?} is neither on nor off")).into());
        }
    };
    let json = json!({ "printwatches": shell.console.shows_events() });
    Ok(CommandOutput::new(text, json))
}

fn version() -> CommandOutput {
    const VERSION: &str = env!("CARGO_PKG_VERSION");
    let text = format!("quorate-cli version: {VERSION}\n");
    CommandOutput::new(text, json!({ "version": VERSION }))
}

async fn quit(shell: &mut Shell) -> Result<CommandOutput, Failure> {
    shell.close().await;
    shell.quit = true;
    Ok(CommandOutput::quiet(json!({})))
}
