//! `export`: writes a subtree, as it was at a point in time, in the format that
//! `quorate-cli import` reads.

use std::{
    fs::File,
    io::{self, BufWriter, Read, Write},
    path::Path,
};

use quorate_proto::programs::export::{self, Kind, SIGNATURE, Znode};
use quorate_proto::{Acl, Perms, path};
use tempfile::NamedTempFile;

use crate::cli::quote::quote;
use crate::cli::{args::PointInTime, deletions, server_files::cannot};
use crate::config::Config;
use crate::storage::{backup, disk::directory};
use crate::tree::{Node, Owner, Tree};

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
    is_export.ok_or_else(|| {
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
            let file = export::replaceable(file)?.ok_or_else(|| {
                io::Error::other("it is an open descriptor; give - for standard output")
            })?;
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

/// Writes parents before their children, without ephemeral znodes. Returns the number of znodes.
fn write(tree: &Tree, root: &Node, is_undo: bool, out: &mut dyn Write) -> io::Result<u64> {
    let mut out = BufWriter::new(out);
    export::write_header(
        &mut out,
        path_of(root),
        "/",
        is_undo.then(|| tree.last_zxid()),
    )?;
    let mut pending = vec![root];
    let mut znodes = 0;
    while let Some(node) = pending.pop() {
        if matches!(node.owner(), Owner::Session(_)) {
            continue;
        }
        export::write_znode(&mut out, &znode(tree, node))?;
        znodes += 1;
        let first = pending.len();
        pending.extend(children(tree, node));
        pending[first..].sort_unstable_by(|a, b| b.path().cmp(a.path()));
    }
    export::write_end(&mut out, true, 0)?;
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

/// Returns what an export records of a znode.
fn znode(tree: &Tree, node: &Node) -> Znode {
    Znode {
        path: path_of(node).to_owned(),
        kind: match node.owner() {
            Owner::Persistent => Kind::Persistent,
            Owner::Session(_) => Kind::Ephemeral,
            Owner::Container => Kind::Container,
            Owner::Ttl(ttl) => Kind::TtlMs(ttl.cast_unsigned()),
        },
        data: node.data().map(<[u8]>::to_vec),
        acl: match tree.acl(node).entries() {
            // An empty list permits everything too, but cannot be set.
            [] => vec![Acl::world(Perms::ALL)],
            acl => acl.to_vec(),
        },
        next_number: next_number(tree, node),
    }
}

/// Returns the number of the next sequential child, if the znode may have issued any.
fn next_number(tree: &Tree, node: &Node) -> Option<u32> {
    // The stored `cversion` counts creations only, which makes it the next sequence number.
    let next = node.persisted().cversion;
    let is_sequential = |child: &Node| sequence_number(child).is_some_and(|number| number < next);
    let has_lost_children =
        usize::try_from(next).is_ok_and(|ever| ever > children(tree, node).count());
    let has_issued = has_lost_children || children(tree, node).any(is_sequential);
    u32::try_from(next).ok().filter(|_| has_issued)
}

/// Returns the number at the end of the name of a sequential znode.
fn sequence_number(node: &Node) -> Option<i32> {
    const DIGITS: usize = 10;
    let name = path::name(node.path());
    let digits = name.get(name.len().checked_sub(DIGITS)?..)?;
    let are_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| are_digits)
}
