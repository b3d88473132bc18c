//! Chooses the membership that a server starts with (spec: server semantics, section 7.3).

use quorate_proto::Zxid;

use crate::membership::{Members, Membership, ServerId};
use crate::storage::epoch::is_across_recovery;

/// Everything that the decision depends on.
#[derive(Debug)]
pub(super) struct Facts {
    pub(super) id: ServerId,
    /// Whether an operator writes the `server` lines, so that they can be an edit.
    pub(super) has_operator: bool,
    /// The `server` lines, or the `dynamicConfigFile` with its version.
    pub(super) configured: Membership,
    /// The newest membership in the recovered history.
    pub(super) shown: Option<Membership>,
    pub(super) stored: Stored,
    pub(super) exported: Exported,
}

/// The files in the data directory.
#[derive(Debug, Clone, Default)]
pub(super) struct Stored {
    /// The adopted memberships, oldest first.
    pub(super) committed: Vec<Membership>,
    pub(super) proposed: Option<Membership>,
    /// The `server` lines that the server has had. The most recent ones come last.
    pub(super) lines: Vec<Members>,
    /// The version that the configuration file was last known to point to, or 0.
    pub(super) last_export: Zxid,
}

/// The files next to the configuration file.
#[derive(Debug, Default)]
pub(super) struct Exported {
    /// The committed memberships, oldest first.
    pub(super) committed: Vec<Membership>,
    pub(super) proposed: Option<Membership>,
    /// A committed membership that omits this server, as releases 0.6 and 0.7 store it.
    pub(super) removal: Option<Membership>,
    /// The `server` lines that the configuration file had before it was rewritten.
    pub(super) lines: Option<Members>,
}

/// What a server starts with.
#[derive(Debug)]
pub(super) struct Decision {
    pub(super) source: Source,
    pub(super) committed: Membership,
    pub(super) proposed: Option<Membership>,
    /// Whether the settings list members that the server has no record of.
    pub(super) has_new_lines: bool,
    pub(super) import: Import,
}

/// Where the committed membership comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The settings, because nothing newer is stored.
    Settings,
    /// The settings, because the operator has edited the members. Only this lowers the version.
    Edit,
    /// The data directory, which has a newer version than the settings.
    Stored,
}

/// What Apache ZooKeeper or an earlier release has stored only next to the configuration file.
#[derive(Debug, Default)]
pub(super) struct Import {
    /// The committed memberships, oldest first.
    pub(super) committed: Vec<Membership>,
    pub(super) lines: Option<Members>,
}

/// Decides for startup, `check` and `recover`.
pub(super) fn decide(facts: &Facts) -> Decision {
    let import = import(facts);
    let stored = facts.stored.with(&import);
    let configured = &facts.configured;
    let mut proposed = pending(facts, stored.version());
    let has_new_lines = !stored.knows(configured, proposed.as_ref());
    let is_edit = has_new_lines && facts.has_operator && stored.is_editable(facts.id);
    let (source, committed) = match stored.committed.last() {
        None => (Source::Settings, configured),
        Some(newest) if newest.version == configured.version => (Source::Settings, configured),
        Some(_) if is_edit => (Source::Edit, configured),
        Some(newest) => (Source::Stored, newest),
    };
    if is_edit && stored.history().next().is_some() {
        // A leader was assigning a version to the former lines. The next one would complete that.
        proposed.take_if(|it| it.origin().is_lines() && it.members != configured.members);
    }
    Decision {
        source,
        committed: committed.clone(),
        proposed,
        has_new_lines,
        import,
    }
}

