//! The guide's deploys of a `Replica`, on real processes whose job keeps writing.

mod site;

use std::fs::File;
use std::io::{self, Write};
use std::iter;
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::time::Duration;

use quorate_recipes::{Client, CreateMode};
use quorate_testkit::network::Family;
use quorate_testkit::{or_skip, scaled, soon, until};

use self::site::{NAMESPACE, PASSWORD, Site, manifest, names};

const THREE: [usize; 3] = [0, 1, 2];
const FIVE: [usize; 5] = [0, 1, 2, 3, 4];

/// Runs a story, which calls its second argument in the middle of each deploy. A thorough run
/// repeats it with a crash of the leader at those points.
fn tell(story: fn(&mut Site, fn(&mut Site))) {
    let faults: [fn(&mut Site); 2] = [|_| {}, Site::crash_leader];
    for fault in faults.into_iter().take(scaled(1, 2)) {
        if let Some(mut site) = Site::new() {
            story(&mut site, fault);
        }
    }
}

#[test]
fn service_grows_from_one_to_five_and_shrinks_again() {
    tell(|site, midway| {
        site.start(&[0], &[0]);
        site.await_readiness();
        for (old, new) in [(&[0][..], &THREE[..]), (&THREE, &FIVE)] {
            site.start(&new[old.len()..], new);
            site.roll(&old[1..], new);
            midway(site);
            site.roll(&[0], new);
            site.await_voters(new);
            site.check_runs(&format!("{} to {}", old.len(), new.len()));
        }
        for (old, new) in [(&FIVE[..], &THREE[..]), (&THREE, &[0])] {
            site.roll(&old[1..], new);
            midway(site);
            site.roll(&[0], new);
            site.await_voters(new);
            site.stop(&old[new.len()..]);
            site.check_runs(&format!("{} to {}", old.len(), new.len()));
        }
    });
}

#[test]
fn service_starts_if_a_firewall_drops_ipv6() {
    let Some(mut site) = Site::new() else {
        return;
    };
    if or_skip("ipv6", site.network.make_dual_stack()).is_none() {
        return;
    }
    site.publish_names();
    site.network.drop_family(Family::Ipv6);
    site.start(&THREE, &THREE);
    site.await_readiness();
}

#[test]
fn unlisted_replicas_serve_through_a_deploy_and_leave_the_voters_alone() {
    tell(|site, midway| {
        let list = [2, 3, 4];
        site.start(&FIVE, &list);
        site.await_voters(&list);
        site.roll(&[4, 3], &list);
        midway(site);
        site.roll(&[2, 1], &list);
        site.await_voters(&list);
        site.stop(&[0, 1, 2]);
        site.check_runs("deploy with unlisted replicas");
    });
}

#[test]
fn deploys_that_are_rolled_back_or_mistaken_keep_the_voters() {
    tell(|site, midway| {
        site.start(&[0], &[0]);
        site.start(&[1, 2], &THREE);
        site.await_readiness();
        midway(site);
        site.await_readiness();
        site.stop(&[1, 2]);
        site.await_voters(&[0]);
        site.check_runs("rollback of 1 to 3");

        site.start(&[1, 2], &THREE);
        site.roll(&[0], &THREE);
        site.await_voters(&THREE);
        site.start(&[3, 4], &FIVE);
        site.roll(&[2], &FIVE);
        midway(site);
        site.await_readiness();
        site.stop(&[3, 4]);
        site.roll(&[2], &THREE);
        site.await_voters(&THREE);
        site.check_runs("rollback of 3 to 5");

        site.roll(&[2, 1], &[0]);
        midway(site);
        site.roll(&[1, 2], &THREE);
        site.await_voters(&THREE);
        site.check_runs("rollback of 3 to 1");

        site.roll(&[1], &[1]);
        midway(site);
        site.await_readiness();
        site.await_log(
            1,
            &format!("has the list {}, but the voters are", names(&[1])),
        );
        site.start(&[3], &[0, 1, 3]);
        site.await_readiness();
        site.await_voters(&THREE);
        site.check_runs("mistaken lists");
    });
}

#[test]
fn lost_host_is_replaced_before_the_others_restart() {
    tell(|site, midway| {
        site.start(&THREE, &THREE);
        site.await_voters(&THREE);
        site.await_readiness();
        site.network.isolate(3);
        site.kill(2);
        let new = [0, 1, 4];
        site.start(&[4], &new);
        midway(site);
        site.await_readiness();
        site.check_runs("loss of a host");
        for host in [1, 0] {
            site.stop(&[host]);
            site.await_job();
            site.start(&[host], &new);
            site.await_readiness();
        }
        site.await_voters(&new);
        site.check_runs("deploy after a replacement");

        site.network.rejoin(3);
        site.start(&[2], &THREE);
        midway(site);
        site.roll(&[1, 0], &THREE);
        site.await_voters(&THREE);
        site.stop(&[4]);
        site.check_runs("rollback of a replacement");
    });
}

