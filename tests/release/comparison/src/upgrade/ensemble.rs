//! Three servers, each of which can change its build between two starts.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use quorate_testkit::cluster::{Cluster, Seat};
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::Home;

use super::{Builds, Side};
use crate::inspection;

pub(super) struct Ensemble<'a> {
    cluster: Cluster,
    builds: &'a Builds,
    /// Has a link for each server to the directory of its build.
    links: Home,
    logs: &'a Path,
}

impl<'a> Ensemble<'a> {
    /// Starts all servers in the base build.
    pub(super) fn start(builds: &'a Builds, logs: &'a Path) -> Self {
        let links = Home::temporary();
        let seat = |id| {
            symlink(&builds[Side::Base as usize].0, link(&links, id)).unwrap();
            Seat::voter(Quorate::in_directory(&link(&links, id)))
        };
        Ensemble {
            cluster: Cluster::start((1..=3).map(seat).collect(), Cluster::settings()),
            builds,
            links,
            logs,
        }
    }

    pub(super) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    pub(super) fn connect_string(&self) -> String {
        let addresses = self.cluster.addresses();
        Vec::from_iter(addresses.iter().map(ToString::to_string)).join(",")
    }

    /// Returns the order of a rolling restart. Over an upgrade and a rollback, each build thus leads
    /// followers of the other one.
    pub(super) fn followers_then_leader(&self) -> Vec<usize> {
        let mut ids = self.cluster.followers();
        ids.push(self.cluster.leader());
        ids
    }

    pub(super) fn stop(&mut self, id: usize) {
        let status = self.cluster.stop(id);
        assert!(status.success(), "server {id} stopped with {status}");
    }

    /// Starts a stopped server on its files in another build, and waits until all servers serve.
    pub(super) fn start_as(&mut self, id: usize, side: Side) {
        let link = link(&self.links, id);
        fs::remove_file(&link).unwrap();
        symlink(&self.builds[side as usize].0, link).unwrap();
        self.cluster.restart_as_left(id);
        self.cluster.settle();
    }
}

impl Drop for Ensemble<'_> {
    fn drop(&mut self) {
        inspection::save_logs(&self.cluster, self.logs);
    }
}

fn link(links: &Home, id: usize) -> PathBuf {
    links.path(&id.to_string())
}
