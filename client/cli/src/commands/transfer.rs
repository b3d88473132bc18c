//! The commands `export`, `import` and `copy`.

use std::fs::{self, File};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use quorate_client::{CreateMode, Error, Session, path};
use quorate_proto::programs::export::{self, Znode};
use serde_json::{Value, json};

use super::command::Command;
use crate::output::console::Output;
use crate::output::format::count;
use crate::output::progress::Progress;
use crate::output::result::{CommandOutput, Failure};
use crate::platform;
use crate::shell::Shell;
use crate::syntax::args::{Args, Flag, switch};
use crate::transfer::destination::{
    check_overwrite, check_replacement, original_path, protect_root,
};
use crate::transfer::export::{ExportFile, moved};
use crate::transfer::replace::replace;
use crate::transfer::source::{Source, Subtree};
use crate::transfer::target::{Done, Existing, Target};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "export",
        usage: "[-e] path [file]",
        about: "Exports a subtree as JSON lines, to standard output if the file is - or omitted",
        flags: &[switch(
            "-e",
            "includes ephemeral znodes, for inspection: `import` skips them",
        )],
        count: 1..=2,
        run: |shell, args| Box::pin(export(shell, args)),
    },
    Command {
        name: "import",
        usage: "[-skip|-overwrite|-replace] [-root] [-dry-run] file [path]",
        about: "Imports an export, optionally at another path; - reads standard input",
        flags: &[SKIP, OVERWRITE, REPLACE, ROOT, DRY_RUN],
        count: 1..=2,
        run: |shell, args| Box::pin(import(shell, args)),
    },
    Command {
        name: "copy",
        usage: "[-skip|-overwrite] [-root] [-dry-run] host:port/path host:port/path",
        about: "Copies a subtree to another ensemble or path; both connections use the same options",
        flags: &[SKIP, OVERWRITE, ROOT, DRY_RUN],
        count: 2..=2,
        run: |shell, args| Box::pin(copy(shell, args)),
    },
];

const SKIP: Flag = switch("-skip", "leaves existing znodes unchanged");
const OVERWRITE: Flag = switch(
    "-overwrite",
    "replaces the data and ACLs of existing znodes",
);
const REPLACE: Flag = switch(
    "-replace",
    "like -overwrite, and deletes the znodes that the export lacks, except ephemeral ones",
);
const ROOT: Flag = switch(
    "-root",
    "confirms overwriting / with another path, or replacing /",
);
const DRY_RUN: Flag = switch(
    "-dry-run",
    "only reports what would be done, without checking permissions",
);

async fn export(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let root = args.word(0);
    let file = args.words.get(1).filter(|file| *file != "-");
    let client = shell.client().await?;
    // The lines of an export on a terminal are progress enough, and would mix with a count.
    let progress = if file.is_none() && io::stdout().is_terminal() {
        Progress::default()
    } else {
        Progress::start()
    };
    let subtree = Subtree::new(&client, root, args.has("-e"));
    let mut export = Export::begin(root, subtree, progress).await?;
    let written = match file {
        Some(file) => export.write_file(file).await,
        None => export.write(Output).await.map(|()| None),
    };
    // Unlike a listing, an export is useless if its reader stops early.
    let substitute = written.map_err(|failure| match failure {
        Failure::Output(error) => {
            let target = file.map_or("standard output", String::as_str);
            Failure::Refused(format!("cannot write {target}: {error}"))
        }
        failure => failure,
    })?;
    let substitute = substitute.map(|file| file.display().to_string());
    let Export {
        subtree, znodes, ..
    } = export;

    let json = match substitute.as_ref().or(file) {
        Some(file) => json!({
            "path": root,
            "file": file,
            "exported": znodes,
            "ephemerals_left_out": subtree.left_out,
        }),
        // A JSON summary on standard output would corrupt the export.
        None => Value::Null,
    };
    let mut note = format!("Exported {}", count(znodes, "znode"));
    if subtree.left_out > 0 {
        note += &format!("; {} left out", count(subtree.left_out, "ephemeral znode"));
    }
    let summary = || match substitute {
        Some(file) => format!(
            "the export is incomplete, so it is in {file}, and the earlier file is unchanged"
        ),
        None => "the export is incomplete".into(),
    };
    CommandOutput::quiet(json)
        .with_note(&note)
        .with_failures(unread(subtree), summary)
}

/// An export that is being written.
struct Export<'a> {
    root: &'a str,
    subtree: Subtree,
    /// The znode that has been read, but not yet written.
    next: Option<Znode>,
    /// The number of znodes that have been written.
    znodes: u64,
    progress: Progress,
}

impl<'a> Export<'a> {
    /// Reads the first znode, so that nothing is written if the subtree is unreadable.
    async fn begin(
        root: &'a str,
        mut subtree: Subtree,
        progress: Progress,
    ) -> Result<Self, Failure> {
        progress.begin("Exporting znodes", None);
        Ok(Export {
            root,
            next: subtree.next().await?,
            subtree,
            znodes: 0,
            progress,
        })
    }

