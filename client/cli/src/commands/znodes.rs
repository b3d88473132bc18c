//! Commands for reading and writing single znodes.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::time::Duration;

use futures::future::try_join;
use quorate_client::__private::{Subtree, is_present, list_subtree};
use quorate_client::{Acl, Client, CreateMode, CreateOptions, Created, Data, Error, OPEN_ACL};
use quorate_proto::WatcherType;
use quorate_proto::frame::DEFAULT_MAX_FRAME;
use serde_json::{Value, json};

use super::command::Command;
use super::subtree;
use crate::output::console::note;
use crate::output::format;
use crate::output::result::{CommandOutput, Failure, RAISE_MAX_FRAME};
use crate::shell::Shell;
use crate::syntax::args::{Args, ArgsError, Flag, option, switch};
use crate::transfer::parents::{acl_of_parents, make_parents};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "ls",
        usage: "[-s] [-w] [-L] [-R] [path]",
        about: "Lists the children of a znode",
        flags: &[
            switch("-s", "also prints the stat"),
            switch("-w", "sets a watch on the list of children"),
            LINEARIZABLE,
            switch("-R", "lists the whole subtree, one path per line"),
        ],
        count: 0..=2,
        run: |shell, args| Box::pin(ls(shell, args)),
    },
    Command {
        name: "get",
        usage: "[-s] [-w] [-L] [-b] [-x] path",
        about: "Prints the data of a znode",
        flags: &[
            switch("-s", "also prints the stat"),
            switch("-w", "sets a watch for a data change or deletion"),
            LINEARIZABLE,
            switch("-b", "prints base64"),
            switch("-x", "prints a hexdump"),
        ],
        count: 1..=2,
        run: |shell, args| Box::pin(get(shell, args)),
    },
    Command {
        name: "stat",
        usage: "[-w] [-L] path",
        about: "Prints the stat of a znode",
        flags: &[
            switch("-w", "sets a watch for a data change or deletion"),
            LINEARIZABLE,
        ],
        count: 1..=2,
        run: |shell, args| Box::pin(stat(shell, args)),
    },
    Command {
        name: "create",
        usage: "[-s] [-e] [-c] [-t ttl] [-p] [-f file] path [data] [acl]",
        about: "Creates a znode; without a data argument, its data is null",
        flags: &[
            switch("-s", "sequential: the server appends a counter to the name"),
            switch("-e", "ephemeral: deleted when the session ends"),
            switch("-c", "container: deleted after its last child is deleted"),
            option(
                "-t",
                "ttl",
                "deleted after this time (milliseconds, or as in 2m) without a change or a child",
            ),
            switch(
                "-p",
                "creates missing parents, with null data; after a login, all new znodes inherit their ACL",
            ),
            FILE,
        ],
        count: 1..=3,
        run: |shell, args| Box::pin(create(shell, args)),
    },
    Command {
        name: "set",
        usage: "[-s] [-v version] [-b] [-f file] path [data]",
        about: "Replaces the data of a znode",
        flags: &[
            switch("-s", "prints the new stat"),
            option("-v", "version", "only if the data has this version"),
            switch("-b", "the data is given as base64"),
            FILE,
        ],
        count: 1..=3,
        run: |shell, args| Box::pin(set(shell, args)),
    },
    Command {
        name: "delete",
        usage: "[-v version] path",
        about: "Deletes a znode that has no children",
        flags: &[option("-v", "version", "only if the data has this version")],
        count: 1..=2,
        run: |shell, args| Box::pin(delete(shell, args)),
    },
    Command {
        name: "getAcl",
        usage: "[-s] [-L] path",
        about: "Prints the ACL of a znode",
        flags: &[switch("-s", "also prints the stat"), LINEARIZABLE],
        count: 1..=1,
        run: |shell, args| Box::pin(get_acl(shell, args)),
    },
    Command {
        name: "getAllChildrenNumber",
        usage: "path",
        about: "Counts the descendants of a znode",
        flags: &[],
        count: 1..=1,
        run: |shell, args| Box::pin(get_all_children_number(shell, args)),
    },
    Command {
        name: "sync",
        usage: "path",
        about: "Waits until the server has caught up with the leader",
        flags: &[],
        count: 1..=1,
        run: |shell, args| Box::pin(sync(shell, args)),
    },
];

