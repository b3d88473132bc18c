//! Chooses the membership that a server starts with (spec: server semantics, section 7.3).

use quorate_proto::Zxid;

use crate::membership::{Members, Membership, ServerId};
use crate::storage::epoch::is_across_recovery;

/// A restore takes the hours since 1970 as its epoch, which have long exceeded this.
const FIRST_RESTORE_EPOCH: u32 = 450_000;

/// Everything that the decision depends on.
#[derive(Debug)]
pub(super) struct Facts {
    pub(super) id: ServerId,
    /// The setting `reconfigEnabled`.
    pub(super) is_enabled: bool,
    /// Whether an operator writes the `server` lines, so that they can be an edit.
    pub(super) has_operator: bool,
    /// The `server` lines, or the `dynamicConfigFile` with its version.
    pub(super) configured: Membership,
    pub(super) data: DataFacts,
    pub(super) stored: Stored,
    pub(super) exported: Exported,
}

/// What the server's data shows.
#[derive(Debug, Clone, Default)]
pub(crate) struct DataFacts {
    /// The newest membership in the recovered history.
    pub(crate) shown: Option<Membership>,
    /// Whether the server has data from a leader, that is, a current epoch.
    pub(crate) has_epoch: bool,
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
    /// Whether the server has recorded its id, which outlasts its memberships.
    pub(super) has_id: bool,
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
    pub(super) row: Row,
    pub(super) committed: Membership,
    /// The stored membership, if the server needs a quorum of it in addition to one of its lines.
    pub(super) stored: Option<Membership>,
    pub(super) proposed: Option<Membership>,
    /// Whether the settings list members that the server has no record of.
    pub(super) has_new_lines: bool,
    /// Whether the files show that the ensemble exists.
    pub(super) was_member: bool,
    pub(super) import: Import,
}

/// A row of the specification's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Row {
    NothingStored,
    Versioned,
    UpToDate,
    Outdated,
    Unexported,
    NoData,
    QuorumsOnly,
    Edit,
}

/// The last column of that table: what the server starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Lines,
    Stored,
    /// The lines, which are only a proposal, and the quorums of the stored membership.
    Both,
}

/// The inputs of that table.
#[derive(Debug, Clone, Copy)]
struct Case {
    lines: Lines,
    /// Whether the stored membership can replace the lines.
    is_usable: bool,
    /// See [`Stored::is_editable`].
    is_editable: bool,
    has_data: bool,
}

/// How the lines relate to the stored membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lines {
    /// Nothing is stored.
    First,
    /// They have a newer version.
    Newer,
    /// They have its version and its quorums.
    SameVersion,
    /// They have its version, but the operator has changed the quorums in the `dynamicConfigFile`.
    EditedInPlace,
    /// They equal it, or a pending reconfiguration.
    UpToDate,
    /// They equal earlier lines or members, and have a version or follow a change.
    Outdated,
    /// Any other lines.
    New,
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
    let files = facts.stored.with(&import);
    let lines = &facts.configured;
    let proposed = pending(facts, files.version());
    let newest = files.committed.last();
    let row = row_of(Case {
        lines: classify(facts, &files, proposed.as_ref()),
        is_usable: facts.is_enabled && !newest.is_some_and(Membership::has_placeholder),
        is_editable: facts.has_operator && files.is_editable(facts.id),
        has_data: facts.data.has_epoch,
    });
    // The servers of a new ensemble may have imported the `dynamicConfigFile` that they were given.
    let is_adopted = |it: &Membership| facts.data.has_epoch || it.version != lines.version;
    let (committed, stored) = match row.source() {
        Source::Lines => (lines, None),
        Source::Stored => (newest.unwrap_or(lines), None),
        Source::Both => (lines, newest),
    };
    Decision {
        row,
        committed: committed.clone(),
        stored: stored.cloned(),
        proposed: proposed.filter(|it| row != Row::NoData && it.version > committed.version),
        has_new_lines: !files.history().any(|it| is_same(it, &lines.members)),
        was_member: files.has_id || newest.is_some_and(is_adopted),
        import,
    }
}

