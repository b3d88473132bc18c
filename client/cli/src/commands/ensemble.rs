//! Commands for the servers and their configuration.

use quorate_client::Membership;
use quorate_proto::WatcherType;
use quorate_proto::java::text::read_text;
use serde_json::json;

use super::command::Command;
use super::{close_session, doctor, top};
use crate::output::format;
use crate::output::result::{CommandOutput, Failure};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError, option, switch};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "config",
        usage: "[-c] [-w] [-s]",
        about: "Prints the ensemble's configuration",
        flags: &[
            switch(
                "-c",
                "prints only the version and the client connect string",
            ),
            switch("-w", "sets a watch on the configuration"),
            switch("-s", "also prints the stat"),
        ],
        count: 0..=0,
        run: |shell, args| Box::pin(config(shell, args)),
    },
    Command {
        name: "reconfig",
        usage: "[-s] [-v version] {-file path | -members list | [-add list] [-remove ids]}",
        about: "Changes the ensemble's membership",
        flags: &[
            switch("-s", "also prints the stat"),
            option(
                "-v",
                "version",
                "only if the configuration has this version, in hexadecimal",
            ),
            option(
                "-file",
                "path",
                "a file with the server lines of the new ensemble",
            ),
            option(
                "-members",
                "list",
                "server lines of the new ensemble, separated by commas",
            ),
            option(
                "-add",
                "list",
                "server lines to add, such as server.4=h4:2888:3888;2181",
            ),
            option(
                "-remove",
                "ids",
                "ids of servers to remove, separated by commas",
            ),
        ],
        count: 0..=0,
        run: |shell, args| Box::pin(reconfig(shell, args)),
    },
    Command {
        name: "top",
        usage: "[-once]",
        about: "Shows live activity of the servers and the busiest clients, until q or Ctrl-C",
        flags: &[switch(
            "-once",
            "prints one sample; the default without a terminal",
        )],
        count: 0..=0,
        run: |shell, args| Box::pin(top::top(shell, args)),
    },
    Command {
        name: "closesession",
        usage: "session-id",
        about: "Closes another client's session, which deletes its ephemeral znodes",
        flags: &[],
        count: 1..=1,
        run: |shell, args| Box::pin(close_session::close(shell, args)),
    },
    Command {
        name: "doctor",
        usage: "",
        about: "Checks the ensemble's health and suggests remedies",
        flags: &[],
        count: 0..=0,
        run: |shell, _| Box::pin(doctor::doctor(shell)),
    },
];

async fn config(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let client = shell.client().await?;
    let found = if args.has("-w") {
        let (found, watch) = client.get_config_watched().await?;
        shell.watches.add_once(WatcherType::Data, watch);
        found
    } else {
        client.get_config().await?
    };
    let config = found.text;
    let stat = found.stat;
    let (version, addresses) = client_addresses(&config);
    let mut text = if args.has("-c") {
        format!("{version} {}\n", addresses.join(","))
    } else {
        format!("{config}\n")
    };
    if args.has("-s") {
        text += &format::stat(&stat);
    }
    let json = json!({
        "config": config,
        "version": version,
        "client_addresses": addresses,
        "stat": format::stat_json(&stat),
    });
    Ok(CommandOutput::new(text, json))
}

async fn reconfig(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let whole = members(args)?;
    let joining = args.value("-add");
    let leaving = args.value("-remove");
    let change = match &whole {
        Some(members) => Membership::Replace(members),
        None if joining.is_some() || leaving.is_some() => Membership::Change { joining, leaving },
        None => {
            let needed = "one of -file, -members, -add or -remove is required";
            return Err(ArgsError::Invalid(needed.into()).into());
        }
    };
    let version = args.value("-v").map(parse_version).transpose()?;
    let client = shell.client().await?;
    let found = client.reconfig(change, version).await?;
    let config = found.text;
    let stat = found.stat;
    let mut text = format!("Committed new configuration:\n{config}\n");
    if args.has("-s") {
        text += &format::stat(&stat);
    }
    let json = json!({ "config": config, "stat": format::stat_json(&stat) });
    Ok(CommandOutput::new(text, json))
}

/// Returns the complete new list of servers, if one is given.
fn members(args: &Args) -> Result<Option<String>, Failure> {
    let whole = ["-file", "-members"];
    args.exclusive(whole[0], whole[1])?;
    for flag in whole {
        args.exclusive(flag, "-add")?;
        args.exclusive(flag, "-remove")?;
    }
    let Some(file) = args.value("-file") else {
        return Ok(args.value("-members").map(str::to_owned));
    };
    let text = read_text(file.as_ref())
        .map_err(|error| Failure::Refused(format!("cannot read {file}: {error}")))?;
    let members = member_lines(&text);
    if members.is_empty() {
        return Err(Failure::Refused(format!("{file} has no server.N=… line")));
    }
    Ok(Some(members))
}

/// Returns the lines of a configuration file that describe the ensemble, separated by commas.
fn member_lines(text: &str) -> String {
    let describes = |line: &&str| {
        ["server.", "group.", "weight."]
            .iter()
            .any(|key| line.starts_with(key))
    };
    let lines: Vec<&str> = text.lines().map(str::trim).filter(describes).collect();
    lines.join(",")
}

fn parse_version(text: &str) -> Result<i64, ArgsError> {
    i64::from_str_radix(text, 16).map_err(|_| ArgsError::InvalidValue {
        flag: "-v",
        value: text.to_owned(),
        expected: "the version that `config` prints",
    })
}

/// Returns the version of a configuration as written there, and the client addresses.
fn client_addresses(config: &str) -> (&str, Vec<&str>) {
    let mut version = "";
    let mut addresses = Vec::new();
    for line in config.lines() {
        if let Some(number) = line.strip_prefix("version=") {
            version = number;
        } else if line.starts_with("server.")
            && let Some(client) = line.split(';').nth(1)
            // A TLS-only server has an empty client address.
            && !client.is_empty()
        {
            addresses.push(client);
        }
    }
    (version, addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_lines_are_read_from_a_file() {
        let file = "# three\ndataDir=/d\nserver.1=a:1:2\n  server.2=b:1:2;3\nversion=7\n";
        assert_eq!(member_lines(file), "server.1=a:1:2,server.2=b:1:2;3");
        assert_eq!(parse_version("100000000"), Ok(1 << 32));
        assert!(parse_version("x").is_err());
    }

    #[test]
    fn client_addresses_are_extracted_from_the_config() {
        let config = "server.1=a:2888:3888:participant;10.0.0.1:2181\n\
                      server.2=b:2888:3888:participant;0.0.0.0:2182;0.0.0.0:2281\n\
                      server.3=c:2888:3888:observer\n\
                      server.4=d:2888:3888:participant;;0.0.0.0:2281\n\
                      version=100000000";
        assert_eq!(
            client_addresses(config),
            ("100000000", vec!["10.0.0.1:2181", "0.0.0.0:2182"])
        );
        assert_eq!(client_addresses(""), ("", vec![]));
    }
}
