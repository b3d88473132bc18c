//! The files that an operator edits, and the offline commands.

use std::fs;
use std::path::Path;

use super::ledger::Announcement;
use super::plan::Settings;
use super::voters::Voters;
use crate::ensemble::{Ensemble, home};
use crate::sandbox::ROOT;

pub(super) struct Backup {
    file: String,
    zxid: i64,
}

pub(super) fn write_config(ensemble: &Ensemble, host: usize, settings: Settings, voters: &Voters) {
    let switches = [
        ("reconfigEnabled", settings.reconfig),
        ("standaloneEnabled", false),
        ("db.autocreate", settings.autocreate),
        ("unanimousBootstrap", settings.unanimous_bootstrap),
        ("localSessionsEnabled", settings.local_sessions),
        ("localSessionsUpgradingEnabled", settings.local_sessions),
        ("readonlymode.enabled", settings.read_only_mode),
    ];
    let switches = switches.map(|(key, value)| format!("{key}={value}"));
    let members = voters.lines(|id| ensemble.server_line(id));
    ensemble.configure(host, switches.into_iter().chain(members));
}

/// Permits the first start of a server that would not vote without data.
pub(super) fn initialize(host: usize) {
    home(host).write("data/initialize", "");
}

/// Removes the files that the server and its commands have put next to `zoo.cfg`.
pub(super) fn remove_dynamic_files(host: usize) {
    for entry in fs::read_dir(home(host).dir()).unwrap().map(Result::unwrap) {
        if entry.file_name().to_string_lossy().starts_with("zoo.cfg.") {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

pub(super) fn back_up(ensemble: &Ensemble, host: usize, number: usize) -> Option<Backup> {
    let directory = Path::new(ROOT).join(format!("backup-{number}"));
    let output = ensemble.run_command(host, &["backup", directory.to_str()?])?;
    let zxid = number_after(&output, "zxid=0x", 16);
    let file = format!("{}/snapshot.{zxid:x}", directory.display());
    Some(Backup { file, zxid })
}

pub(super) fn restore(
    ensemble: &Ensemble,
    host: usize,
    backup: &Backup,
    epoch: Option<i64>,
) -> Option<Announcement> {
    let epoch = epoch.map(|epoch| format!("--epoch={epoch}"));
    let mut arguments = vec!["restore"];
    arguments.extend(epoch.as_deref());
    arguments.push(&backup.file);
    let output = ensemble.run_command(host, &arguments)?;
    Some(Announcement {
        host,
        kept: backup.zxid,
        epoch: number_after(&output, "--epoch ", 10),
    })
}

pub(super) fn recover(
    ensemble: &Ensemble,
    host: usize,
    survivors: &[usize],
) -> Option<Announcement> {
    let ids: Vec<String> = survivors.iter().map(ToString::to_string).collect();
    let output = ensemble.run_command(host, &["recover", "--survivors", &ids.join(",")])?;
    Some(Announcement {
        host,
        kept: number_after(&output, "ends at zxid 0x", 16),
        epoch: number_after(&output, "now in epoch ", 10),
    })
}

fn number_after(output: &str, label: &str, radix: u32) -> i64 {
    let number = output.split_once(label).and_then(|(_, rest)| {
        let digits = rest.split(|c: char| !c.is_digit(radix)).next()?;
        i64::from_str_radix(digits, radix).ok()
    });
    number.unwrap_or_else(|| panic!("no number after {label:?} in {output:?}"))
}