/// Returns the exported memberships that the data directory lacks.
fn import(facts: &Facts) -> Import {
    let Facts {
        configured,
        stored,
        exported,
        ..
    } = facts;
    let is_pointer = configured.version != Zxid(0);
    let confirmed = if is_pointer {
        let candidates = exported.removal.iter().chain([configured]);
        candidates.max_by_key(|it| it.version)
    } else {
        // A template has replaced the configuration file. The files next to it may be left over
        // from other data, so the history must confirm the newest one. If this server has exported
        // that one itself, the operator has since removed the stored membership on purpose.
        let candidates = exported.removal.iter().chain(exported.committed.last());
        let newest = candidates.max_by_key(|it| it.version);
        newest.filter(|it| Some(*it) == facts.shown.as_ref() && it.version > stored.last_export)
    };
    // With the same version but other members, the operator has edited the `dynamicConfigFile`.
    let is_missing =
        |it: &&Membership| it.version >= stored.version() && Some(*it) != stored.committed.last();
    let Some(confirmed) = confirmed.filter(is_missing) else {
        return Import::default();
    };
    let mut committed = exported.committed.clone();
    committed.retain(|it| stored.version() < it.version && it.version < confirmed.version);
    committed.push(confirmed.clone());
    Import {
        committed,
        lines: exported.lines.clone(),
    }
}

/// Returns the proposal that is still pending after the version `committed`.
fn pending(facts: &Facts, committed: Zxid) -> Option<Membership> {
    let files = facts.exported.proposed.iter().chain(&facts.stored.proposed);
    let kept = files.max_by_key(|it| it.version)?;
    if kept.version <= committed {
        return None;
    }
    if !kept.is_change() {
        return Some(kept.clone());
    }
    // The file only says that a change exists. It is pending while the history contains it, which a
    // history that still has the lines from before the change does not.
    let precedes = |it: &Membership| it.origin().is_lines() && it.version < kept.version;
    let shown = facts.shown.clone();
    shown.filter(|it| it.version > committed && !precedes(it))
}

impl Stored {
    /// Returns all members that the server has ever adopted or been given.
    pub(super) fn history(&self) -> impl Iterator<Item = &Members> {
        let adopted = self.committed.iter().map(|it| &it.members);
        adopted.chain(&self.lines)
    }

    fn version(&self) -> Zxid {
        self.committed.last().map_or(Zxid(0), |it| it.version)
    }

    /// Returns the files as they are after `import`.
    fn with(&self, import: &Import) -> Stored {
        let mut stored = self.clone();
        stored.committed.extend(import.committed.iter().cloned());
        stored.lines.extend(import.lines.clone());
        if let Some(imported) = import.committed.last() {
            stored.last_export = imported.version;
        }
        stored
    }

    /// Returns true if `reconfig` or `recover` has ever changed the members.
    fn is_changed(&self) -> bool {
        self.committed.iter().any(|it| {
            // Before release 0.5, a recovery had the version of lines, and recorded no lines.
            let is_early_recovery =
                self.lines.is_empty() && is_across_recovery(0, it.version.epoch());
            !it.origin().is_lines() || is_early_recovery
        })
    }

    /// Returns true if the settings are unchanged, up to date or merely outdated.
    fn knows(&self, configured: &Membership, proposed: Option<&Membership>) -> bool {
        // The files omit what has no effect, such as the weight of an observer.
        let text = configured.members.to_string();
        let is_same = |members: &Members| members.to_string() == text;
        let is_unchanged = self.lines.last().is_some_and(is_same);
        let pending_change = proposed.filter(|it| it.is_change());
        let mut current = self.committed.last().into_iter().chain(pending_change);
        let is_up_to_date = current.any(|it| is_same(&it.members));
        // Until the first change, the operator can undo an edit with the earlier ones.
        let can_be_outdated = self.is_changed() || configured.version != Zxid(0);
        let is_outdated = can_be_outdated && self.history().any(is_same);
        is_unchanged || is_up_to_date || is_outdated
    }

    /// Returns true if new lines replace the stored membership.
    ///
    /// After a change, they do so only in a file that has shown that change. Read-only settings are
    /// expected to lag, so an operator who updates them does not mean to override the ensemble.
    pub(super) fn is_editable(&self, id: ServerId) -> bool {
        let mut newest_first = self.committed.iter().rev();
        let exportable = newest_first.find(|it| it.members.servers.contains_key(&id));
        // A still newer export is that of a membership that the operator has removed.
        let is_exported =
            exportable.is_some_and(|it| (it.version..=self.version()).contains(&self.last_export));
        !self.is_changed() || is_exported
    }
}
