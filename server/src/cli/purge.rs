//! `purge`: removes the snapshots and logs that recovery no longer needs.

use std::io::{self, Write};

use crate::{
    cli::diagnostics::warn,
    config::Config,
    storage::{DataLock, Storage},
};

/// Removes old snapshots and logs, and prints their paths. Without `keep`, it retains fewer
/// snapshots on a nearly full disk. Returns false on failure.
pub(crate) fn run(config: &Config, keep: Option<u32>, out: &mut dyn Write) -> io::Result<bool> {
    let options = config.storage_options();
    if let Err(error) = DataLock::check_shared(&options) {
        writeln!(out, "nothing was removed: {error}")?;
        return Ok(false);
    }
    let storage = Storage::new(options);
    let purged = match keep {
        Some(keep) => storage.purge(keep as usize).map(|purged| (purged, None)),
        None => storage.make_room(config.autopurge_snap_retain_count as usize),
    };
    match purged {
        Ok((purged, reduced)) => {
            for path in &purged.removed {
                writeln!(out, "removed {}", path.display())?;
            }
            if let Some(retained) = reduced {
                warn(format!(
                    "the disk is nearly full, so the number of retained snapshots was reduced to \
                     {retained}"
                ))?;
            }
            let files = purged.removed.len();
            let bytes = purged.bytes;
            writeln!(out, "{files} files removed, {bytes} bytes")?;
            Ok(true)
        }
        Err(error) => {
            writeln!(
                out,
                "purge aborted: {error}. The server's data is intact, and only unneeded files may \
                 have been removed"
            )?;
            Ok(false)
        }
    }
}
