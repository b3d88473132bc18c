//! Preserves membership changes that `reconfig` made on a remote host. The server stores them in a
//! dynamic configuration file and refers to it from its copy of `zoo.cfg`. Copying `zoo.cfg` again
//! must not remove that reference.

use std::io;

use crate::cli::quote::quote;
use crate::zab::Membership;
use quorate_proto::Zxid;

use super::remote::RemoteDir;

/// The current membership of a remote server.
#[derive(Debug)]
pub(super) struct Reconfigured {
    /// The dynamic configuration file on the server's host.
    file: String,
    pub(super) members: Membership,
}

/// Separates two files in the remote command's output, and occurs in neither.
const NEXT_FILE: &str = "= next file =\n";

impl Reconfigured {
    /// Returns the server's membership if it was reconfigured since `zoo_cfg` was copied. Returns
    /// `None` if the members in `zoo_cfg` were edited since then, because the server must then
    /// see the edit.
    pub(super) fn read(remote: &RemoteDir, zoo_cfg: &str) -> io::Result<Option<Reconfigured>> {
        let copy = quote(remote.zoo_cfg());
        // The server saves the original copy as zoo.cfg.bak.
        let said = remote.run(&format!(
            "if test -e {copy}.bak; then sed -n 's/^dynamicConfigFile=//p' {copy} | while read -r file; do \
             echo \"$file\"; cat {copy}.bak; echo '{}'; cat \"$file\"; done; fi",
            NEXT_FILE.trim_end()
        ))?;
        let (file, files) = said.split_once('\n').unwrap_or_default();
        let Some((copied, members)) = files.split_once(NEXT_FILE) else {
            return Ok(None);
        };
        if member_lines(copied).ne(member_lines(zoo_cfg)) {
            return Ok(None);
        }
        let malformed = |what| io::Error::other(format!("{}: {file}: {what}", remote.host));
        let mut members = members.parse::<Membership>().map_err(malformed)?;
        let suffix = file.rsplit('.').next().unwrap_or_default();
        members.version = Zxid(i64::from_str_radix(suffix, 16).unwrap_or_default());
        let file = file.to_owned();
        Ok(Some(Reconfigured { file, members }))
    }

    /// Returns `zoo_cfg` with its membership replaced by a reference to the dynamic file.
    pub(super) fn put_into(&self, zoo_cfg: &str) -> String {
        let others = zoo_cfg.lines().filter(|line| !is_about_members(line));
        let text: String = others.flat_map(|line| [line, "\n"]).collect();
        format!("{text}dynamicConfigFile={}\n", self.file)
    }
}

fn member_lines(zoo_cfg: &str) -> impl Iterator<Item = &str> {
    zoo_cfg.lines().filter(|line| is_about_members(line))
}

fn is_about_members(line: &str) -> bool {
    let keys = ["server.", "group.", "weight.", "dynamicConfigFile="];
    keys.iter().any(|key| line.trim_start().starts_with(key))
}