    /// Writes the export to a file atomically. Only the owner can read the file, since it may
    /// contain protected data and password hashes.
    ///
    /// Only a complete export replaces an existing file. An incomplete one then gets another name,
    /// which this returns.
    async fn write_file(&mut self, file: &str) -> Result<Option<PathBuf>, Failure> {
        let Some(file) = export::replaceable(Path::new(file))? else {
            self.write(File::options().append(true).open(file)?).await?;
            return Ok(None);
        };
        let part = file.with_added_extension("part");
        // A leftover would keep its mode, or be a link. If it cannot be removed, creating fails.
        let _ = fs::remove_file(&part);
        let out = platform::create_private(&part)?;
        // Dropping this removes the file, after an error and after a cancellation.
        let part = PartFile(part);
        self.write(&out).await?;
        out.sync_all()?;
        let must_keep = !self.subtree.is_complete() && file.try_exists()?;
        let substitute = must_keep.then(|| file.with_added_extension("incomplete"));
        fs::rename(&part.0, substitute.as_ref().unwrap_or(&file))?;
        Ok(substitute)
    }

    async fn write(&mut self, out: impl Write) -> Result<(), Failure> {
        let mut out = BufWriter::new(out);
        export::write_header(&mut out, self.root, self.subtree.chroot(), None)?;
        while let Some(znode) = self.next.take() {
            export::write_znode(&mut out, &znode)?;
            self.znodes += 1;
            self.progress.add(1);
            self.next = self.subtree.next().await?;
        }
        let unread = self.subtree.failures.0.len();
        let is_complete = self.subtree.is_complete();
        Ok(export::write_end(&mut out, is_complete, unread)?)
    }
}

/// The temporary file of an export, which is removed on drop unless it was renamed.
struct PartFile(PathBuf);

impl Drop for PartFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Returns the failures of reading a subtree.
fn unread(subtree: Subtree) -> Vec<Failure> {
    let mut failures = subtree.failures.0;
    if subtree.masked > 0 {
        failures.push(Failure::Refused(format!(
            "{} with masked password hashes (digest:USER:x), which only sessions with the admin \
             permission can read; `addauth` adds a credential",
            count(subtree.masked, "ACL")
        )));
    }
    failures
}

async fn import(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let existing = existing(args)?;
    let name = args.word(0);
    // All steps share one line, because erasing it waits for the terminal.
    let progress = Progress::start();
    let file = open_validated(name, shell.settings.max_frame, &progress);
    let mut file = file.map_err(Failure::Refused)?;
    let client = shell.client().await?;
    let chroot = client.chroot();
    let to = match args.words.get(1) {
        Some(path) => path.clone(),
        None => original_path(&file, chroot)?,
    };
    // `moved` would take an empty path, or one of only slashes, for the root.
    path::validate(&to).map_err(Error::from)?;
    if args.has(REPLACE.name) {
        check_replacement(&file, chroot, &to, args.has(ROOT.name))?;
    } else if existing == Existing::Overwrite {
        check_overwrite(&file, chroot, &to, args.has(ROOT.name))?;
    }
    let target = Target {
        client: client.retrying(),
        plain_client: shell.settings.has_raised_limit().then_some(client),
        from: file.root.clone(),
        to,
        existing,
        dry_run: args.has(DRY_RUN.name),
        is_undo: false,
        progress: Rc::new(progress),
    };
    let done = if args.has(REPLACE.name) {
        replace(&target, &mut file).await?
    } else {
        let done = target.receive(&mut file).await;
        if file.zxid.is_some_and(|zxid| done.newest_overwritten > zxid) {
            target.progress.note(
                "warning: -overwrite keeps the kind of znodes that are newer than the export, and \
                 the server may delete those that are containers or have a TTL; -replace \
                 re-creates them",
            );
        }
        done
    };
    let missing = (file.unread > 0).then(|| {
        Failure::Refused(format!(
            "{} could not be read when {name} was written; their descendants are missing too",
            count(file.unread as u64, "znode")
        ))
    });
    report(&target, done, missing.into_iter().collect())
}

/// Opens an export. Validates a file as a whole first, so that a corrupt one changes nothing.
fn open_validated(name: &str, max_frame: usize, progress: &Progress) -> Result<ExportFile, String> {
    let mut file = ExportFile::open(name, max_frame)?;
    if !file.is_repeatable {
        return Ok(file);
    }
    progress.begin("Validating the export", None);
    while file.next()?.is_some() {
        progress.add(1);
    }
    progress.end();
    ExportFile::open(name, max_frame)
}

