//! `snapshot`: inspects snapshots offline.

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet, HashMap},
    io::{self, BufWriter, IsTerminal, Write},
    path::Path,
    rc::Rc,
};

use crate::{
    storage::{FileKind, StorageError, disk::LatchedDisk, file_zxid, snapshot},
    tree::{DIGEST_VERSION, Loader, SnapshotVisitor},
};
use quorate_proto::{Acl, Perms, PersistedStat, SessionId};
use serde_json::{Value, json};

use crate::cli::{
    args::{DumpFormat, SnapshotCommand},
    offline::{Fields, acl, fields, files, hex, word},
    report::CheckReport,
};

/// Runs a `snapshot` subcommand. Returns false if a snapshot is corrupt, or if `diff` finds
/// differences.
pub(crate) fn run(
    command: SnapshotCommand,
    out: &mut (impl Write + IsTerminal),
) -> io::Result<bool> {
    match command {
        SnapshotCommand::Dump { file, format } => dump(&file, &format, &mut BufWriter::new(out)),
        SnapshotCommand::Verify { files: given } => {
            let mut report = CheckReport::default();
            for file in files(&given, FileKind::Snapshot)? {
                verify(&file, &mut report);
            }
            report.print(out)
        }
        SnapshotCommand::Diff { old, new, depth } => {
            diff(&read(&old)?, &read(&new)?, depth, &mut BufWriter::new(out))
        }
        SnapshotCommand::Sizes { file, depth } => {
            let mut sizes = Sizes::new(depth);
            visit(&file, &mut sizes)?;
            sizes.print(out)
        }
    }
}

fn visit(file: &Path, visitor: &mut impl SnapshotVisitor) -> io::Result<snapshot::SnapshotTail> {
    snapshot::read(&LatchedDisk::real(), file, visitor).map_err(io::Error::other)
}

/// Prints a snapshot while streaming it from disk.
fn dump(file: &Path, format: &DumpFormat, out: &mut dyn Write) -> io::Result<bool> {
    let mut printer = Printer {
        format,
        acls: HashMap::from([open()]),
        out,
        failed: None,
    };
    let read = visit(file, &mut printer);
    if let Some(error) = printer.failed {
        return Err(error);
    }
    match read {
        Ok(tail) => {
            let (zxid, digest) = tail.digest.unzip();
            let end = fields([
                ("last_zxid", json!(tail.last_zxid.map(|zxid| zxid.0))),
                ("digest_zxid", json!(zxid.map(|zxid| zxid.0))),
                (
                    "digest",
                    digest.map_or(Value::Null, |digest| hex(digest.digest)),
                ),
            ]);
            format.print(&end, out)?;
            out.flush()?;
            Ok(true)
        }
        Err(error) => {
            out.flush()?;
            writeln!(io::stderr(), "{error}; the output above is unreliable")?;
            Ok(false)
        }
    }
}

struct Printer<'a> {
    format: &'a DumpFormat,
    acls: HashMap<i64, Value>,
    out: &'a mut dyn Write,
    /// The write error that ended the output.
    failed: Option<io::Error>,
}

impl Printer<'_> {
    fn print(&mut self, fields: &Fields) -> Result<(), String> {
        let printed = self.format.print(fields, self.out);
        printed.map_err(|error| {
            let why = error.to_string();
            self.failed = Some(error);
            why
        })
    }
}

impl SnapshotVisitor for Printer<'_> {
    fn session(&mut self, id: SessionId, timeout: i32) {
        // A write error recurs at the first znode, which can return it.
        let _ = self.print(&fields([("session", hex(id)), ("timeout", json!(timeout))]));
    }

    fn acl(&mut self, key: i64, list: Option<&[Acl<'_>]>) {
        self.acls.insert(key, acl(list));
    }

    fn node(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        acl_key: i64,
        stat: PersistedStat,
    ) -> Result<(), String> {
        let mut fields = stat_fields(&stat);
        let acl = self.acls.get(&acl_key).cloned().unwrap_or_default();
        fields.insert("acl".to_owned(), acl);
        fields.insert("path".to_owned(), json!(shown(path)));
        self.format.add_data(data, &mut fields);
        self.print(&fields)
    }
}