/// Returns the first row that matches.
fn row_of(case: Case) -> Row {
    match case.lines {
        Lines::First => Row::NothingStored,
        Lines::Newer => Row::Versioned,
        Lines::SameVersion if case.is_usable => Row::Versioned,
        Lines::UpToDate if case.is_usable => Row::UpToDate,
        Lines::Outdated if case.is_usable => Row::Outdated,
        Lines::New if case.is_usable && !case.is_editable => Row::Unexported,
        _ if !case.has_data => Row::NoData,
        _ if !case.is_usable => Row::QuorumsOnly,
        _ => Row::Edit,
    }
}

impl Row {
    pub(super) fn source(self) -> Source {
        match self {
            Row::NothingStored | Row::Versioned | Row::NoData => Source::Lines,
            Row::UpToDate | Row::Outdated | Row::Unexported => Source::Stored,
            Row::QuorumsOnly | Row::Edit => Source::Both,
        }
    }
}

fn classify(facts: &Facts, files: &Stored, proposed: Option<&Membership>) -> Lines {
    let lines = &facts.configured;
    let Some(newest) = files.committed.last() else {
        return Lines::First;
    };
    let is_listed = |members: &Members| is_same(members, &lines.members);
    let is_pending = proposed.is_some_and(|it| it.is_change() && is_listed(&it.members));
    // Until the first change, the operator can undo an edit with the earlier lines.
    let can_be_outdated = files.is_changed() || lines.version != Zxid(0);
    if lines.version > newest.version {
        Lines::Newer
    } else if is_edited_in_place(facts, newest) {
        Lines::EditedInPlace
    } else if lines.version == newest.version {
        Lines::SameVersion
    } else if is_listed(&newest.members) || is_pending {
        Lines::UpToDate
    } else if can_be_outdated && files.history().any(is_listed) {
        Lines::Outdated
    } else {
        Lines::New
    }
}

/// Compares members by their text, which omits what has no effect, such as the weight of an observer.
fn is_same(one: &Members, other: &Members) -> bool {
    one.to_string() == other.to_string()
}

fn is_edited_in_place(facts: &Facts, stored: &Membership) -> bool {
    let lines = &facts.configured;
    facts.has_operator && lines.version == stored.version && !lines.has_same_quorums(stored)
}

/// Returns the exported memberships that the data directory lacks.
fn import(facts: &Facts) -> Import {
    let Facts {
        configured,
        stored,
        exported,
        ..
    } = facts;
    let newest = stored.committed.last();
    if !facts.is_enabled || newest.is_some_and(|it| is_edited_in_place(facts, it)) {
        return Import::default();
    }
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
        newest
            .filter(|it| Some(*it) == facts.data.shown.as_ref() && it.version > stored.last_export)
    };
    // With the same version but other members, the operator has edited addresses or observers.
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
    // Like Apache ZooKeeper, ignore lines next to settings that point to no `dynamicConfigFile`.
    let is_pointer = facts.configured.version != Zxid(0);
    let exported = facts.exported.proposed.iter();
    let exported = exported.filter(|it| is_pointer || it.is_change());
    let files = exported.chain(&facts.stored.proposed);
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
    let shown = facts.data.shown.clone();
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
            // Before release 0.5, a recovery had the version of lines, but matched no recorded lines.
            // One that followed a restore is missed. Other lines are then an edit, which is safe.
            let epoch = it.version.epoch();
            let is_recorded = self.lines.iter().any(|lines| is_same(lines, &it.members));
            let may_be_restore = epoch >= FIRST_RESTORE_EPOCH && !self.lines.is_empty();
            let is_early_recovery = is_across_recovery(0, epoch) && !is_recorded && !may_be_restore;
            !it.origin().is_lines() || is_early_recovery
        })
    }

    /// Returns true if new lines are an edit.
    ///
    /// After a change, they are one only in a file that has shown that change. Read-only settings are
    /// expected to lag, so an operator who updates them does not mean to override the ensemble.
    fn is_editable(&self, id: ServerId) -> bool {
        let mut newest_first = self.committed.iter().rev();
        let exportable = newest_first.find(|it| it.members.servers.contains_key(&id));
        // A still newer export is that of a membership that the operator has removed.
        let is_exported =
            exportable.is_some_and(|it| (it.version..=self.version()).contains(&self.last_export));
        !self.is_changed() || is_exported
    }
}

