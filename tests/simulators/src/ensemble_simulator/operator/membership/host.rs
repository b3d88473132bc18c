//! A host's template, and the record by which the invariant tells edits from other lines.
//!
//! The record comes from what the server was given and has adopted, never from its data directory.

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_server::config::Members;
use quorate_server::zab::Membership;

use crate::ensemble_simulator::zoo_cfg::ZooCfg;

/// What an entrypoint or configuration management writes to `zoo.cfg` before a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Template {
    /// Nothing.
    Untouched,
    /// The lines that the host was set up with.
    Stale,
    /// The last committed members that include the host.
    Current,
    /// Either the current lines, or any with which the server has run before.
    Reverting,
}

impl Template {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let all = [Self::Untouched, Self::Stale, Self::Current, Self::Reverting];
        all[rng.usize(..all.len())]
    }
}

#[derive(Debug)]
pub(super) struct Host {
    zoo_cfg: ZooCfg,
    pub(super) template: Template,
    /// The lines in the template.
    pub(super) lines: Members,
    /// The edited lines of the last start, until the server adopts a newer membership.
    unrecorded: Option<Members>,
    /// The other lines that the server has started with, oldest first.
    recorded: Vec<Members>,
    /// The memberships that the server has stored, oldest first.
    adopted: Vec<Membership>,
    /// The version that root has exported to a file that is read-only for the server.
    exported_by_root: Option<Zxid>,
}

impl Host {
    pub(super) fn new(zoo_cfg: ZooCfg, template: Template, lines: Members) -> Self {
        Host {
            zoo_cfg,
            template,
            lines,
            unrecorded: None,
            recorded: Vec::new(),
            adopted: Vec::new(),
            exported_by_root: None,
        }
    }

    /// Returns the lines that replace `zoo.cfg` before a start, if any do.
    pub(super) fn render(&self, rng: &mut Rng) -> Option<Members> {
        match self.template {
            Template::Untouched => None,
            // Before the first change, a return to earlier lines is an edit.
            Template::Reverting if self.has_changed() && rng.bool() => {
                rng.choice(&self.recorded).cloned()
            }
            _ => Some(self.lines.clone()),
        }
    }

    /// Follows a committed change, if the template is kept up to date.
    pub(super) fn update_template(&mut self, members: &Members) {
        if matches!(self.template, Template::Current | Template::Reverting) {
            self.lines = members.clone();
        }
    }

    /// Records the content of `zoo.cfg` at a start. Returns the lowest version that it may yield.
    pub(super) fn start_with(&mut self, configured: Membership) -> Zxid {
        self.unrecorded = (configured.version == Zxid(0)).then_some(configured.members);
        if self.unrecorded.as_ref().is_some_and(|it| self.is_edit(it)) {
            return Zxid(0);
        }
        self.recorded.extend(self.unrecorded.take());
        self.stored().map_or(Zxid(0), |it| it.version)
    }

    /// Returns whether these lines propose to replace the stored membership.
    pub(super) fn is_edit(&self, lines: &Members) -> bool {
        let is_stored = |it: &Membership| it.members == *lines;
        if self.has_changed() {
            let is_known = self.recorded.contains(lines) || self.adopted.iter().any(is_stored);
            self.is_exported() && !is_known
        } else {
            self.stored().is_some_and(|it| !is_stored(it))
        }
    }

    pub(super) fn adopt(&mut self, config: Membership) {
        if self.stored().is_none_or(|it| it.version < config.version) {
            self.recorded.extend(self.unrecorded.take());
        }
        self.adopted.push(config);
    }

    /// Records that the operator has removed the stored membership.
    pub(super) fn forget(&mut self) {
        self.recorded.clear();
        self.adopted.clear();
    }

    pub(super) fn stored(&self) -> Option<&Membership> {
        self.adopted.last()
    }

    pub(super) fn record_export_by_root(&mut self) {
        self.exported_by_root = self.stored().map(|it| it.version);
    }

    fn is_exported(&self) -> bool {
        match self.zoo_cfg {
            ZooCfg::Writable => true,
            ZooCfg::ReadOnly => self.exported_by_root == self.stored().map(|it| it.version),
            ZooCfg::Absent => false,
        }
    }

    fn has_changed(&self) -> bool {
        self.adopted.iter().any(|it| !it.origin().is_lines())
    }
}
