//! The four-letter word `wchl`, which lists all watches of one session (spec: client protocol,
//! section 14). The console uses it to show a session that is connected to another member.

use std::fmt::Write;

use quorate_proto::{Id, SessionId, WatcherType};

use super::visibility::{NOTE, abridged, is_abridged};
use crate::escape::Escaped;
use crate::pipeline::Service;

/// The name of the word.
pub(crate) const WORD: &str = "wchl";
/// The start of the response's first line, which ends with the number of watches.
pub(crate) const TOTAL: &str = "Total watches:";

/// The size limit for the argument.
const MAX_ARGUMENT_BYTES: usize = 32;
/// The maximum number of watches listed, and of bytes shown of each path.
const MAX_LISTED: usize = 1000;
const MAX_PATH_BYTES: usize = 1000;

/// Returns whether the argument is complete, or too long to become valid.
pub(super) fn is_complete(argument: &[u8]) -> bool {
    argument.len() >= MAX_ARGUMENT_BYTES || argument.contains(&b'\n')
}

/// Returns the response to the word with this argument.
pub(super) fn answer(service: &Service, ids: &[Id<'static>], argument: &[u8]) -> String {
    let text = str::from_utf8(argument).unwrap_or_default();
    match SessionId::parse(text.trim()) {
        Some(session) => list(service, ids, session),
        None => format!("{WORD} requires a session id, as in: {WORD} 0x1000a7bb10c0003\n"),
    }
}

/// Lists the watches that a session has on this server, sorted by path, for a caller with these
/// identities.
pub(crate) fn list(service: &Service, ids: &[Id<'static>], session: SessionId) -> String {
    let mut connections = service.connections.all();
    connections.retain(|connection| connection.session_id() == Some(session));
    let table = service.watches.lock();
    let watches = connections
        .iter()
        .flat_map(|one| table.watches_of(one.id()));
    let mut watches: Vec<_> = watches.map(|(path, kind)| (path, name(kind))).collect();
    let mut out = format!("{TOTAL}{}\n", watches.len());
    if watches.len() > MAX_LISTED {
        watches.select_nth_unstable(MAX_LISTED);
        watches.truncate(MAX_LISTED);
    }
    watches.sort_unstable();
    let cut = |path: &str| path[..path.floor_char_boundary(MAX_PATH_BYTES)].to_owned();
    let watches = Vec::from_iter(watches.into_iter().map(|(path, kind)| (cut(path), kind)));
    drop(table);
    let mut needs_note = false;
    for (path, kind) in watches {
        let path = abridged(service, ids, path);
        needs_note |= is_abridged(&path);
        // The path of a watch is not validated. Writing to a `String` cannot fail.
        let _ = writeln!(out, "{kind}\t{}", Escaped(path));
    }
    if needs_note {
        let _ = writeln!(out, "Note: {NOTE}");
    }
    out
}

fn name(kind: WatcherType) -> &'static str {
    match kind {
        WatcherType::Data | WatcherType::Any => "data",
        WatcherType::Children => "children",
        WatcherType::Persistent => "persistent",
        WatcherType::PersistentRecursive => "recursive",
    }
}
