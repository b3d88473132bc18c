//! `export`: writes a subtree, as it was at a point in time, in the format that
//! `quorate-cli import` reads.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Write},
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_proto::{Acl, Perms, path};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use crate::cli::quote::quote;
use crate::cli::{args::PointInTime, deletions, server_files::cannot};
use crate::config::Config;
use crate::escape;
use crate::storage::{backup, disk::directory};
use crate::tree::{Node, Owner, Tree};

/// The start of every export.
const SIGNATURE: &str = r#"{"quorate_export":"#;

/// Loads the tree of a backup.
pub(crate) fn load(backup: &Path) -> io::Result<Tree> {
    let content = backup::read(backup, false).map_err(io::Error::other)?;
    let zxid = content.newest();
    Ok(content.finish(zxid))
}

/// Reads the tree at a point in time, and warns if the subtree at `root` was being deleted then.
pub(crate) fn read(config: &Config, root: &str, point: &PointInTime) -> io::Result<Tree> {
    let tree = crate::cli::backup::read(config, point)?;
    if point.at.or(point.before).is_some() {
        deletions::warn_if_inside(config, root, tree.last_zxid())?;
    }
    Ok(tree)
}

/// Fails if `file` exists and is not an export, as when CONFIG is given in its place.
pub(crate) fn check_destination(file: &Path) -> io::Result<()> {
    if file == Path::new("-") || !file.exists() {
        return Ok(());
    }
    let mut start = [0; SIGNATURE.len()];
    let is_export = file.is_file()
        && File::open(file)?.read_exact(&mut start).is_ok()
        && start == SIGNATURE.as_bytes();
    is_export.then_some(()).ok_or_else(|| {
        io::Error::other(format!(
            "{} exists and is not an export; give a new file before CONFIG, or - for standard \
             output",
            file.display()
        ))
    })
}

/// Exports the subtree at `root` to a private file, or to `out` if that is `-`.
///
/// For an undo, the export names its zxid, so that the import re-creates newer znodes. Other exports
/// may go to another ensemble, whose zxids are unrelated.
pub(crate) fn run(
    tree: &Tree,
    root: &str,
    file: &Path,
    is_undo: bool,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let zxid = tree.last_zxid();
    let node = tree.get(root).ok_or_else(|| {
        io::Error::other(format!(
            "{root} did not exist at zxid {zxid:#x}; `quorate-server history {}` shows when it \
             did",
            quote(root)
        ))
    })?;
    let znodes = if file == Path::new("-") {
        write(tree, node, is_undo, out)?
    } else {
        let save = || -> io::Result<u64> {
            let file = follow_links(file)?;
            let mut part = NamedTempFile::new_in(directory(&file))?;
            let znodes = write(tree, node, is_undo, &mut part)?;
            part.as_file().sync_all()?;
            part.persist(file)?;
            Ok(znodes)
        };
        save().map_err(|error| cannot("write", file, &error))?
    };
    let summary = format!("exported {znodes} znodes of {root} as of zxid {zxid:#x}");
    writeln!(io::stderr(), "{summary}")?;
    Ok(true)
}

/// Returns the file to which symbolic links lead, which need not exist.
fn follow_links(file: &Path) -> io::Result<PathBuf> {
    // This rejects a loop, and a link that the system does not let this user follow.
    file.try_exists()?;
    let mut file = file.to_owned();
    while let Ok(target) = file.read_link() {
        file.pop();
        // On Linux, the links in this directory stand for open descriptors, which cannot be replaced.
        if file
            .canonicalize()
            .is_ok_and(|dir| dir.starts_with("/proc"))
        {
            return Err(io::Error::other(
                "it is an open descriptor; give - for standard output",
            ));
        }
        file.push(target);
    }
    Ok(file)
}

/// Writes parents before their children, without ephemeral znodes. Returns the number of znodes.
fn write(tree: &Tree, root: &Node, is_undo: bool, out: &mut dyn Write) -> io::Result<u64> {
    let mut out = BufWriter::new(out);
    let text = |value: Value| escape::in_json(&value.to_string());
    write!(out, r#"{SIGNATURE}1,"path":{}"#, text(json!(path_of(root))))?;
    if is_undo {
        write!(out, r#","zxid":"{:#x}""#, tree.last_zxid())?;
    }
    writeln!(out, "}}")?;
    let mut pending = vec![root];
    let mut znodes = 0;
    while let Some(node) = pending.pop() {
        if matches!(node.owner(), Owner::Session(_)) {
            continue;
        }
        writeln!(out, "{}", text(record(tree, node)))?;
        znodes += 1;
        let first = pending.len();
        pending.extend(children(tree, node));
        pending[first..].sort_unstable_by(|a, b| b.path().cmp(a.path()));
    }
    writeln!(out, "{}", json!({ "complete": true }))?;
    out.flush()?;
    Ok(znodes)
}

/// Returns the children of a znode, except the servers' reserved one.
fn children<'a>(tree: &'a Tree, node: &'a Node) -> impl Iterator<Item = &'a Node> {
    tree.children(node)
        .filter(|child| child.path() != "/zookeeper")
}

fn path_of(node: &Node) -> &str {
    match node.path() {
        "" => "/",
        path => path,
    }
}

/// Returns the line of a znode. Null data, an open ACL and a persistent kind are left out.
fn record(tree: &Tree, node: &Node) -> Value {
    let mut record = json!({ "path": path_of(node) });
    match node.owner() {
        Owner::Container => record["kind"] = json!("container"),
        Owner::Ttl(ttl) => record["kind"] = json!({ "ttl_ms": ttl }),
        Owner::Persistent | Owner::Session(_) => {}
    }
    match node.data().map(|data| (data, str::from_utf8(data))) {
        Some((_, Ok(text))) => record["data"] = json!(text),
        Some((data, Err(_))) => record["data_base64"] = json!(STANDARD.encode(data)),
        None => {}
    }
    let acl = tree.acl(node).entries();
    // An empty list permits everything too, but cannot be set.
    if !acl.is_empty() && acl != [Acl::world(Perms::ALL)] {
        let entry = |entry: &Acl<'_>| {
            let id = &entry.id;
            let perms = entry.perms.to_string();
            json!({ "scheme": id.scheme, "id": id.id, "perms": perms })
        };
        record["acl"] = acl.iter().map(entry).collect();
    }
    // The stored `cversion` counts creations only, which makes it the next sequence number.
    let next = node.persisted().cversion;
    let is_sequential = |child: &Node| sequence_number(child).is_some_and(|number| number < next);
    let has_lost_children =
        usize::try_from(next).is_ok_and(|ever| ever > children(tree, node).count());
    if has_lost_children || children(tree, node).any(is_sequential) {
        record["next_number"] = json!(next);
    }
    record
}

/// Returns the number at the end of the name of a sequential znode.
fn sequence_number(node: &Node) -> Option<i32> {
    const DIGITS: usize = 10;
    let name = path::name(node.path());
    let digits = name.get(name.len().checked_sub(DIGITS)?..)?;
    let are_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| are_digits)
}
