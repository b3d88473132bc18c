//! The configurations in which locks and other grants are tested: znode layout, chroot, and
//! read-only mode of partitioned servers.

use quorate_recipes::{Client, Layout};
use quorate_simulation::world::Host;

use super::{Bypass, Round};

/// How the processes of a run use a recipe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    /// The defaults.
    Plain,
    /// With kazoo's layout.
    Kazoo,
    /// Each process uses either Curator's or kazoo's layout. A process that finds the other layout
    /// gets an error, and two never hold at once.
    Mixed,
    /// Some processes use chrooted handles.
    Chroot,
    /// Partitioned servers switch to read-only mode.
    Readers,
}

/// The chroots.
const ROOT: [&str; 2] = ["/app", "/app/one"];

/// A handle, and the prefix of the shared paths as that handle sees it.
pub(super) struct Place {
    pub(super) client: Client,
    base: &'static str,
}

impl Place {
    /// A path as the handle sees it.
    pub(super) fn path(&self, path: &str) -> String {
        format!("{}{path}", self.base)
    }

    /// Converts a path of the handle to the server-side path.
    pub(super) fn full(&self, path: &str) -> String {
        match self.client.chroot() {
            "/" => path.to_owned(),
            chroot => format!("{chroot}{path}"),
        }
    }
}

impl Setup {
    /// Returns the server-side prefix of the shared paths.
    pub(super) fn root(self) -> &'static str {
        match self {
            Setup::Chroot => ROOT[1],
            _ => "",
        }
    }

    /// Chooses a process's handle for this round.
    pub(super) async fn place(self, host: &Host, client: &Client, bypass: Bypass) -> Round<Place> {
        let client = client.clone();
        if self != Setup::Chroot {
            return Ok(Place { client, base: "" });
        }
        for path in ROOT {
            host.prepare(&client, path).await?;
        }
        let (client, base) = match fastrand::u32(..4) {
            0 => (client.with_chroot("/app/one")?, ""),
            1 => (client.with_chroot("/app")?, "/one"),
            2 => (client.with_chroot("/app")?.with_chroot("/one")?, ""),
            _ if bypass == Some("forgets-chroot") => (client, ""),
            _ => (client, "/app/one"),
        };
        Ok(Place { client, base })
    }

    /// Chooses a process's layout for this round.
    pub(super) fn layout(self) -> Layout {
        match self {
            Setup::Kazoo => Layout::Kazoo,
            Setup::Mixed if fastrand::bool() => Layout::Kazoo,
            _ => Layout::Curator,
        }
    }
}
