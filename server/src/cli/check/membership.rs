//! Reports the membership that the server would start with.

use std::sync::Arc;

use quorate_proto::Zxid;

use crate::cli::{processes, report::CheckReport};
use crate::config::{Config, DataFacts, DynamicFiles, Ensemble, reject_data_of_a_member};
use crate::member::stored_membership;
use crate::membership::Membership;
use crate::storage::Storage;
use crate::storage::disk::RealDisk;

/// Returns the ensemble that the server would start in, or the configured one after an error.
/// `running` is the server's pid, if it is running.
pub(super) fn check(
    config: &Config,
    running: Option<u32>,
    report: &mut CheckReport,
) -> Option<Ensemble> {
    let mut about = report.about("membership");
    let Some(configured) = &config.ensemble else {
        if let Err(error) = reject_data_of_a_member(Arc::new(RealDisk::default()), config) {
            about.error(error, "");
        }
        return None;
    };
    let data = inspect_data(config, running);
    let effective = match DynamicFiles::new(config).effective(configured.into(), data) {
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
    for edit in effective.pending_edits() {
        about.warning(edit.reason(), &edit.remedy(|_| false));
    }
    let Membership { version, members } = effective.committed;
    if config.own_member().is_some() && !members.servers.contains_key(&configured.my_id) {
        about.warning(
            "this server is not a member: it does not vote, and with quorum TLS the members can \
             reject it",
            "add its server line with `reconfig` in quorate-cli, or stop it for good",
        );
    }
    Some(Ensemble::new(configured.my_id, members).with_version(version))
}

/// Returns what the server's data shows, as far as it can be loaded.
fn inspect_data(config: &Config, running: Option<u32>) -> DataFacts {
    let storage = Storage::new(config.storage_options());
    // The tree matters only for a pending or exported reconfiguration, and loading it takes long.
    let can_load = config.reconfig_enabled && running.is_none_or(processes::has_memory_for_copy);
    let state = can_load.then(|| storage.state(None).ok()?).flatten();
    let last_zxid = state.as_ref().map_or(Zxid(0), |it| it.report.last_zxid);
    let epochs = storage.inspect_epochs(last_zxid);
    DataFacts {
        shown: state.and_then(|it| stored_membership(&it.tree)),
        has_epoch: epochs.is_ok_and(|it| it.current > 0),
    }
}
