//! Every configuration that `reconfig` accepts survives the dynamic file and a restart.

use std::fs;

use proptest::prelude::*;
use proptest::sample::select;
use quorate_proto::{ErrorCode, ReconfigRequest, Zxid};
use tempfile::TempDir;

use super::{Config, DynamicFiles, Source};
use crate::membership::{Link, Members, Membership, Roster, ServerId};

const SWITCHES: [&str; 4] = [
    "standaloneEnabled",
    "multiAddress.enabled",
    "extendedTypesEnabled",
    "quorumListenOnAllIPs",
];
const IDS: &[i64] = &[1, 2, 3, 4, 0, -1, 254, 255, 256];
const INITIAL: &str = "server.1=127.0.1.1:1:2\nserver.2=127.0.1.2:1:2\nserver.3=127.0.1.3:1:2";

/// The directory of server 1 of the initial ensemble.
struct Site(TempDir);

impl Site {
    fn new(switches: [bool; 4]) -> Site {
        let dir = tempfile::tempdir().unwrap();
        let mut text = format!(
            "dataDir={}\ninitLimit=10\nsyncLimit=5\nreconfigEnabled=true\nclientPort=2181\n{INITIAL}\n",
            dir.path().display()
        );
        for (key, value) in SWITCHES.iter().zip(switches) {
            text += &format!("{key}={value}\n");
        }
        fs::write(dir.path().join("zoo.cfg"), text).unwrap();
        fs::write(dir.path().join("myid"), "1").unwrap();
        Site(dir)
    }

    fn load(&self) -> Config {
        let loaded = Source::file(self.0.path().join("zoo.cfg")).load();
        loaded.unwrap().config
    }

    /// Validates a request as the leader does while all servers are connected.
    fn reconfig(&self, request: &ReconfigRequest<'_>) -> Result<Members, ErrorCode> {
        let rules = self.load().membership_rules();
        let roster = Roster::new(ServerId(1), INITIAL.parse().unwrap(), rules);
        for id in IDS {
            roster.join(Link(id.cast_unsigned()), ServerId(*id), false);
        }
        roster.change(request, None)
    }

    /// Commits `members` on server `id`, and loads the configuration that a restart finds.
    fn restart_as(&self, id: ServerId, members: &Members) -> Config {
        let mut config = self.load();
        config.ensemble.as_mut().unwrap().my_id = id;
        fs::write(self.0.path().join("myid"), id.to_string()).unwrap();
        let (version, members) = (Zxid::new(1, 5), members.clone());
        let committed = Membership { version, members };
        DynamicFiles::new(&config).activate(&committed).unwrap();
        let config = self.load();
        assert_eq!(config.ensemble.as_ref().map(Into::into), Some(committed));
        config
    }
}

fn joining(lines: &str) -> ReconfigRequest<'_> {
    ReconfigRequest {
        joining: Some(lines),
        leaving: None,
        new_members: None,
        config_id: -1,
    }
}

/// Client hosts are literal addresses, so that the loader makes no DNS queries.
fn server_line() -> impl Strategy<Value = String> {
    let address = r"([a-z]{3}|[a-z]{3}|[a-cé#=! \\]{0,2}|\[::1\]|0\.0\.0\.0):1[0-9]:[12][0-9]";
    let client = r"(|127\.0\.0\.1:|\[::\]:|:)[1-9][0-9]";
    let line = format!(r"{address}(\|{address})?(|:participant|:observer);{client}(;{client})?");
    let line = proptest::string::string_regex(&line).unwrap();
    (select(IDS), line).prop_map(|(id, line)| format!("server.{id}={line}"))
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn accepted_reconfig_is_accepted_by_a_restart_of_every_member(
        switches: [bool; 4],
        lines in prop::collection::vec(server_line(), 0..3),
        leaving in "([1-3](,[1-3])?)?",
        whole in prop::option::of("|,group.1=1:2:3|,group.1=1,group.2=2:3,weight.2=[0-2]"),
    ) {
        let lines = lines.join(",");
        let whole = whole.map(|groups| format!("{INITIAL},{lines}{groups}"));
        let request = ReconfigRequest {
            leaving: Some(&leaving),
            new_members: whole.as_deref(),
            ..joining(&lines)
        };
        if let Ok(members) = Site::new(switches).reconfig(&request) {
            for id in members.servers.keys() {
                Site::new(switches).restart_as(*id, &members);
            }
        }
    }
}

#[test]
fn reconfig_rejects_a_line_that_its_member_cannot_start_with() {
    let site = Site::new([true, false, true, false]);
    assert!(site.reconfig(&joining("server.4=d:1:2;3")).is_ok());
    for line in [
        "server.4=d:1:2|e:1:2;3",
        "server.255=d:1:2;3",
        "server.4=:1:2;3",
        "server.4=d:1:2;1",
        "server.4=d:1:2;d:2",
        "server.4=d:1:2;3;3",
        "server.4=127.0.1.3:2:4;3",
    ] {
        let whole = format!("{INITIAL},{line}");
        let replacing = ReconfigRequest {
            new_members: Some(&whole),
            ..joining("")
        };
        for request in [joining(line), replacing] {
            let outcome = site.reconfig(&request);
            assert_eq!(outcome, Err(ErrorCode::BAD_ARGUMENTS), "{request:?}");
        }
    }
}

#[test]
fn reconfig_accepts_several_addresses_if_they_are_enabled() {
    let site = Site::new([true, true, false, false]);
    let members = site.reconfig(&joining("server.2=d:1:2|e:1:2;3")).unwrap();
    site.restart_as(ServerId(2), &members);
}

#[test]
fn member_restarts_without_a_client_port_if_its_committed_host_does_not_resolve() {
    let site = Site::new([true, false, false, false]);
    // The resolver rejects an empty label without a query.
    let members = site.reconfig(&joining("server.2=d:1:2;no..host:3"));
    let config = site.restart_as(ServerId(2), &members.unwrap());
    assert_eq!(config.client_port, None);
}