async fn copy(shell: &mut Shell, args: &Args) -> Result<CommandOutput, Failure> {
    let existing = existing(args)?;
    let from = args.word(0);
    let to = args.word(1);
    let source = shell.settings.connect(shell.builder(), from).await?;
    let target = shell.settings.connect(shell.builder(), to).await?;
    if existing == Existing::Overwrite && source.chroot() != "/" {
        protect_root("/", target.chroot(), args.has(ROOT.name))?;
    }
    if moved(target.chroot(), source.chroot(), "/").is_some()
        && are_one_ensemble(shell, from, to).await?
    {
        let refusal = format!("{to} is inside {from}, so the copy would never end");
        return Err(Failure::Refused(refusal));
    }
    let mut subtree = Subtree::new(&source.at_root(), source.chroot(), false);
    let target = Target {
        client: target.at_root().retrying(),
        plain_client: shell.settings.has_raised_limit().then(|| target.at_root()),
        from: source.chroot().to_owned(),
        to: target.chroot().to_owned(),
        existing,
        dry_run: args.has(DRY_RUN.name),
        is_undo: false,
        progress: Rc::new(Progress::start()),
    };
    let mut done = target.receive(&mut subtree).await;
    done.ephemerals += subtree.left_out;
    // If a server cannot be reached, its session expires.
    let _ = source.close().await;
    let _ = target.client.close().await;
    report(&target, done, unread(subtree))
}

/// Returns whether two connect strings refer to the same ensemble. Host names cannot prove that, so
/// this tests whether one can resume a session from the other, which needs no znode.
async fn are_one_ensemble(shell: &Shell, one: &str, other: &str) -> Result<bool, Failure> {
    let client = shell.builder().connect(other).await?;
    // Creating an ephemeral znode upgrades a local session to a global one, even if the create
    // fails.
    let nowhere = format!("/zookeeper/{0:x}/{0:x}", fastrand::u64(..));
    let wanted = client.at_root().create(&nowhere, "", CreateMode::Ephemeral);
    match wanted.await {
        Ok(_) | Err(Error::NoNode { .. }) => {}
        Err(source) => {
            let command = "copy";
            return Err(Failure::Operation { command, source });
        }
    }
    let session = client.detach().await?;
    // Omit the last zxid, which may be ahead of a different ensemble's.
    let session = Session::new(session.id(), session.password());
    let resumed = shell.builder().renew_session(false).session(session);
    match resumed.connect(one).await {
        Ok(client) => {
            let _ = client.close().await;
            Ok(true)
        }
        Err(Error::SessionExpired { .. }) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn existing(args: &Args) -> Result<Existing, Failure> {
    args.exclusive(SKIP.name, OVERWRITE.name)?;
    args.exclusive(SKIP.name, REPLACE.name)?;
    Ok(if args.has(SKIP.name) {
        Existing::Skip
    } else if args.has(OVERWRITE.name) || args.has(REPLACE.name) {
        Existing::Overwrite
    } else {
        Existing::Fail
    })
}

/// Reports the result of a transfer or a dry run.
fn report(
    target: &Target,
    done: Done,
    mut failures: Vec<Failure>,
) -> Result<CommandOutput, Failure> {
    failures.extend(done.failures.0);
    let would = if target.dry_run { "Would have " } else { "" };
    let mut note = format!("{would}created {}", count(done.created, "znode"));
    for (number, what) in [
        (done.overwritten, "overwritten"),
        (done.deleted, "deleted"),
        (done.skipped, "skipped because they exist"),
        (done.ephemerals, "left out because they are ephemeral"),
    ] {
        if number > 0 {
            note += &format!(", {number} {what}");
        }
    }
    note[..1].make_ascii_uppercase();
    if done.skipped_deletions {
        note += "\nSkipped the deletions of -replace, because the import is incomplete";
    }
    if target.dry_run {
        note += "\nA dry run does not check the permissions for these changes";
    }
    let json = json!({
        "path": target.to,
        "created": done.created,
        "overwritten": done.overwritten,
        "skipped": done.skipped,
        "deleted": done.deleted,
        "ephemerals_left_out": done.ephemerals,
        "dry_run": target.dry_run,
    });
    CommandOutput::quiet(json)
        .with_note(&note)
        .with_failures(failures, || {
            format!("the transfer to {} is incomplete", target.to)
        })
}

#[cfg(test)]
mod tests {
    use quorate_client::Client;
    use quorate_server::Server;

    use super::*;

    #[tokio::test]
    async fn interrupted_export_keeps_the_previous_file() {
        let server = Server::builder().start().await.unwrap();
        let address = server.client_addr().unwrap().to_string();
        let client = Client::connect(&address).await.unwrap();
        let create = |path| client.create(path, "", CreateMode::Persistent);
        create("/a").await.unwrap();
        create("/a/b").await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("a");
        let name = file.to_str().unwrap();
        let begin = async || {
            let subtree = Subtree::new(&client, "/a", false);
            Export::begin("/a", subtree, Progress::default())
                .await
                .unwrap()
        };
        assert_eq!(begin().await.write_file(name).await.unwrap(), None);
        let whole = fs::read(&file).unwrap();
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);

        let mut interrupted = begin().await;
        client.close().await.unwrap();
        interrupted.write_file(name).await.unwrap_err();
        assert_eq!(fs::read(&file).unwrap(), whole);
        server.shutdown().await.unwrap();
    }
}
