//! Keeps a data directory usable by its owner, the service user, when root runs a command on it.

use std::path::Path;
use std::{fs, io};

use crate::cli::{args::Options, diagnostics::warn, server_files};
use crate::storage::{REPLACED_DIR, disk::LatchedDisk};
use crate::{config::Config, platform::User};

/// Returns the owner of the data, if this process is root and the owner is not.
fn of_data(config: &Config) -> Option<User> {
    User::owner_of(&[config.snapshot_dir(), config.data_dir.clone()])
}

/// Like [`of_data`], unless the server has always run as root, in another user's directory.
pub(crate) fn of_server(config: &Config) -> Option<User> {
    let dirs = [config.snapshot_dir(), config.log_dir()];
    of_data(config).filter(|_| !dirs.iter().any(|dir| User::root_owns(dir)))
}

/// Creates `dir` and its missing ancestors for `owner`. On failure, the first use of the directory
/// reports the cause.
pub(crate) fn create_dir(owner: &User, dir: &Path) {
    let create = || LatchedDisk::real().create_dir(dir).is_ok();
    // Root creates only the directories that their future user cannot.
    if let Ok(true) = owner.run(create) {
        return;
    }
    let is_missing = |dir: &&Path| fs::symlink_metadata(dir).is_err();
    let missing: Vec<&Path> = dir.ancestors().take_while(is_missing).collect();
    create();
    // The deepest comes first, so that the user cannot redirect a path meanwhile.
    for created in missing {
        let _ = owner.take_over_file(created);
    }
}

/// If this process is root, creates the missing data directories for the owner of the data, unless
/// `datadir.autocreate` is off.
pub(crate) fn create_data_dirs(config: &Config) {
    if let Some(owner) = of_data(config).filter(|_| config.datadir_autocreate) {
        create_dir(&owner, &config.snapshot_dir());
        create_dir(&owner, &config.log_dir());
    }
}

/// Gives `owner` the server's files that root owns.
pub(crate) fn take_over_files(owner: &User, config: &Config, options: &Options) -> io::Result<()> {
    let is_file = |path: &Path| fs::symlink_metadata(path).is_ok_and(|file| file.is_file());
    let entries = fs::read_dir(&config.data_dir)
        .into_iter()
        .flatten()
        .flatten();
    let memberships = entries.map(|entry| entry.path()).filter(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with("members.dynamic.") || name == "members.exported"
    });
    for file in memberships.chain(server_files::process_files(config, options)) {
        if is_file(&file) {
            owner.take_over_file(&file)?;
        }
    }
    let aside = config.data_dir.join(REPLACED_DIR);
    for root in [config.snapshot_dir(), config.log_dir(), aside] {
        if !owner.take_over_dir(&root)? {
            let root = root.display();
            warn(format!(
                "{root} is a symlink to another user's directory; change its owner to the \
                 server's user (chown -R)"
            ))?;
        }
    }
    Ok(())
}

/// After root has written to the data directories, gives the new files to their owner.
pub(crate) fn restore_ownership(config: &Config, options: &Options) -> io::Result<()> {
    of_data(config).map_or(Ok(()), |owner| take_over_files(&owner, config, options))
}