const LINEARIZABLE: Flag = switch("-L", "linearizable read: sees every acknowledged write");

const FILE: Flag = option(
    "-f",
    "file",
    "replaces the data argument with a file's bytes; - is standard input",
);

/// Returns the data from `-f` or from the word after the path, and the remaining word, if any.
fn data_and_rest<'a>(
    shell: &Shell,
    args: &'a Args,
) -> Result<(Option<Vec<u8>>, Option<&'a String>), Failure> {
    let max_frame = shell.settings.max_frame;
    // This is above the size of any request, even in base64.
    let limit = 2 * (max_frame as u64 + 1);
    let second = args.words.get(1);
    let third = args.words.get(2);
    let Some(file) = args.value(FILE.name) else {
        return Ok((second.map(|text| text.clone().into_bytes()), third));
    };
    if third.is_some() {
        return Err(ArgsError::Exclusive(FILE.name, "a data argument").into());
    }
    let read = match file {
        "-" if shell.reads_commands => Err(io::Error::other("standard input has the commands")),
        _ => read_data(file, limit),
    };
    let reason = match read {
        Ok(data) if (data.len() as u64) < limit => return Ok((Some(data), second)),
        Ok(_) => format!(
            "it exceeds the limit of {max_frame} bytes, and by default a znode holds at most 1 MiB; \
             {RAISE_MAX_FRAME}"
        ),
        Err(error) => error.to_string(),
    };
    let source = if file == "-" { "standard input" } else { file };
    Err(Failure::Refused(format!(
        "cannot read the data from {source}: {reason}"
    )))
}

/// Reads up to `limit` bytes from a file, or from standard input for `-`.
fn read_data(name: &str, limit: u64) -> io::Result<Vec<u8>> {
    let mut data = Vec::new();
    let is_pipe = if name == "-" {
        io::stdin().take(limit).read_to_end(&mut data)?;
        true
    } else {
        let mut file = File::open(name)?;
        (&file).take(limit).read_to_end(&mut data)?;
        file.stream_position().is_err()
    };
    if is_pipe && data.is_empty() {
        return Err(io::Error::other(
            "it is empty, as after a failure of the program that writes it; to store empty data, \
             give \"\" in place of -f",
        ));
    }
    Ok(data)
}

/// Names the size of the data if it can explain a failed write. A server closes the connection
/// without an error if a request exceeds its limit.
fn note_size(shell: &Shell, length: usize, error: &Error) {
    /// Room for the path and the ACL.
    const MARGIN: usize = 1024;
    let may_exceed = shell.settings.has_raised_limit() && length + MARGIN > DEFAULT_MAX_FRAME;
    if may_exceed && error.is_transient() {
        note(format!(
            "warning: {length} bytes of data may exceed the servers' jute.maxbuffer"
        ));
    }
}

/// Returns the client for reads.
async fn reader(shell: &mut Shell, args: &Args) -> Result<Client, Failure> {
    let client = shell.client().await?;
    Ok(if args.has("-L") {
        client.linearizable()
    } else {
        client
    })
}

/// Returns whether to set a watch. Older scripts write `get path watch` for `get -w path`.
fn wants_watch(args: &Args) -> bool {
    args.has("-w") || args.words.len() > 1
}

/// Adds a note about that legacy syntax.
fn remark(output: CommandOutput, args: &Args, command: &str) -> CommandOutput {
    if args.words.len() > 1 {
        return output.with_note(&format!(
            "`{command} path watch` is the old form of `{command} -w path`"
        ));
    }
    output
}