#[cfg(test)]
mod tests {
    use super::Lines::{EditedInPlace, First, New, Newer, Outdated, SameVersion, UpToDate};
    use super::*;

    const ANY_LINES: &[Lines] = &[
        First,
        Newer,
        SameVersion,
        EditedInPlace,
        UpToDate,
        Outdated,
        New,
    ];
    /// The lines that do not supersede a stored membership.
    const NOT_NEWER: &[Lines] = &[SameVersion, EditedInPlace, UpToDate, Outdated, New];
    const YES: &[bool] = &[true];
    const NO: &[bool] = &[false];
    const ANY: &[bool] = &[false, true];

    /// The lines, and the values of `is_usable`, `is_editable` and `has_data`.
    type Inputs = (&'static [Lines], [&'static [bool]; 3]);

    /// Unlike the rows of the specification, these do not overlap, so their order does not matter.
    const TABLE: [(Inputs, Row); 12] = [
        ((&[First], [ANY, ANY, ANY]), Row::NothingStored),
        ((&[Newer], [ANY, ANY, ANY]), Row::Versioned),
        ((&[SameVersion], [YES, ANY, ANY]), Row::Versioned),
        ((&[UpToDate], [YES, ANY, ANY]), Row::UpToDate),
        ((&[Outdated], [YES, ANY, ANY]), Row::Outdated),
        ((&[New], [YES, NO, ANY]), Row::Unexported),
        ((&[New], [YES, YES, NO]), Row::NoData),
        ((&[EditedInPlace], [YES, ANY, NO]), Row::NoData),
        ((NOT_NEWER, [NO, ANY, NO]), Row::NoData),
        ((NOT_NEWER, [NO, ANY, YES]), Row::QuorumsOnly),
        ((&[New], [YES, YES, YES]), Row::Edit),
        ((&[EditedInPlace], [YES, ANY, YES]), Row::Edit),
    ];

    fn all_cases() -> impl Iterator<Item = Case> {
        ANY_LINES.iter().flat_map(|&lines| {
            (0..8).map(move |bits| Case {
                lines,
                is_usable: bits & 1 != 0,
                is_editable: bits & 2 != 0,
                has_data: bits & 4 != 0,
            })
        })
    }

    fn covers((lines, [is_usable, is_editable, has_data]): Inputs, case: Case) -> bool {
        lines.contains(&case.lines)
            && is_usable.contains(&case.is_usable)
            && is_editable.contains(&case.is_editable)
            && has_data.contains(&case.has_data)
    }

    #[test]
    fn every_case_has_exactly_the_specified_row() {
        for case in all_cases() {
            let matching = TABLE.iter().filter(|(inputs, _)| covers(*inputs, case));
            let rows = Vec::from_iter(matching.map(|(_, row)| *row));
            assert_eq!(rows, [row_of(case)], "{case:?}");
        }
    }

    #[test]
    fn server_with_data_never_gives_up_the_stored_quorums_for_other_lines() {
        for case in all_cases().filter(|it| it.has_data) {
            if row_of(case).source() == Source::Lines {
                assert!(
                    [First, Newer, SameVersion].contains(&case.lines),
                    "{case:?}"
                );
            }
        }
    }
}
