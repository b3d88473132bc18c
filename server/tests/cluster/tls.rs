//! An ensemble that uses TLS on all ports.

use std::net::ToSocketAddrs;

use quorate_testkit::tls::{Authority, Certificate};
use quorate_testkit::wait_until;

use super::*;

/// Writes the `zoo.cfg` of a server that accepts only TLS, from both peers and clients.
fn secure(site: &Site, dir: &str, own: &Certificate, authority: &Authority, lines: &str) {
    let (own, trusted) = (own.both.display(), authority.file.display());
    let text = format!(
        "secureClientPort={}\nsecureClientPortAddress=127.0.0.1\nadmin.serverPort=0\n\
         ssl.keyStore.location={own}\nsslQuorum=true\n\
         ssl.quorum.keyStore.location={own}\nssl.quorum.trustStore.location={trusted}\n\
         standaloneEnabled=false\ninitLimit=20\nsyncLimit=20\n{lines}",
        free_port(),
    );
    let home = site.below(dir);
    home.write_zoo_cfg([]);
    home.add_settings(&text);
}

#[test]
#[ignore = "slow"]
fn tls_only_ensemble_is_manageable_and_rejects_client_certificates_as_peers() {
    let (site, authority) = (Site::new(), Authority::new());
    let line = |id: i64| {
        let [quorum, election] = [0; 2].map(|_| free_port());
        format!("server.{id}=localhost:{quorum}:{election}")
    };
    let (first, other) = (line(1), line(9));
    let own = authority.issue("localhost");
    let lines = format!("ssl.clientAuth=none\n{first}");
    secure(&site, "zk/server-1", &own, &authority, &lines);
    site.server(1).set_id(1);
    site.cluster("start").ends_with(0).has("server 1 started");
    let said = site.cluster("status");
    assert_eq!(leader_of(said.ends_with(0)), 1);
    site.cluster("restart")
        .ends_with(0)
        .has("server 1 is the leader");
    site.command("status zk/server-1/zoo.cfg")
        .ends_with(0)
        .has("Client SSL: true")
        .has("Mode: leader");

    // A probe must not cause warnings in the peer's log.
    let trusted = authority.file.display();
    let both = format!("ssl.trustStore.location={trusted}\n{first}\n{other}:observer\n");
    site.below("other").set_id(9);
    secure(&site, "other", &own, &authority, &both);
    let localhost = ("localhost", 0).to_socket_addrs().unwrap().next().unwrap();
    site.command("check other/zoo.cfg")
        .has(&format!("localhost ({}) is LEADING", localhost.ip()));

    // A client certificate is not accepted from a peer.
    let log = || site.server(1).read(LOG);
    let tells = |what: &str| wait_until(what, || log().contains(what));
    let client = authority.issue_for_clients("localhost");
    secure(&site, "other", &client, &authority, &both);
    site.command("start --wait=0 other/zoo.cfg");
    tells(
        "refused on the election port: TLS handshake failed: the peer's certificate is for another purpose",
    );
    wait_until("the reason in its own log", || {
        let theirs = fs::read_to_string(site.path("logs/quorate-server.log")).unwrap();
        let reason = "peers will reject this server's certificate";
        theirs.contains(reason)
    });
    site.command("stop other/zoo.cfg").ends_with(0);
    site.command("check other/zoo.cfg")
        .ends_with(1)
        .has("issue a certificate with the extended key usages")
        .has("the peer reports that this server's certificate is for another purpose");

    secure(&site, "other", &own, &authority, &both);
    site.command("start other/zoo.cfg").ends_with(0);
    tells("a learner that is in no server line");
    wait_for_output("Mode: observer", || site.command("status other/zoo.cfg"));
    let said = log();
    let mut warnings = said.lines().filter(|line| line.contains(" WARN "));
    let known = ["is in no server line", "is for another purpose"];
    let is_known = |line: &str| known.iter().any(|known| line.contains(known));
    assert!(warnings.all(is_known), "{said}");

    site.command("check --set sslQuorum=false other/zoo.cfg")
        .has("one side uses TLS, and the other does not; compare sslQuorum");
    tells("TLS handshake failed: the peer does not use TLS");
}

#[test]
#[ignore = "slow"]
fn rolling_restart_enables_quorum_tls_only_in_three_steps() {
    let (site, authority) = (Site::running(3), Authority::new());
    let own = authority.issue("127.0.0.1");
    let originals = [1, 2, 3].map(|id| (id, site.server(id).read("zoo.cfg")));
    let restart = |has_tls: bool, is_unified: bool| {
        let (own, trusted) = (own.both.display(), authority.file.display());
        for (id, original) in &originals {
            let text = format!(
                "{original}sslQuorum={has_tls}\nportUnification={is_unified}\n\
                 ssl.quorum.keyStore.location={own}\nssl.quorum.trustStore.location={trusted}\n"
            );
            site.server(*id).write("zoo.cfg", &text);
        }
        site.cluster("restart")
    };
    let assert_refused = |said: CommandOutput| {
        said.ends_with(1)
            .has("one side uses TLS, and the other does not")
            .has("portUnification=true");
        assert!(ids_of(&said, "restarted").is_empty(), "{}", said.out);
        site.assert_serving(3, 3);
    };
    assert_refused(restart(true, false));
    restart(false, true).ends_with(0);
    // The peers accept TLS now, but still connect without it.
    assert_refused(restart(true, false));
    restart(true, true).ends_with(0);
    restart(true, false).ends_with(0);
    assert_refused(restart(false, false));
}