async fn ls(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = &shell.path_or_cwd(args);
    let client = reader(shell, args).await?;
    if args.has("-R") {
        args.exclusive("-R", "-s")?;
        args.exclusive("-R", "-w")?;
        let Subtree { paths, unlisted } = list_subtree(&client, path).await?;
        let text: String = paths.iter().flat_map(|path| [path, "\n"]).collect();
        let output = CommandOutput::new(text, json!({ "paths": paths }));
        let failures = unlisted.into_iter().map(subtree::unlisted).collect();
        return output.with_failures(failures, || "the list is incomplete".into());
    }
    let (mut children, stat) = if wants_watch(args) {
        let (children, stat, watch) = client.get_children_watched(path).await?;
        shell.watches.add_once(WatcherType::Children, watch);
        (children, stat)
    } else {
        client.get_children_and_stat(path).await?
    };
    children.sort_unstable();
    let mut text = format!("{}\n", format::list(&children));
    if args.has("-s") {
        text += &format::stat(&stat);
    }
    let json = json!({
        "path": path,
        "children": children,
        "stat": format::stat_json(&stat),
    });
    Ok(remark(CommandOutput::new(text, json), args, "ls"))
}

async fn get(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    args.exclusive("-b", "-x")?;
    let path = args.word(0);
    let client = reader(shell, args).await?;
    let data = client.get_data_or_null(path);
    let (data, stat) = if wants_watch(args) {
        // Both requests are in flight together. The watch is set after the read, so comparing the
        // stats detects a change in between.
        let ((data, stat), (_, watched, watch)) =
            try_join(data, client.get_data_watched(path)).await?;
        shell.watches.add_once(WatcherType::Data, watch);
        if watched.mzxid == stat.mzxid {
            (data, stat)
        } else {
            client.get_data_or_null(path).await?
        }
    } else {
        data.await?
    };
    let shown = data.as_deref().unwrap_or(b"null");
    let mut out = if args.has("-b") {
        format::base64(shown).into_bytes()
    } else if args.has("-x") {
        format::hexdump(shown).into_bytes()
    } else {
        shown.to_vec()
    };
    out.push(b'\n');
    if args.has("-s") {
        out.extend_from_slice(format::stat(&stat).as_bytes());
    }
    let mut json = json!({ "path": path, "stat": format::stat_json(&stat) });
    let (name, value) = format::data_json(data.as_deref(), args.has("-b"));
    json[name] = value;
    Ok(remark(CommandOutput::new(out, json), args, "get"))
}

async fn stat(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let client = reader(shell, args).await?;
    let found = if wants_watch(args) {
        let (found, watch) = client.exists_watched(path).await?;
        // Like zkCli, watch a missing znode for its creation.
        shell.watches.add_once(WatcherType::Data, watch);
        found
    } else {
        client.exists(path).await?
    };
    let stat = found.ok_or_else(|| missing(&client, path))?;
    let json = json!({ "path": path, "stat": format::stat_json(&stat) });
    Ok(remark(
        CommandOutput::new(format::stat(&stat), json),
        args,
        "stat",
    ))
}

fn missing(client: &Client, path: &str) -> Failure {
    Error::NoNode {
        path: path.to_owned(),
        // The root always exists, unless it is that of a chroot.
        chroot: (path == "/").then(|| client.chroot().to_owned()),
    }
    .into()
}

async fn create(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    args.exclusive("-c", "-s")?;
    args.exclusive("-c", "-e")?;
    args.exclusive("-c", "-t")?;
    args.exclusive("-t", "-e")?;
    let mode = match (args.has("-c"), args.has("-e"), args.has("-s")) {
        (true, ..) => CreateMode::Container,
        (_, true, true) => CreateMode::EphemeralSequential,
        (_, true, false) => CreateMode::Ephemeral,
        (_, false, true) => CreateMode::PersistentSequential,
        (_, false, false) => CreateMode::Persistent,
    };
    let (data, acl) = data_and_rest(shell, args)?;
    let acl = acl.map(|text| format::parse_acl(text)).transpose();
    let acl = acl.map_err(ArgsError::Invalid)?;
    let mut options = CreateOptions::new(mode);
    if let Some(ttl) = args.duration("-t")? {
        options = options.ttl(ttl);
    }
    let path = args.word(0);
    let length = data.as_ref().map_or(0, Vec::len);
    let data = Data::from(data.as_deref());
    let client = shell.client().await?;
    let mut created = if args.has("-p") {
        create_with_parents(&client, path, data, options, acl.as_deref()).await
    } else {
        let options = options.acl(acl.as_deref().unwrap_or(OPEN_ACL));
        client.create(path, data, options).await
    };
    // The server checks the permission before it looks for the znode.
    if matches!(created, Err(Error::NoAuth { .. } | Error::HiddenAcl { .. }))
        && !mode.is_sequential()
        && is_present(&client, path).await?
    {
        created = Err(Error::NodeExists { path: path.into() });
    }
    shell.unwritten.record(path, &created);
    let created = created.inspect_err(|error| note_size(shell, length, error))?;
    let note = format!("Created {}", created.path);
    let json = json!({ "path": created.path, "stat": format::stat_json(&created.stat) });
    Ok(CommandOutput::quiet(json).with_note(&note))
}

