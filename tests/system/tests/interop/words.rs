//! Four-letter words: our replies compared with those of Apache ZooKeeper.

use std::collections::BTreeSet;

use quorate_system_tests::setup::populate;
use quorate_testkit::apache::Apache;
use quorate_testkit::ours::Quorate;
use quorate_testkit::process::{ServerProcess, Settings, word};
use quorate_testkit::raw::RawClient;

/// Masks the server-specific parts of a response.
fn mask(answer: &str, clients: &[RawClient; 2]) -> String {
    let mut text = answer.to_owned();
    for (client, name) in clients.iter().zip(["first", "second"]) {
        text = text.replace(&format!("{:#x}", client.session().id), name);
        text = text.replace(&client.local_addr().to_string(), name);
    }
    let unlike = [
        "127.0.0.1:",
        "est=",
        "lresp=",
        "llat=",
        "minlat=",
        "avglat=",
        "maxlat=",
        "recved=",
        "sent=",
        "queued=",
        "Size=",
        "_size: ",
        "clientPort=",
        "Sets (",
        "Latency min/avg/max: ",
        "Received: ",
        "Sent: ",
    ];
    for before in unlike {
        text = mask_number(&text, before);
    }
    // The expiry buckets depend on when the sessions started.
    let lines = text.lines().filter(|line| !line.contains(" expire at "));
    let lines = lines.map(|line| {
        let end = ["Zookeeper version: ", "zookeeper.version="]
            .iter()
            .find_map(|begin| Some(line.find(begin)? + begin.len()));
        let end = end.or_else(|| line.starts_with("data").then(|| line.find('=')).flatten());
        line[..end.unwrap_or(line.len())].to_owned()
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Removes the digits, dots and slashes after each occurrence of `before`.
fn mask_number(text: &str, before: &str) -> String {
    let mut masked = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(before) {
        let (head, tail) = rest.split_at(at + before.len());
        masked.push_str(head);
        rest = tail.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '/');
    }
    masked + rest
}

#[test]
fn four_letter_word_responses_match_apache() {
    let apache = ServerProcess::start(Apache::from_env(), Settings::default());
    let ours = ServerProcess::start(Quorate::from_env(), Settings::default());
    let (theirs, mine) = (populate(&apache), populate(&ours));
    let both = |name: &str| {
        let answer = |server: &ServerProcess| word(server.address(), name).unwrap();
        (mask(&answer(&apache), &theirs), mask(&answer(&ours), &mine))
    };
    for name in [
        "ruok", "isro", "srvr", "conf", "dirs", "wchs", "gtmk", "crst", "srst", "srvr", "nope",
    ] {
        let (theirs, mine) = both(name);
        assert_eq!(mine, theirs, "{name}");
    }
    // These responses list hash table entries in arbitrary order.
    for name in ["stat", "cons", "wchc", "wchp", "dump"] {
        let (theirs, mine) = both(name);
        let sorted = |text: &str| text.lines().map(str::to_owned).collect::<BTreeSet<_>>();
        assert_eq!(sorted(&mine), sorted(&theirs), "{name}");
    }
    // Apache ZooKeeper reports more keys. Apart from these, each of ours exists there under the
    // same name.
    let ours_alone = [
        "zk_corrupt_log_files",
        "zk_digest",
        "zk_digest_zxid",
        "zk_disk_free_bytes",
        "zk_diverged_copies",
        "zk_foreign_servers",
        "zk_learner_snapshot_count",
        "zk_learner_truncation_count",
        "zk_unbound_metrics_ports",
    ];
    let ours_alone = BTreeSet::from(ours_alone.map(str::to_owned));
    // ZooKeeper 3.10 has added these, or renamed the last to the one before.
    let depends_on_version = |key: &str| {
        let changed = ["zk_op_count_", "zk_ttl_node_", "jvm.memory.", "os.memory."];
        changed.iter().any(|begin| key.starts_with(begin))
    };
    for (name, end) in [("mntr", '\t'), ("envi", '=')] {
        let (theirs, mine) = both(name);
        let keys = |text: &str| {
            let keys = text.lines().filter_map(|line| line.split_once(end));
            keys.map(|(key, _)| key.to_owned()).collect::<BTreeSet<_>>()
        };
        let (theirs, mut mine) = (keys(&theirs), keys(&mine));
        mine.retain(|key| !depends_on_version(key));
        assert!(
            !mine.is_empty() && mine.is_subset(&(&theirs | &ours_alone)),
            "{name}: {mine:?}"
        );
    }
}

#[test]
fn whitelist_restricts_four_letter_words() {
    let settings = || Settings::default().with("4lw.commands.whitelist", "ruok, wchs");
    let apache = ServerProcess::start(Apache::from_env(), settings());
    let ours = ServerProcess::start(Quorate::from_env(), settings());
    for name in ["ruok", "wchs", "stat", "mntr", "isro", "conf", "stmk"] {
        let answers = [&apache, &ours].map(|server| word(server.address(), name).unwrap());
        assert_eq!(answers[0], answers[1], "{name}");
    }
    assert!(
        word(ours.address(), "srvr")
            .unwrap()
            .contains("Mode: standalone")
    );
}
