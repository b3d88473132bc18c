//! The configuration file of a simulated host, which the operator writes and the server may rewrite.

use fastrand::Rng;
use quorate_proto::Zxid;
use quorate_proto::java::{numbers, properties};
use quorate_server::config::Members;
use quorate_server::storage::mem_disk::MemDisk;
use quorate_server::zab::Membership;

/// The directory of the configuration file.
pub(super) const DIR: &str = "/conf";
/// The configuration file.
pub(super) const PATH: &str = "/conf/zoo.cfg";
const POINTER: &str = "dynamicConfigFile=";

/// How a server gets its settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZooCfg {
    /// The server can rewrite the file.
    Writable,
    /// Only root can write to the file and its directory.
    ReadOnly,
    /// The server gets the content of the file from its environment, and does not know the file.
    Absent,
}

impl ZooCfg {
    pub(super) fn draw(rng: &mut Rng) -> ZooCfg {
        match rng.u8(..6) {
            0..3 => ZooCfg::Writable,
            3..5 => ZooCfg::ReadOnly,
            _ => ZooCfg::Absent,
        }
    }
}

/// Replaces the file. Members with a version go to a dynamic configuration file.
pub(super) fn write(disk: &MemDisk, config: &Membership) {
    let mut members = config.members.to_string();
    if config.version != Zxid(0) {
        let dynamic = format!("{PATH}.dynamic.{:x}", config.version);
        disk.put(&dynamic, members.as_bytes());
        members = format!("{POINTER}{dynamic}");
    }
    disk.put(PATH, format!("dataDir=/data\n{members}\n").as_bytes());
}

/// Returns the members that the file lists or points to. The server's own parser reads only real
/// files.
pub(super) fn read(disk: &MemDisk) -> Membership {
    let read = |path| properties::decode(disk.get(path).expect("the configuration file exists"));
    let text = read(PATH);
    let lines = properties::without(&text, |key| !Members::owns(key)).unwrap();
    let Some(dynamic) = text.lines().find_map(|line| line.strip_prefix(POINTER)) else {
        return lines.parse().unwrap();
    };
    assert!(lines.trim().is_empty(), "invalid zoo.cfg: {text}");
    Membership {
        version: version_of(dynamic).expect("the name ends with a version"),
        ..read(dynamic).parse().unwrap()
    }
}

/// Returns the version in the name of a committed dynamic configuration file.
pub(super) fn version_of(name: &str) -> Option<Zxid> {
    let (_, suffix) = name.rsplit_once(".dynamic.")?;
    numbers::hexadecimal(suffix.trim_end_matches(".quorums")).ok()
}
