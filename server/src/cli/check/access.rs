//! Checks that the server's user can use its files. Root can use any file, so for root the checks
//! run with the permissions of the data directory's owner.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use super::{certificates, kerberos};
use crate::cli::{
    args::Options,
    owner,
    report::{CheckReport, Level},
    server_files::{self, ServerFiles},
};
use crate::{
    config::Config,
    platform::{self, User},
};

const SUBJECT: &str = "permissions";

/// Reports what the owner of the data cannot use. `if_root_only` is the level of a key that only root
/// can read, which stops a service, but not a server that root starts.
pub(super) fn check(
    files: &ServerFiles,
    config: &Config,
    options: &Options,
    if_root_only: Level,
    report: &mut CheckReport,
) {
    let Some(owner) = owner::of_server(config) else {
        if let Some(what) = foreign_files(config, options, "this user") {
            let advice = "change their owner to the server's user (chown -R)";
            report.about(SUBJECT).error(what, advice);
        }
        return;
    };
    let name = &owner.name;
    let found = owner.run(|| {
        let mut theirs = keys(config);
        for problem in files.read().problems {
            let mut about = theirs.about("settings");
            about.warning(problem.without_advice(), "");
        }
        closed_directories(config, &mut theirs);
        let foreign = foreign_files(config, options, name);
        (theirs, foreign, unwritable_directories(config))
    });
    // Root in a container may be unable to change its user; the server then stays root too.
    let Ok((theirs, foreign, unwritable)) = found else {
        return;
    };
    let advice = format!("give {name}, who owns the data directory, read access");
    for finding in theirs.findings {
        let is_known = report.findings.iter().any(|own| own.what == finding.what);
        if finding.level != Level::Ok && !is_known {
            let what = format!("for the user {name}: {}", finding.what);
            let level = match finding.level {
                Level::Error => if_root_only,
                level => level,
            };
            report.about(SUBJECT).add(level, what, &advice);
        }
    }
    // These are not errors, because a start as root can still succeed.
    if let Some(what) = foreign {
        let advice = format!("a service may not start; change their owner: chown -R {name}");
        report.about(SUBJECT).warning(what, &advice);
    }
    for dir in unwritable {
        let dir = dir.display();
        let what = format!("{name} cannot write to {dir}");
        let advice =
            format!("a service may not start; make {name} the owner of the data directories");
        report.about(SUBJECT).warning(what, &advice);
    }
}

/// Describes a TLS or Kerberos file that root can use and `owner` cannot, if there is one.
pub(crate) fn root_only_key(config: &Config, owner: &User) -> Option<String> {
    let errors = || {
        let findings = keys(config).findings.into_iter();
        findings
            .filter(|it| it.level == Level::Error)
            .map(|it| it.what)
    };
    let mut theirs = owner.run(errors).ok()?;
    theirs.find(|error| !errors().any(|own| own == *error))
}

/// Checks the TLS and Kerberos files as the current user.
fn keys(config: &Config) -> CheckReport {
    let mut report = CheckReport::default();
    kerberos::files(config, &mut report);
    certificates::check(config, &mut report);
    report
}

/// Reports the data directories that the current user cannot enter, or whose ancestors it cannot.
fn closed_directories(config: &Config, report: &mut CheckReport) {
    for dir in [config.snapshot_dir(), config.log_dir()] {
        if fs::read_dir(&dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied) {
            let what = format!("cannot open {}: permission denied", dir.display());
            report.about(SUBJECT).warning(what, "");
        }
    }
}

/// Returns the directories in which the current user cannot create the server's files. A missing
/// directory is represented by its nearest existing ancestor.
fn unwritable_directories(config: &Config) -> BTreeSet<PathBuf> {
    let is_denied = |dir: &&Path| {
        tempfile::tempfile_in(dir).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    let dirs = [
        config.data_dir.clone(),
        config.snapshot_dir(),
        config.log_dir(),
    ];
    let existing = dirs
        .iter()
        .filter_map(|dir| dir.ancestors().find(|it| it.exists()));
    existing.filter(is_denied).map(Path::to_owned).collect()
}

/// Describes the server's files that another user owns and the current one cannot write.
fn foreign_files(config: &Config, options: &Options, user: &str) -> Option<String> {
    let dirs = [config.snapshot_dir(), config.log_dir()];
    let entries = dirs.iter().filter_map(|dir| fs::read_dir(dir).ok());
    let mut files: Vec<PathBuf> = entries.flatten().flatten().map(|it| it.path()).collect();
    files.extend(server_files::process_files(config, options));
    files.sort();
    files.dedup();
    files.retain(|path| platform::is_foreign(path));
    let count = files.len();
    let first = files.first()?.display();
    Some(format!(
        "{user} cannot write {count} of the server's files, including {first}"
    ))
}