#[test]
fn former_replica_returns_after_all_voters_that_it_knows_have_gone() {
    let Some(mut site) = Site::new() else { return };
    site.start(&[0], &[0]);
    site.start(&[1, 2], &THREE);
    site.await_readiness();
    site.stop(&[1]);
    site.roll(&[2, 0], &[2]);
    site.await_voters(&[2]);
    site.stop(&[0]);
    site.start(&[1], &[1, 2]);
    site.roll(&[2], &[1, 2]);
    site.await_voters(&[1, 2]);
    site.check_runs("return of a former replica");
}

#[test]
fn replica_that_has_founded_a_second_ensemble_says_so_instead_of_starting() {
    let Some(mut site) = Site::new() else { return };
    site.start(&[0], &[0]);
    site.start(&[1], &[1]);
    site.await_readiness();
    site.stop(&[1]);
    site.start(&[1], &[0, 1]);
    site.await_log(
        1,
        "not serving yet: app-0.app.default.svc belongs to another ensemble",
    );
}

#[test]
fn sole_voter_with_a_new_disk_leaves_the_data_of_the_others_alone() {
    let Some(mut site) = Site::new() else { return };
    site.start(&[0], &[0]);
    site.start(&[1], &[0, 1]);
    site.await_readiness();
    site.stop(&[0]);
    std::fs::remove_dir_all(site.home.path("data-0")).unwrap();
    site.start(&[0], &[0, 1]);
    site.await_log(0, "was the only voter, and has lost its data");
}

#[test]
fn pods_of_the_manifest_wait_for_their_names_and_stop_while_they_wait() {
    let pods = Vec::from_iter(0..manifest(&["replicas:"]).parse().unwrap());
    let variable = |name| manifest(&[name, "value:"]).replace("$(POD_NAMESPACE)", NAMESPACE);
    assert_eq!(variable("name: HOSTS"), names(&pods));
    assert_eq!(
        variable("name: ADDRESS").replace("$(POD_NAME)", "app-4"),
        names(&[4])
    );
    assert_eq!(
        manifest(&["name: DATA", "value:"]),
        manifest(&["mountPath:"])
    );
    assert_eq!(
        manifest(&["kind: Service", "name:"]),
        manifest(&["serviceName:"])
    );
    assert_eq!(manifest(&["publishNotReadyAddresses:"]), "true");
    assert_eq!(manifest(&["podManagementPolicy:"]), "Parallel");
    let Some(mut site) = Site::new() else { return };
    site.home.write("hosts", "");
    site.start(&pods, &pods);
    site.await_log(0, "does not resolve");
    site.stop(&[0]);
    site.start(&[0], &pods);
    site.publish_names();
    site.await_readiness();
    site.await_voters(&pods);
    for name in ["client", "quorum", "election"] {
        let port = manifest(&[&format!("name: {name},"), "port:"]).trim_end_matches(" }");
        TcpStream::connect(site.address(0, port.parse().unwrap())).unwrap();
    }
}

#[test]
fn replica_names_a_loopback_address_as_the_cause() {
    let Some(mut site) = Site::new() else { return };
    let own = site.address(0, 0).ip().to_string();
    site.home
        .write("hosts", &site.home.read("hosts").replace(&own, "127.0.1.1"));
    site.start(&[0], &THREE);
    site.await_log(0, "resolves to the loopback address 127.0.1.1");
}

/// Writes to a pipe until it has no room for another byte.
fn fill(pipe: &io::PipeWriter) {
    // A duplicate of the descriptor would make the other writers non-blocking too.
    let mut reopened = File::options()
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(format!("/proc/self/fd/{}", pipe.as_raw_fd()))
        .unwrap();
    let error = iter::repeat_with(|| reopened.write(b".")).find_map(Result::err);
    assert_eq!(error.unwrap().kind(), io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn member_expires_a_session_while_its_log_is_blocked() {
    let Some(mut site) = Site::new() else { return };
    let (_unread, log) = io::pipe().unwrap();
    site.start_with_log(0, &[0], log.try_clone().unwrap().into());
    site.await_readiness();
    fill(&log);
    let address = site.address(0, 2181).to_string();
    let builder = Client::builder().sasl_digest_md5("app", PASSWORD);
    let watcher = builder.clone().connect(&address).await.unwrap();
    let holder = builder.session_timeout(Duration::from_secs(4));
    let holder = holder.connect(&address).await.unwrap();
    holder
        .create("/held", "", CreateMode::Ephemeral)
        .await
        .unwrap();
    holder.detach().await.unwrap();
    until("the expiry", async || {
        soon("a read", watcher.exists("/held"))
            .await
            .unwrap()
            .is_none()
    })
    .await;
}
