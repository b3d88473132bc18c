//! Reports the membership that the server would start with.

use crate::cli::{processes, report::CheckReport};
use crate::config::{Config, DynamicFiles, Ensemble};
use crate::member::stored_membership;
use crate::membership::Membership;
use crate::storage::Storage;

/// Returns the ensemble that the server would start in, or the configured one after an error.
/// `running` is the server's pid, if it is running.
pub(super) fn check(
    config: &Config,
    running: Option<u32>,
    report: &mut CheckReport,
) -> Option<Ensemble> {
    let configured = config.ensemble.as_ref()?;
    let mut about = report.about("membership");
    let shown = logged(config, running);
    let effective = match DynamicFiles::new(config).effective(configured.into(), shown) {
        Ok(effective) => effective,
        Err(error) => {
            about.error(error, "");
            return Some(configured.clone());
        }
    };
    about.ok(effective.describe());
    if let Some((what, remedy)) = effective.override_warning(&configured.members) {
        about.warning(what, &remedy);
    }
    let Membership { version, members } = effective.committed;
    if config.own_member().is_some() && !members.servers.contains_key(&configured.my_id) {
        about.warning(
            "this server is not a member: it follows the leader, but does not vote",
            "pass its server line to `reconfig -add` in quorate-cli, or stop it for good",
        );
    }
    Some(Ensemble::new(configured.my_id, members).with_version(version))
}

/// Returns the configuration in the server's history, if it can matter and the data can be loaded.
fn logged(config: &Config, running: Option<u32>) -> Option<Membership> {
    if !config.reconfig_enabled || running.is_some_and(|pid| !processes::has_memory_for_copy(pid)) {
        return None;
    }
    let state = Storage::new(config.storage_options()).state(None).ok()??;
    stored_membership(&state.tree)
}