/// Returns the open ACL and its reserved key.
fn open() -> (i64, Value) {
    (-1, acl(Some(&[Acl::world(Perms::ALL)])))
}

/// Returns a znode's path for display. A snapshot stores the root's path as an empty string.
fn shown(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}

fn stat_fields(stat: &PersistedStat) -> Fields {
    fields([
        ("czxid", json!(stat.czxid.0)),
        ("mzxid", json!(stat.mzxid.0)),
        ("pzxid", json!(stat.pzxid.0)),
        ("ctime", json!(stat.ctime)),
        ("mtime", json!(stat.mtime)),
        ("version", json!(stat.version)),
        ("cversion", json!(stat.cversion)),
        ("aversion", json!(stat.aversion)),
        ("ephemeral_owner", hex(stat.ephemeral_owner)),
    ])
}

/// Loads a snapshot as a server does, and compares the tree's digest with the stored one.
fn verify(file: &Path, report: &mut CheckReport) {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let mut about = report.about(name.clone());
    let mut loader = Loader::new();
    match snapshot::read(&LatchedDisk::real(), file, &mut loader) {
        Ok(tail) => {
            let zxid = file_zxid(FileKind::Snapshot, &name);
            let last = tail.last_zxid.or(zxid).unwrap_or_default();
            let tree = loader.finish(last);
            let count = tree.len();
            let digest = tree.digest();
            let stored = tail
                .digest
                .filter(|(_, stored)| stored.version == DIGEST_VERSION);
            match stored {
                None => about.ok(format!("{count} znodes, intact; no digest stored")),
                Some((at, stored)) if stored == digest => {
                    about.ok(format!("{count} znodes, digest matches at zxid {at:#x}"));
                }
                Some((at, _)) if zxid == Some(at) => about.error(
                    format!("{count} znodes, digest mismatch at zxid {at:#x}"),
                    "do not restore it; compare the servers' data (quorate-server cluster backup)",
                ),
                Some((at, _)) => about.warning(
                    format!("{count} znodes, fuzzy snapshot with transactions up to {at:#x}"),
                    "it needs its transaction log; for a point-in-time backup, use quorate-server \
                     backup",
                ),
            }
        }
        Err(error @ StorageError::Snapshot { .. }) => about.error(
            error,
            "the server falls back to the previous snapshot at startup, if there is one; restore \
             the file from a copy, and remove it only once a newer snapshot is intact",
        ),
        Err(error) => about.error(error, ""),
    }
}

/// The metadata and data checksums of a snapshot, for `diff`.
struct Summary {
    acls: HashMap<i64, Rc<str>>,
    znodes: BTreeMap<Box<str>, Znode>,
}

#[derive(PartialEq)]
struct Znode {
    stat: PersistedStat,
    acl: Option<Rc<str>>,
    length: usize,
    crc: u32,
}

impl SnapshotVisitor for Summary {
    fn session(&mut self, _: SessionId, _: i32) {}

    fn acl(&mut self, key: i64, list: Option<&[Acl<'_>]>) {
        self.acls.insert(key, word("acl", &acl(list)).into());
    }

    fn node(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        acl_key: i64,
        stat: PersistedStat,
    ) -> Result<(), String> {
        let znode = Znode {
            stat,
            acl: self.acls.get(&acl_key).cloned(),
            length: data.map_or(0, <[u8]>::len),
            crc: crc32fast::hash(data.unwrap_or_default()),
        };
        self.znodes.insert(shown(path).into(), znode);
        Ok(())
    }
}

fn read(file: &Path) -> io::Result<Summary> {
    let (key, open) = open();
    let mut summary = Summary {
        acls: HashMap::from([(key, word("", &open).into())]),
        znodes: BTreeMap::new(),
    };
    visit(file, &mut summary)?;
    Ok(summary)
}

/// Prints the differences between two snapshots. Returns true if there are none.
fn diff(old: &Summary, new: &Summary, depth: usize, out: &mut dyn Write) -> io::Result<bool> {
    let mut before = Sizes::new(depth);
    let mut after = Sizes::new(depth);
    let mut olds = old.znodes.iter().peekable();
    let mut news = new.znodes.iter().peekable();
    let mut same = true;
    loop {
        let order = match (olds.peek(), news.peek()) {
            (None, None) => break,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some((old, _)), Some((new, _))) => old.cmp(new),
        };
        let old = olds.next_if(|_| order.is_le());
        let new = news.next_if(|_| order.is_ge());
        for (znode, sizes) in [(old, &mut before), (new, &mut after)] {
            if let Some((path, znode)) = znode {
                sizes.add(path, znode.length);
            }
        }
        match (old, new) {
            (Some((path, old)), Some((_, new))) if old != new => {
                writeln!(out, "~ {}{}", path_word(path), changes(old, new))?;
            }
            (Some((path, old)), None) => {
                writeln!(out, "- {} data_length={}", path_word(path), old.length)?;
            }
            (None, Some((path, new))) => {
                writeln!(out, "+ {} data_length={}", path_word(path), new.length)?;
            }
            _ => continue,
        }
        same = false;
    }
    before.print_growth(&after, out)?;
    out.flush()?;
    Ok(same)
}

