//! Parses the command line, after rewriting zkCli's spelling and order of the options.

use std::ffi::OsString;

use clap::{CommandFactory, FromArgMatches};

use crate::commands::dispatch;
use crate::options::{Options, program};

/// Parses the command line, accepting zkCli's options before the command, and long options anywhere.
pub(crate) fn parse(args: impl Iterator<Item = OsString>) -> Result<Options, clap::Error> {
    let mut args: Vec<OsString> = with_long_options(args).collect();
    // Errors are left to the second pass, since an option may require one after the command.
    let first = Options::command()
        .ignore_errors(true)
        .try_get_matches_from(&args);
    if let Ok(first) = first
        && let Some((name, rest)) = first.subcommand()
        && dispatch::find(name).is_some()
    {
        let length = 1 + rest.get_raw("").map_or(0, Iterator::count);
        let command = args.split_off(args.len() - length);
        args.extend(with_options_first(command));
    }
    Options::from_arg_matches(&program().try_get_matches_from(args)?)
}

/// Moves the program's long options in front of a shell command.
fn with_options_first(command: Vec<OsString>) -> Vec<OsString> {
    let mut options = Vec::new();
    let mut rest = Vec::new();
    let mut words = command.into_iter();
    while let Some(word) = words.next() {
        let text = word.to_str().unwrap_or_default();
        let name = text
            .strip_prefix("--")
            .and_then(|text| text.split('=').next());
        if text == "--" {
            rest.push(word);
            rest.extend(words.by_ref());
        } else if let Some(has_value) = name.and_then(takes_value) {
            let value =
                (has_value && !text.contains('=')).then(|| words.next().unwrap_or_default());
            options.push(word);
            options.extend(value);
        } else {
            rest.push(word);
        }
    }
    options.extend(rest);
    options
}

/// Accepts zkCli's options, which have a single dash.
fn with_long_options(args: impl Iterator<Item = OsString>) -> impl Iterator<Item = OsString> {
    const SINGLE_DASH: [&str; 4] = [
        "-server",
        "-timeout",
        "-waitforconnection",
        "-client-configuration",
    ];
    let mut in_front = true;
    let mut is_value = true;
    args.map(move |arg| {
        let text = arg.to_str().unwrap_or_default();
        let spelt_out = in_front && SINGLE_DASH.contains(&text);
        in_front &= is_value || text.starts_with('-');
        is_value = in_front
            && text.starts_with('-')
            && takes_value(text.trim_start_matches('-')) == Some(true);
        if spelt_out {
            let mut long = OsString::from("-");
            long.push(arg);
            return long;
        }
        arg
    })
}

/// Returns whether the long option with this name takes a value; `None` if there is no such option.
fn takes_value(name: &str) -> Option<bool> {
    let program = Options::command();
    let mut options = program.get_arguments();
    let option = options.find(|option| option.get_long() == Some(name))?;
    Some(option.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Command;
    use crate::output::console::OutputFormat;

    fn parsed(line: &str) -> Options {
        let words = std::iter::once("quorate-cli").chain(line.split_whitespace());
        parse(words.map(OsString::from)).unwrap()
    }

    #[test]
    fn options_accept_zkcli_spelling() {
        for line in [
            "-server a:1/x -timeout 9 -r ls -R /",
            "--server a:1/x --timeout 9 --read-only ls -R /",
            "-waitforconnection --timeout=9 -r --server=a:1/x ls -R /",
        ] {
            let options = parsed(line);
            assert_eq!(options.servers(), "a:1/x", "{line}");
            assert_eq!(options.timeout, Some(9));
            assert!(options.read_only);
            let Some(Command::Shell(words)) = options.command else {
                panic!("{line}")
            };
            assert_eq!(words, ["ls", "-R", "/"]);
        }
    }

    #[test]
    fn options_accept_a_java_client_configuration() {
        let options = parsed("-client-configuration client.properties ls /");
        assert!(matches!(options.command, Some(Command::Shell(_))));
        assert!(options.secure.tls().is_none(), "not read yet");
    }

    #[test]
    fn long_options_may_follow_the_command() {
        let options = parsed(
            "--tls-any-host set --server a:1 /a --timeout=2s --tls-ca ca --read-only -- --output",
        );
        assert_eq!((options.servers(), options.timeout), ("a:1", Some(2000)));
        assert!(options.read_only && options.secure.tls().is_some());
        let Some(Command::Shell(words)) = options.command else {
            panic!("{options:?}")
        };
        assert_eq!(words, ["set", "/a", "--", "--output"]);
    }

    #[test]
    fn short_options_after_the_command_belong_to_the_command() {
        let options = parsed("--tls-ca ca.pem -timeout 5 ls -server");
        assert_eq!(options.timeout, Some(5));
        assert!(options.secure.tls().is_some());
        let options = parsed("--output json create /server -server");
        assert_eq!(options.output, OutputFormat::Json);
        let Some(Command::Shell(words)) = options.command else {
            panic!("{options:?}")
        };
        assert_eq!(words, ["create", "/server", "-server"]);
        assert!(parsed("-server h:1").command.is_none());
        assert!(matches!(
            parsed("bench --server h:1 --depth 1").command,
            Some(Command::Bench(_))
        ));
    }
}
