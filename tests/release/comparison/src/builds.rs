//! The binaries of one side of the comparison.

use std::path::PathBuf;

use quorate_testkit::ours::Quorate;

/// The directory in which the script `build` has left a server, and the programs that were compiled
/// against the same source.
pub(crate) struct Build(pub(crate) PathBuf);

impl Build {
    pub(crate) fn server(&self) -> Quorate {
        Quorate::in_directory(&self.0)
    }

    /// Returns the binary that contains all programs.
    pub(crate) fn programs(&self) -> PathBuf {
        self.0.join("programs")
    }
}