/// Creates a znode and its missing parents. Without an `acl`, it is protected like them.
async fn create_with_parents(
    client: &Client,
    path: &str,
    data: Data<'_>,
    options: CreateOptions<'_>,
    acl: Option<&[Acl<'static>]>,
) -> Result<Created, Error> {
    let acl = match acl {
        Some(acl) => acl,
        None => &acl_of_parents(client, path).await?,
    };
    let options = options.acl(acl);
    match client.create(path, data, options).await {
        Err(Error::NoNode { .. }) => {
            make_parents(client, path).await?;
            client.create(path, data, options).await
        }
        created => created,
    }
}

async fn set(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    if args.has(FILE.name) && args.words.len() > 1 {
        return Err(ArgsError::Exclusive(FILE.name, "a data argument").into());
    }
    let (data, last) = data_and_rest(shell, args)?;
    let version = version(args, last)?;
    let mut data = data.ok_or(ArgsError::TooFew { missing: 1 })?;
    if args.has("-b") {
        // Tools wrap base64 into lines.
        data.retain(|byte| !byte.is_ascii_whitespace());
        data = format::parse_base64(&String::from_utf8_lossy(&data)).map_err(ArgsError::Invalid)?;
    }
    let client = shell.client().await?;
    let written = client.set_data(path, &data, version).await;
    shell.unwritten.record(path, &written);
    let stat = written.inspect_err(|error| note_size(shell, data.len(), error))?;
    let text = if args.has("-s") {
        format::stat(&stat)
    } else {
        String::new()
    };
    let json = json!({ "path": path, "stat": format::stat_json(&stat) });
    Ok(CommandOutput::new(text, json))
}

async fn delete(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let version = version(args, args.words.get(1))?;
    let client = shell.client().await?;
    shell.unwritten.check_deletion(&client, path).await?;
    client.delete(path, version).await?;
    Ok(CommandOutput::quiet(json!({ "path": path })))
}

/// Returns the version given by `-v` or, in an older form, by the `last` word.
fn version(args: &Args, last: Option<&String>) -> Result<i32, ArgsError> {
    match last {
        None => args.version(),
        Some(_) if args.has("-v") => Err(ArgsError::Repeated("-v")),
        Some(word) => word.parse().map_err(|_| ArgsError::TooMany(word.clone())),
    }
}

async fn get_acl(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let client = reader(shell, args).await?;
    let (acl, stat) = client.get_acl(path).await?;
    let mut text = format::acl(&acl);
    if args.has("-s") {
        text += &format::stat(&stat);
    }
    let json = json!({
        "path": path,
        "acl": format::acl_json(&acl),
        "stat": format::stat_json(&stat),
    });
    Ok(CommandOutput::new(text, json))
}

async fn get_all_children_number(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let path = args.word(0);
    let client = shell.client().await?;
    let number = client.get_all_children_number(path).await?;
    let json = json!({ "path": path, "descendants": number });
    Ok(CommandOutput::new(format!("{number}\n"), json))
}

async fn sync(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    const TIMEOUT: Duration = Duration::from_secs(30);
    let path = args.word(0);
    let client = shell.client().await?;
    match tokio::time::timeout(TIMEOUT, client.sync(path)).await {
        Ok(synced) => synced?,
        Err(_) => {
            return Err(Failure::Refused(format!(
                "sync timed out after {} s",
                TIMEOUT.as_secs()
            )));
        }
    }
    let json: Value = json!({ "path": path });
    Ok(CommandOutput::new("Sync is OK\n", json))
}
