//! Finds an Apache ZooKeeper server by its command line. A server that has logged nothing since its
//! start or its last snapshot has no data file open.

use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use quorate_proto::java::properties;

use crate::platform::FileId;
use crate::platform::processes::{self, resolve};
use crate::storage::VERSION_DIR;

const MAIN_CLASSES: [&str; 2] = [
    "org.apache.zookeeper.server.quorum.QuorumPeerMain",
    "org.apache.zookeeper.server.ZooKeeperServerMain",
];
const MAX_CONFIG_BYTES: u64 = 1 << 20;

/// Returns the pid of a server whose snapshots or logs are in `version_dir`.
pub(super) fn find_server(version_dir: &Path) -> Option<u32> {
    let wanted = FileId::of(version_dir)?;
    processes::pids().find(|pid| {
        let dirs = data_dirs(*pid).unwrap_or_default();
        let is_wanted = |dir: &PathBuf| FileId::of(&dir.join(VERSION_DIR)) == Some(wanted);
        dirs.iter().any(is_wanted)
    })
}

/// Returns `dataDir` and `dataLogDir` of a process, or `None` if it is not a server.
fn data_dirs(pid: u32) -> Option<Vec<PathBuf>> {
    if !processes::is_java(pid) {
        return None;
    }
    let words = processes::arguments(pid);
    let is_main = |word: &OsString| MAIN_CLASSES.iter().any(|class| word == class);
    match &words[words.iter().position(is_main)?..] {
        [_class, config] => configured_dirs(pid, &resolve(pid, config.as_ref())?),
        [_class, _port, dir, ..] => Some(vec![resolve(pid, dir.as_ref())?]),
        _ => None,
    }
}

fn configured_dirs(pid: u32, config: &Path) -> Option<Vec<PathBuf>> {
    // Opening a FIFO would block.
    let file = File::open(config.is_file().then_some(config)?).ok()?;
    let mut bytes = Vec::new();
    file.take(MAX_CONFIG_BYTES).read_to_end(&mut bytes).ok()?;
    let settings = properties::parse(&properties::decode(bytes)).ok()?;
    let dirs = ["dataDir", "dataLogDir"].into_iter().filter_map(|key| {
        let setting = settings.iter().rfind(|setting| setting.key == key)?;
        resolve(pid, setting.value.trim().as_ref())
    });
    Some(dirs.collect())
}
