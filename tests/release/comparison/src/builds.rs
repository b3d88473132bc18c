//! The binaries of one side of the comparison.

use std::fs;
use std::path::PathBuf;

use quorate_testkit::ours::Quorate;

/// The directory in which the script `build` has left a server, and the programs that were compiled
/// against the same source.
pub(crate) struct Build(pub(crate) PathBuf);

impl Build {
    pub(crate) fn server(&self) -> Quorate {
        Quorate::in_directory(&self.0)
    }

    /// Returns whether the programs were compiled with a feature of their manifest.
    pub(crate) fn has_feature(&self, name: &str) -> bool {
        let manifest = fs::read_to_string(self.0.join("Cargo.toml")).unwrap();
        manifest.contains(&format!("\n{name} = []"))
    }

    /// Returns the binary that contains all programs.
    pub(crate) fn programs(&self) -> PathBuf {
        self.0.join("programs")
    }
}