fn path_word(path: &str) -> String {
    word("path", &json!(path))
}

/// Returns ` name=old->new` for each changed field.
fn changes(old: &Znode, new: &Znode) -> String {
    let all = |znode: &Znode| {
        let mut fields = stat_fields(&znode.stat);
        fields.insert("acl".to_owned(), json!(znode.acl.as_deref()));
        fields.insert("data_length".to_owned(), json!(znode.length));
        fields.insert("data_crc32".to_owned(), hex(znode.crc));
        fields
    };
    let new = all(new);
    let differing = all(old)
        .into_iter()
        .filter_map(|(name, old)| Some((new.get(&name).filter(|new| **new != old)?, name, old)));
    differing
        .map(|(new, name, old)| {
            let old = word(&name, &old);
            let new = word(&name, new);
            format!(" {name}={old}->{new}")
        })
        .collect()
}

/// Subtree sizes, down to a given depth.
struct Sizes {
    depth: usize,
    /// Number of znodes and bytes of data by path.
    totals: BTreeMap<Box<str>, (u64, u64)>,
}

impl Sizes {
    fn new(depth: usize) -> Self {
        Sizes {
            depth,
            totals: BTreeMap::new(),
        }
    }

    fn add(&mut self, path: &str, length: usize) {
        let ends = path.match_indices('/').skip(1).map(|(end, _)| end);
        let ancestors = ends.chain([path.len()]).map(|end| &path[..end]);
        let ancestors = ancestors.filter(|path| *path != "/").take(self.depth);
        for subtree in ["/"].into_iter().chain(ancestors) {
            if !self.totals.contains_key(subtree) {
                self.totals.insert(subtree.into(), (0, 0));
            }
            if let Some((znodes, bytes)) = self.totals.get_mut(subtree) {
                *znodes += 1;
                *bytes += length as u64;
            }
        }
    }

    fn print(&self, out: &mut dyn Write) -> io::Result<bool> {
        for (path, (znodes, bytes)) in &self.totals {
            writeln!(out, "{} znodes={znodes} bytes={bytes}", path_word(path))?;
        }
        Ok(true)
    }

    /// Prints the subtrees whose size differs in `new`.
    fn print_growth(&self, new: &Sizes, out: &mut dyn Write) -> io::Result<()> {
        let paths: BTreeSet<_> = self.totals.keys().chain(new.totals.keys()).collect();
        for path in paths {
            let size = |sizes: &Sizes| sizes.totals.get(path).copied().unwrap_or_default();
            let (znodes, bytes) = size(self);
            let (new_znodes, new_bytes) = size(new);
            if (znodes, bytes) != (new_znodes, new_bytes) {
                let path = path_word(path);
                writeln!(
                    out,
                    "= {path} znodes={znodes}->{new_znodes} bytes={bytes}->{new_bytes}"
                )?;
            }
        }
        Ok(())
    }
}

impl SnapshotVisitor for Sizes {
    fn session(&mut self, _: SessionId, _: i32) {}

    fn acl(&mut self, _: i64, _: Option<&[Acl<'_>]>) {}

    fn node(
        &mut self,
        path: &str,
        data: Option<&[u8]>,
        _: i64,
        _: PersistedStat,
    ) -> Result<(), String> {
        self.add(shown(path), data.map_or(0, <[u8]>::len));
        Ok(())
    }
}
