//! Four-letter words: the replies of a standalone server.

use quorate_system_tests::setup::populate;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings, word};
use quorate_testkit::raw::RawClient;
use quorate_testkit::wait_until;

#[test]
fn statistics_count_requests() {
    let server = ServerProcess::start(Quorate::from_env(), Settings::default());
    let ask = |name: &str| word(server.address(), name).unwrap();
    let [first, second] = populate(&server);
    let counted = |client: &RawClient, packets: u32| {
        let line = format!(
            " /{}[1](queued=0,recved={packets},sent={packets}",
            client.local_addr()
        );
        wait_until("the counters", || ask("stat").contains(&line));
    };
    // The handshake, two writes and three reads; the handshake and a read.
    counted(&first, 6);
    counted(&second, 2);
    let metrics = ask("mntr");
    for line in [
        "zk_server_state\tstandalone\n",
        "zk_znode_count\t7\n",
        "zk_ephemerals_count\t1\n",
        "zk_watch_count\t4\n",
        "zk_global_sessions\t2\n",
        "zk_outstanding_requests\t0\n",
    ] {
        assert!(metrics.contains(line), "{line:?} is not in\n{metrics}");
    }
    // The server may not have noticed yet that the connection of the previous word is closed.
    wait_until("only the clients and this word are connected", || {
        ask("mntr").contains("zk_num_alive_connections\t3\n")
    });
    assert_eq!(ask("crst"), "Connection stats reset.\n");
    counted(&first, 0);
    assert_eq!(ask("srst"), "Server stats reset.\n");
    assert!(ask("srvr").contains("Latency min/avg/max: 0/0.0/0\nReceived: 1\nSent: 1\n"));
}

#[test]
fn whitelist_has_only_srvr_if_unset_or_empty() {
    const KEY: &str = "4lw.commands.whitelist";
    for settings in [
        Settings::default().without(KEY),
        Settings::default().with(KEY, ""),
    ] {
        let server = ServerProcess::start(Quorate::from_env(), settings);
        let ask = |name: &str| word(server.address(), name).unwrap();
        assert!(ask("srvr").contains("Mode: standalone"));
        assert_eq!(
            ask("ruok"),
            "ruok is not executed because it is not in the whitelist.\n"
        );
    }
}
