//! Tests of loading complete configurations.

mod security;

use std::{collections::BTreeSet, fs, net::SocketAddr, path::PathBuf, time::Duration};

use proptest::prelude::*;
use quorate_proto::{SessionId, Zxid};
use quorate_testkit::manual;
use tempfile::TempDir;

use super::*;
use crate::tree::{Loader, Owner, SnapshotVisitor, initial_stat};

/// A directory with a `zoo.cfg`; `DIR` in the text stands for the directory.
struct Fixture {
    dir: TempDir,
}

impl Fixture {
    fn new(text: &str) -> Fixture {
        let dir = TempDir::new().unwrap();
        Fixture { dir }.with("zoo.cfg", text)
    }

    fn with(self, name: &str, text: &str) -> Fixture {
        let text = text.replace("DIR", self.dir.path().to_str().unwrap());
        fs::write(self.path(name), text).unwrap();
        self
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn source(&self) -> Source {
        Source::file(self.path("zoo.cfg"))
    }

    fn load(&self) -> LoadedConfig {
        let loaded = self.source().load();
        loaded.unwrap_or_else(|error| panic!("{error}"))
    }

    fn config(&self) -> Config {
        self.load().config
    }

    #[track_caller]
    fn error(&self) -> ConfigError {
        let loaded = self.source().load();
        loaded.expect_err("this configuration must be rejected")
    }

    fn notices(&self) -> Vec<String> {
        let root = format!("{}/", self.dir.path().display());
        let shorten = |notice: &Notice| notice.to_string().replace(&root, "");
        self.load().notices.iter().map(shorten).collect()
    }

    #[track_caller]
    fn fails(&self, line: &str, phrase: &str, exit_code: u8) {
        let error = self.error();
        assert_contains(&error, line);
        assert_contains(&error, phrase);
        assert_eq!(error.exit_code(), exit_code, "{error}");
    }
}

#[track_caller]
fn assert_contains(reported: &impl ToString, phrase: &str) {
    let text = reported.to_string();
    assert!(text.contains(phrase), "{phrase:?} is not in {text:?}");
}

fn address(text: &str) -> Option<SocketAddr> {
    Some(text.parse().unwrap())
}

const THREE: &str =
    "server.1=a:2888:3888\nserver.2=b:2888:3888\nserver.3=c:2888:3888\ninitLimit=10\nsyncLimit=5\n";

#[test]
fn apache_sample_configuration_loads() {
    let text = "# The number of milliseconds of each tick\ntickTime=2000\ninitLimit=10\nsyncLimit=5\n\
                dataDir=DIR\nclientPort=2181\n#maxClientCnxns=60\n";
    let fixture = Fixture::new(text);
    let loaded = fixture.load();
    assert_eq!(loaded.notices, []);
    let config = loaded.config;
    assert_eq!(config.data_dir, fixture.dir.path());
    assert_eq!(config.log_dir(), config.snapshot_dir());
    assert_eq!(config.client_address(), address("[::]:2181"));
    assert_eq!(config.tick_time, Duration::from_secs(2));
    let timeouts = Duration::from_secs(4)..=Duration::from_secs(40);
    assert_eq!(config.session_timeouts(), timeouts);
    assert_eq!(config.max_client_cnxns, Some(60));
    assert!(config.ensemble.is_none());
    assert_eq!(config.server_id(), ServerId(0));
}

/// `JVMFLAGS` applies to both Apache's server and its CLI, and often names a JAAS file for the CLI.
#[test]
fn jaas_file_may_contain_only_a_client_section() {
    let text = "dataDir=DIR\nclientPort=2181\njava.security.auth.login.config=DIR/jaas\n";
    let client = "Client { DigestLoginModule required username=a password=b; };";
    for jaas in [client, ""] {
        let fixture = Fixture::new(text).with("jaas", jaas);
        let notices = fixture.notices();
        assert_contains(&notices[0], "no section Server");
        assert!(fixture.config().sasl_users.is_empty());
        for demand in ["sasl.serverconfig=Zk", "sessionRequireClientSASLAuth=true"] {
            let fixture = Fixture::new(&format!("{text}{demand}")).with("jaas", jaas);
            assert!(fixture.source().load().is_err(), "{demand}");
        }
    }
}

#[test]
fn wildcard_peer_address_causes_a_warning() {
    let members = THREE.replace("server.2=b", "server.2=0.0.0.0");
    let reconfig = "reconfigEnabled=true";
    for (my_id, more, expected) in [
        ("1", "", Some("would connect to its own machine")),
        ("2", "", None),
        ("2", reconfig, Some("reconfiguration is impossible")),
    ] {
        let text = format!("dataDir=DIR\nclientPort=2181\n{members}{more}\n");
        let notices = Fixture::new(&text).with("myid", my_id).notices();
        let reported = |phrase: &str| {
            let mut notices = notices.iter();
            notices.any(|notice| notice.contains("server.2: ") && notice.contains(phrase))
        };
        match expected {
            Some(phrase) => assert!(reported(phrase), "{notices:?}"),
            None => assert!(!reported("wildcard"), "{notices:?}"),
        }
    }
}

#[test]
fn defaults_round_trip() {
    let defaults = Config::new("/data");
    for setting in Setting::all() {
        let text = setting.text_in(&defaults);
        if text.is_empty() {
            continue;
        }
        let mut config = Config::new("/data");
        (setting.set)(&mut config, &text).unwrap_or_else(|what| panic!("{}: {what}", setting.key));
        assert_eq!(setting.text_in(&config), text, "{}", setting.key);
    }
}

#[test]
fn settings_have_unique_keys_and_descriptions() {
    for setting in Setting::all() {
        assert!(setting.meaning().ends_with('.'), "{}", setting.key);
        let is_twin = |other: &&Setting| other.key == setting.key;
        let twins = Setting::all().iter().filter(is_twin).count();
        assert_eq!(twins, 1, "{}", setting.key);
    }
}

#[test]
fn units_may_be_written_out() {
    let text = "dataDir=DIR\ntickTime=2s\npreAllocSize=16MiB\nautopurge.purgeInterval=24\n\
                jute.maxbuffer=4m\nmaxSessionTimeout=2m\nsnapSizeLimitInKb=0\nnio.sessionlessCnxnTimeout=5";
    let config = Fixture::new(text).config();
    assert_eq!(config.tick_time, Duration::from_secs(2));
    assert_eq!(config.pre_alloc_size, 16 << 20);
    let day = Duration::from_secs(24 * 3600);
    assert_eq!(config.autopurge_purge_interval, Some(day));
    assert_eq!(config.jute_max_buffer, 4 << 20);
    assert_eq!(config.max_session_timeout, Some(Duration::from_secs(120)));
    assert_eq!(config.snap_size_limit, None);
    assert_eq!(config.sessionless_cnxn_timeout, Duration::from_millis(5));
}

#[test]
fn numbers_are_parsed_as_in_java() {
    let text = "dataDir=DIR\njute.maxbuffer=0x400000\nsnapCount=#3E8\nmaxCnxns=010\ncommitLogCount=0777\n\
                txnLogSizeLimitInKb=-0x1\nadmin.serverPort=0\nglobalOutstandingLimit=089\nsyncLimit=010\n";
    let loaded = Fixture::new(text).load();
    assert!(loaded.notices.is_empty(), "{:?}", loaded.notices);
    let config = loaded.config;
    assert_eq!(config.jute_max_buffer, 4 << 20);
    assert_eq!(config.snap_count, 1000);
    assert_eq!(config.max_cnxns, Some(8));
    assert_eq!(config.txn_log_size_limit, None);
    assert_eq!(config.admin_port, Some(0));
    // An invalid octal number, and keys that are always decimal.
    assert_eq!(config.global_outstanding_limit, 89);
    assert_eq!((config.sync_limit, config.commit_log_count), (10, 777));
    let no_number = Fixture::new("dataDir=DIR\njute.maxbuffer=0x4G");
    no_number.fails("zoo.cfg:2: jute.maxbuffer", "unknown size unit", 2);
}

#[test]
fn zero_and_minus_one_turn_limits_off() {
    let text = "dataDir=DIR\nmaxClientCnxns=0\nminSessionTimeout=-1\nclientPortListenBacklog=-1\n\
                txnLogSizeLimitInKb=-1\nautopurge.purgeInterval=0";
    let config = Fixture::new(text).config();
    assert_eq!(config.max_client_cnxns, None);
    assert_eq!(config.min_session_timeout, None);
    assert_eq!(config.client_port_listen_backlog, None);
    assert_eq!(config.txn_log_size_limit, None);
    assert_eq!(config.autopurge_purge_interval, None);
}

#[test]
fn pass_through_keys_need_no_prefix_and_may_have_one() {
    let text = "dataDir=DIR\nzookeeper.snapCount=7\nforceSync=no\nznode.container.maxPerMinute=5\n\
                4lw.commands.whitelist=ruok, mntr\nskipACL=yes\nenforceQuota=TRUE";
    let config = Fixture::new(text).config();
    assert_eq!(config.snap_count, 7);
    assert!(!config.force_sync);
    assert_eq!(config.container_max_per_minute, 5);
    assert!(config.four_letter_words.allows("mntr"));
    assert!(config.four_letter_words.allows("srvr"));
    assert!(!config.four_letter_words.allows("stat"));
    assert!(config.skip_acl && config.enforce_quota);
}

#[test]
fn flags_override_the_file_and_the_file_overrides_jvm_options() {
    let fixture = Fixture::new("dataDir=DIR\nsnapCount=10\nclientPort=1\n");
    let for_all = "-Dzookeeper.snapCount=5 -Dzookeeper.maxCnxns=9 -Xmx1g";
    let for_servers = "-Djute.maxbuffer=2000 -Dzookeeper.tickTime=7";
    let loaded = fixture
        .source()
        .environment("JVMFLAGS", for_all)
        .environment("SERVER_JVMFLAGS", for_servers)
        .flag("--client-port", "clientPort", "2182")
        .load()
        .unwrap();
    assert_eq!(loaded.config.snap_count, 10);
    assert_eq!(loaded.config.max_cnxns, Some(9));
    assert_eq!(loaded.config.jute_max_buffer, 2000);
    assert_eq!(loaded.config.client_port, Some(2182));
    assert_eq!(loaded.config.tick_time, Duration::from_secs(3));
    let notices: Vec<_> = loaded.notices.iter().map(ToString::to_string).collect();
    assert_eq!(
        notices,
        [
            "environment variable JVMFLAGS: JVM options have no effect: -Xmx1g",
            "environment variable SERVER_JVMFLAGS: zookeeper.tickTime: has no effect as a JVM \
             property; write tickTime=7 in zoo.cfg",
        ]
    );
}

#[test]
fn ignored_keys_are_reported_with_their_line() {
    let text = "dataDir=DIR\nclientport=2181\nnio.numWorkerThreads=4\nfoo.bar=1\n\
                throttledOpWaitTime=5\nadmin.httpVersion=11\ntickTime=1000\ntickTime=2000\n";
    let notices = Fixture::new(text).notices();
    let expected = [
        "zoo.cfg:2: clientport: unknown, and has no effect; did you mean clientPort?",
        "zoo.cfg:3: nio.numWorkerThreads: known, but has no effect: ",
        "zoo.cfg:4: foo.bar: unknown, and has no effect",
        "zoo.cfg:5: throttledOpWaitTime: known, but has no effect: ",
        "zoo.cfg:6: admin.httpVersion: known, but has no effect: ",
        "zoo.cfg:7: tickTime: has no effect: overridden by line 8",
    ];
    assert_eq!(notices.len(), expected.len(), "{notices:#?}");
    for (notice, beginning) in notices.iter().zip(expected) {
        assert!(notice.starts_with(beginning), "{notice}");
    }
}

#[test]
fn surprising_values_cause_warnings() {
    let text = "dataDir=data\nenforceQuota=yes\nforceSync=false\nautopurge.snapRetainCount=1\n";
    let fixture = Fixture::new(text);
    let notices = fixture.notices();
    assert_eq!(
        notices,
        [
            "zoo.cfg:1: dataDir: data is relative, so it depends on the server's working directory",
            "zoo.cfg:2: enforceQuota: \"yes\" is treated as false; write true/false",
            "zoo.cfg:3: forceSync: \"false\" is treated as yes; write yes/no",
            "zoo.cfg:4: autopurge.snapRetainCount: 1 is too low; using 3",
        ]
    );
    assert_eq!(fixture.config().autopurge_snap_retain_count, 3);
}

#[test]
fn security_settings_reject_ambiguous_booleans() {
    let protections = "
        sessionRequireClientSASLAuth enforce.auth.enabled audit.enable admin.forceHttps admin.needClientAuth
        ssl.hostnameVerification ssl.clientHostnameVerification ssl.quorum.hostnameVerification
        ssl.quorum.clientHostnameVerification sslQuorum quorum.auth.serverRequireSasl
        metricsProvider.ssl.need.client.auth";
    for key in protections.split_whitespace() {
        let fixture = Fixture::new(&format!("dataDir=DIR\n{key}=yes\n"));
        assert_contains(&fixture.error(), &format!("zoo.cfg:2: {key}: "));
        Fixture::new(&format!("dataDir=DIR\n{key}=False\n")).load();
    }
}

#[test]
fn all_problems_are_reported_together() {
    let error = Fixture::new("tickTime=x\nclientPort=70000\nstandaloneEnabled=maybe\n").error();
    let keys: Vec<_> = error.problems().iter().map(|one| &*one.key).collect();
    let expected = ["tickTime", "clientPort", "standaloneEnabled", "dataDir"];
    assert_eq!(keys, expected);
}

#[test]
fn follow_up_problems_are_suppressed() {
    // Space-separated input lines | the keys of all problems.
    let cases = "
        clientPort=70000 clientPortAddress=127.0.0.1 | clientPort
        server.1=a:2888 server.2=b:2888:3888 server.3=c:2888:3888 initLimit=5 syncLimit=2 | server.1
        sasl.users.path=/none sessionRequireClientSASLAuth=true | sasl.users.path";
    for case in cases.trim().lines() {
        let (lines, keys) = case.trim().split_once(" | ").unwrap();
        let text = format!("dataDir=DIR\n{}\n", lines.replace(' ', "\n"));
        let read = Fixture::new(&text).with("myid", "1").source().read();
        let found: Vec<&str> = read.problems.iter().map(|problem| &*problem.key).collect();
        assert_eq!(found, [keys], "{:#?}", read.problems);
        assert_eq!(read.notices, []);
    }
}

#[test]
fn metrics_https_port_disables_the_default_http_port() {
    let text = "dataDir=DIR\nmetricsProvider.className=org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider\n";
    let fixture = |lines: &str| Fixture::new(&format!("{text}{lines}"));
    let ports = |lines: &str| {
        let config = fixture(lines).config();
        let addresses = [
            config.prometheus_address(),
            config.secure_prometheus_address(),
        ];
        addresses.map(|address| address.map(|address| address.port()))
    };
    let port = "metricsProvider.httpsPort=4443\n";
    let key = "metricsProvider.ssl.keyStore.location=a.pem\n";
    let secure = format!("{port}{key}metricsProvider.ssl.trustStore.location=b.pem\n");
    assert_eq!(ports(""), [Some(7000), None]);
    assert_eq!(ports(&secure), [None, Some(4443)]);
    let both = format!("{secure}metricsProvider.httpPort=7000");
    assert_eq!(ports(&both), [Some(7000), Some(4443)]);
    for (lines, missing) in [(port, "keyStore"), (&format!("{port}{key}"), "trustStore")] {
        let missing = format!("metricsProvider.ssl.{missing}.location");
        assert_eq!(fixture(lines).error().problems()[0].key, missing);
    }
    assert_contains(&fixture(key).notices()[0], "metrics are served without TLS");
}

#[test]
fn misspelled_keys_are_distinguished_from_ignored_keys() {
    let text = "dataDir=DIR\nadmin.serverport=8\nadmin.console.enable=true\naudit.enabled=true\n\
                metricsProvider.port=7000\n";
    assert_eq!(
        Fixture::new(text).notices(),
        [
            "zoo.cfg:2: admin.serverport: unknown, and has no effect; did you mean admin.serverPort?",
            "zoo.cfg:3: admin.console.enable: unknown, and has no effect; did you mean admin.console.enabled?",
            "zoo.cfg:4: audit.enabled: unknown, and has no effect; did you mean audit.enable?",
            "zoo.cfg:5: metricsProvider.port: unknown, and has no effect",
        ]
    );
    let mut ignored = manual::compatibility("Settings");
    ignored.retain(|_, fate| fate.starts_with("no effect: "));
    assert!(!ignored.is_empty());
    for key in ignored.keys() {
        let notices = Fixture::new(&format!("dataDir=DIR\n{key}=1\n")).notices();
        assert_contains(&notices[0], ": known, ");
    }
}

#[test]
fn probably_unintended_values_cause_warnings() {
    let text = "dataDir=DIR\ntickTime=2\nDigestAuthenticationProvider.superDigest=super:secret\n";
    let notices = Fixture::new(text).notices();
    let is_in_ms = notices[0].starts_with("zoo.cfg:2: tickTime: 2 is in ms");
    assert!(is_in_ms, "{notices:?}");
    assert_contains(&notices[1], "superDigest: not a valid digest");
    assert!(!notices[1].contains("secret"), "{notices:?}");
    assert_eq!(notices.len(), 2);
}

#[test]
fn trailing_comments_are_reported() {
    let notices = Fixture::new("dataDir=DIR # mine\nclientPort=2181\n").notices();
    assert_contains(&notices[0], "zoo.cfg:1: dataDir: the text after #");
    let cases = [
        ("tickTime=2000 # ms", "write tickTime=2000\n"),
        ("server.1=h:1:2 # first", "write server.1=h:1:2\n"),
    ];
    for (line, advice) in cases {
        let fixture = Fixture::new(&format!("dataDir=DIR\n{line}\n"));
        let error = fixture.error().to_string() + "\n";
        assert_contains(&error, advice);
    }
}

#[test]
fn byte_order_marks_are_skipped() {
    let text = format!("\u{feff}tickTime=1234\ndataDir=DIR\nclientPort=2181\n{THREE}");
    let loaded = Fixture::new(&text).with("myid", "\u{feff}2").load();
    assert_eq!(loaded.config.tick_time.as_millis(), 1234);
    assert_eq!(loaded.config.server_id(), ServerId(2));
}

#[test]
fn invalid_settings_are_rejected_with_their_line() {
    // Space-separated input lines | expected origin | expected message.
    let cases = r"
        tickTime=0 | zoo.cfg:2: tickTime | tickTime must be greater than 0
        tickTime=fast | zoo.cfg:2: tickTime | `fast` is not a whole number
        dataLogDir='/log' | zoo.cfg:2: dataLogDir | taken literally
        dataLogDir=~/log | zoo.cfg:2: dataLogDir | taken literally
        ssl.keyStore.location=$HOME/zk.pem | zoo.cfg:2: ssl.keyStore.location | taken literally
        clientPortAddress=127.0.0.1 | zoo.cfg:2 | clientPortAddress is set but clientPort is not set
        clientPort=1 clientPortAddress=no.such.host.invalid | zoo.cfg:3 | unknown host
        clientPort=99999 | zoo.cfg:2 | port out of range
        clientPort=-1 | zoo.cfg:2 | port out of range
        minSessionTimeout=9 maxSessionTimeout=8 | zoo.cfg:2 | must not be larger than
        electionAlg=1 | zoo.cfg:2 | only 3 is supported
        reconfigEnabled=yes | zoo.cfg:2: reconfigEnabled | invalid option `yes`
        peerType=boss | zoo.cfg:2 | unrecognised peertype
        server.1=h:1:2:boss | zoo.cfg:2 | unrecognised peertype
        server.1=h:1:2:observer | zoo.cfg | observers w/o participants
        server.1=h:1:2 server.2=h:1:2:observer | zoo.cfg | observers w/o quorum
        standaloneEnabled=false | zoo.cfg:2 | participants should be > 0
        quorum.auth.learnerRequireSasl=true | zoo.cfg:2 | is disabled, so cannot enable
        quorum.auth.enableSasl=true | zoo.cfg:2 | no password is configured
        metricsProvider.className=x.Y | zoo.cfg:2 | metrics provider class was not found
        secureClientPort=2281 | zoo.cfg | ssl.keyStore.location is not set
        enforce.auth.enabled=true | zoo.cfg | enforce.auth.schemes is empty
        sessionRequireClientSASLAuth=true | zoo.cfg:2 | SASL
        sslQuorum=true | zoo.cfg | ssl.quorum.keyStore.location is not set
        maxSessionTimeout=4294967296 | zoo.cfg:2 | too long
        maxSessionTimeout=2147483648 | zoo.cfg:2 | 32 bits
        snapCount=-5 | zoo.cfg:2 | must not be negative
        bad=\u12 | zoo.cfg:2 | malformed
        dynamicConfigFile=DIR/none | none | error processing
        dynamicConfigFile=DIR/none server.1=h:1:2 | zoo.cfg:3 | must be in a separate dynamic config file";
    for case in cases.trim().lines() {
        let [text, line, phrase] = *case.trim().split(" | ").collect::<Vec<_>>() else {
            panic!("{case}");
        };
        let text = format!("dataDir=DIR\n{}\n", text.replace(' ', "\n"));
        Fixture::new(&text).fails(line, &phrase.replace('`', "\""), 2);
    }
    let unavailable = "dataDir=DIR\nenforce.auth.enabled=true\nenforce.auth.schemes=sasl\n";
    Fixture::new(unavailable).fails("zoo.cfg:3", "not available", 1);
    Fixture::new("clientPort=2181\n").fails("zoo.cfg: dataDir", "dataDir is not set", 2);
}

#[test]
fn unreadable_file_is_reported() {
    let fixture = Fixture::new("");
    for (path, phrase) in [
        (fixture.path("none.cfg"), "error processing"),
        (fixture.dir.path().into(), "error processing"),
        ("/dev/zero".into(), "larger than"),
    ] {
        assert_contains(&Source::file(path).load().unwrap_err(), phrase);
    }
}

#[test]
fn ensemble_members_are_parsed() {
    let text =
        format!("dataDir=DIR\nclientPort=2181\n{THREE}server.4=[::1]:1:2:observer;[::1]:2184\n");
    let fixture = Fixture::new(&text).with("myid", " 2 \n");
    let config = fixture.config();
    let ensemble = config.ensemble.clone().unwrap();
    assert_eq!((ensemble.my_id, ensemble.version), (ServerId(2), Zxid(0)));
    assert_eq!(ensemble.members.voters().count(), 3);
    let (id, observer) = ensemble.members.observers().next().unwrap();
    assert_eq!(id, ServerId(4));
    assert_eq!(observer.addresses[0].host, "::1");
    assert_eq!(observer.client.as_ref().unwrap().port, 2184);
    assert_eq!(
        ensemble.members.to_string(),
        "server.1=a:2888:3888:participant\nserver.2=b:2888:3888:participant\n\
         server.3=c:2888:3888:participant\nserver.4=[::1]:1:2:observer;[::1]:2184"
    );
    assert_eq!(config.server_id(), ServerId(2));
    assert_eq!(config.peer_type, PeerType::Participant);
}

#[test]
fn client_address_is_taken_from_the_own_server_line() {
    let lines = "dataDir=DIR\ninitLimit=1\nsyncLimit=1\nstandaloneEnabled=false\n";
    let load = |text: &str| Fixture::new(&format!("{lines}{text}")).with("myid", "1");
    let config = load("server.1=h:1:2;127.0.0.1:2184").config();
    assert_eq!(config.client_address(), address("127.0.0.1:2184"));
    let config = load("server.1=h:1:2;2184\nclientPort=2184").config();
    assert_eq!(config.client_address(), address("[::]:2184"));
    load("clientPort=2181\nserver.1=h:1:2;2184").fails("zoo.cfg:6: server.1", "client address", 2);

    let tls = "ssl.keyStore.location=a.pem\nssl.trustStore.location=b.pem\n";
    let config = load(&format!("{tls}server.1=h:1:2;;127.0.0.1:2281")).config();
    assert_eq!(config.client_address(), None);
    assert_eq!(config.secure_client_address(), address("127.0.0.1:2281"));
    let other = format!("{tls}secureClientPort=2282\nserver.1=h:1:2;2181;2281");
    load(&other).fails("zoo.cfg:8: server.1", "client address", 2);
    // The secure port may have been meant only for the other servers.
    let bare = load("server.1=h:1:2;2181;2281");
    assert_eq!(bare.config().secure_client_address(), None);
    assert!(bare.notices()[0].contains("the secure client port is not opened"));
}

#[test]
fn invalid_member_lines_are_rejected() {
    // Space-separated input lines | expected message.
    let cases = "
        server.x=h:1:2 | not a whole number
        server.1=h:1 | does not have the form
        server.1=h:1:2:participant:3 | does not have the form
        server.1=h:1:2;3;4;5 | does not have the form
        server.1=h:1:2;; | not a whole number
        server.1=[::1:1:2 | does not have the form
        server.1=h:1:1 | must be different
        server.1=h:1:70000 | port out of range
        server.1=h:1:2|g:1:2 | multiple addresses were specified for server 1
        server.1=h:1:2:observer|g:1:2:participant | different roles
        group.1=1:2 group.2=2:3 | server 2 is in multiple groups
        group.1=1:2 | server 3 is not in a group
        weight.1=x group.1=1:2:3 | not a whole number
        group=1 | needs a number";
    for case in cases.trim().lines() {
        let (lines, phrase) = case.trim().split_once(" | ").unwrap();
        let text = format!("dataDir=DIR\n{THREE}{}\n", lines.replace(' ', "\n"));
        let fixture = Fixture::new(&text).with("myid", "2");
        fixture.fails("zoo.cfg", phrase, 2);
    }
}

#[test]
fn groups_and_weights_are_parsed() {
    let text = format!("dataDir=DIR\n{THREE}group.1=1:2\ngroup.2=3\nweight.3=5\n");
    let config = Fixture::new(&text).with("myid", "3").config();
    let members = config.ensemble.unwrap().members;
    assert!(members.hierarchical);
    let weights = [1, 3].map(|id| members.weight(ServerId(id)));
    assert_eq!(weights, [1, 5]);
    assert_eq!(members.groups[&1].len(), 2);
}

#[test]
fn ensemble_requires_its_limits_and_myid() {
    let text = format!("dataDir=DIR\n{THREE}");
    Fixture::new(&text).fails("zoo.cfg", "myid file is missing", 2);
    let member = |text: &str, my_id| Fixture::new(text).with("myid", my_id);
    member(&text, "one").fails("myid", "is not a number", 2);
    member(&text, "9").fails("zoo.cfg", "My id 9 not in the peer list", 1);
    let no_limits = text
        .replace("initLimit=10\n", "")
        .replace("syncLimit=5", "syncLimit=0");
    let fixture = member(&no_limits, "1");
    fixture.fails("zoo.cfg: initLimit", "initLimit is not set", 2);
    fixture.fails("zoo.cfg:5: syncLimit", "syncLimit is not set", 2);
    let ttl = "extendedTypesEnabled=true\nserver.255=x:1:2\nserver.256=y:1:2\n";
    member(&format!("{text}{ttl}"), "255").fails("zoo.cfg", "not between 1 and 254", 2);
}

#[test]
fn server_id_is_reported_only_if_it_exceeds_a_byte() {
    let text = format!("dataDir=DIR\n{THREE}server.0=x:1:2\nserver.256=y:1:2\n");
    for (id, expected) in [("0", false), ("256", true)] {
        let notices = Fixture::new(&text).with("myid", id).notices();
        let reported = notices.iter().any(|text| text.contains("may collide"));
        assert_eq!(reported, expected, "{id}: {notices:?}");
    }
}

#[test]
fn removed_server_error_explains_how_to_rejoin() {
    let members = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2";
    for (version, removed) in [("100000005", true), ("100000000", false)] {
        let dynamic = format!("zoo.cfg.dynamic.{version}");
        let text =
            format!("dataDir=DIR\ninitLimit=1\nsyncLimit=1\ndynamicConfigFile=DIR/{dynamic}\n");
        let fixture = Fixture::new(&text)
            .with("myid", "4")
            .with(&dynamic, members);
        let output = fixture.error().to_string();
        assert_contains(&output, "My id 4 not in the peer list");
        for hint in [
            "version 100000005",
            "add its server.4 line to",
            "reconfig -add",
        ] {
            assert_eq!(output.contains(hint), removed, "{output}");
        }
    }
}

#[test]
fn single_server_line_means_standalone() {
    let fixture = Fixture::new("dataDir=DIR\nserver.1=h:1:2\n");
    assert!(fixture.config().ensemble.is_none());
    assert!(fixture.notices()[0].contains("runs standalone"));
}

#[test]
fn dynamic_file_defines_the_members() {
    let text =
        "dataDir=DIR\ninitLimit=1\nsyncLimit=1\ndynamicConfigFile=DIR/zoo.cfg.dynamic.1c00000002\n";
    let dynamic = "zoo.cfg.dynamic.1c00000002";
    let fixture = |members| Fixture::new(text).with("myid", "1").with(dynamic, members);
    let good = fixture("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2");
    let ensemble = good.config().ensemble.unwrap();
    assert_eq!(ensemble.version, Zxid(0x1c_0000_0002));
    assert_eq!(ensemble.members.servers.len(), 3);
    fixture("server.1=a:1:2\nversion=1").fails(dynamic, "shouldn't have version", 2);
    fixture("server.1=a:1:2\ntickTime=1").fails(dynamic, "unrecognised parameter tickTime", 2);
}

#[test]
fn apache_ensemble_configuration_loads() {
    let text = "standaloneEnabled=false\nmaxSessionTimeout=3600000\ndataDir=DIR\ntickTime=1000\n\
                initLimit=10\nsyncLimit=5\nextendedTypesEnabled=true\nsnapCount=100\npreAllocSize=16\n\
                reconfigEnabled=true\ndynamicConfigFile=DIR/dynamic.200000122";
    let members = "server.1=127.0.0.1:25201:25301:participant;127.0.0.1:25101\n\
                   server.2=127.0.0.1:25202:25302:participant;127.0.0.1:25102\n\
                   server.3=127.0.0.1:25203:25303:participant;127.0.0.1:25103";
    let fixture = Fixture::new(text)
        .with("myid", "2")
        .with("dynamic.200000122", members);
    let loaded = fixture.load();
    assert_eq!(loaded.notices, []);
    assert_eq!(loaded.config.client_address(), address("127.0.0.1:25102"));
    assert_eq!(loaded.config.ensemble.unwrap().members.to_string(), members);
}

#[test]
fn configuration_built_in_code_is_validated() {
    let config = Config::temporary().unwrap();
    config.validate().unwrap();
    assert_eq!(config.client_address(), address("127.0.0.1:0"));
    let dir = config.data_dir.clone();
    let clone = config.clone();
    drop(config);
    assert!(dir.is_dir());
    drop(clone);
    assert!(!dir.exists());
    let nothing = Config::new("").validate().unwrap_err();
    assert_contains(&nothing, "dataDir is not set");
}

#[test]
fn secrets_are_not_shown() {
    let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
    let text = format!("dataDir=DIR\nDigestAuthenticationProvider.superDigest={digest}\n");
    let config = Fixture::new(&text).config();
    assert_eq!(config.super_digest.as_ref().unwrap().expose(), digest);
    assert!(!format!("{config:?}").contains("D/In"));
    for setting in Setting::all() {
        assert!(!setting.text_in(&config).contains("D/In"));
    }
}

#[test]
fn passwords_appear_in_no_message() {
    let options = "-Djavax.net.ssl.keyStorePassword=hunter2 -javaagent:a.jar=hunter2 -Da=b hunter2 \
                   -Dzookeeper.metricsProvider.ssl.keyStore.password=hunter2 \
                   -Dzookeeper.ssl.keyStore.password=hunter2\0 -Dzookeeper.pasword=hunter2 \
                   -hunter2";
    let mut source = Fixture::new("").source().environment("JVMFLAGS", options);
    for key in ["ssl.keyStore.pasword", "ssl.keyStore.password"] {
        source = source.flag(&format!("--set {key}=hunter2 #"), key, "hunter2 #");
    }
    let read = source.read();
    let messages = format!("{:?} {:?}", read.problems, read.notices);
    assert_contains(&messages, "-Djavax.net.ssl.keyStorePassword -javaagent");
    assert_contains(&messages, "--set ssl.keyStore.pasword");
    assert!(!messages.contains("hunter2"), "{messages}");
}

#[test]
fn jaas_file_is_found_and_expanded_as_in_java() {
    let fixture = Fixture::new("dataDir=DIR\nbob=b");
    let jaas =
        b"\xef\xbb\xbf// caf\xe9\r\nServer { M required user_a=\"${pw}${zookeeper.bob}\"; };";
    fs::write(fixture.path("jaas"), jaas).unwrap();
    let mut expected = SaslUsers::default();
    expected.add("a", "realb");
    for prefix in ["", "=", "file:", "=file://"] {
        let path = fixture.path("jaas");
        let option = format!(
            "-Djava.security.auth.login.config={prefix}{}",
            path.display()
        );
        let source = fixture.source().environment("JVMFLAGS", &option);
        assert_contains(&source.clone().load().unwrap_err(), "line 2: the property");
        let loaded = source
            .environment("KAFKA_OPTS", "-Dpw=real")
            .load()
            .unwrap();
        assert_eq!(loaded.config.sasl_users, expected);
        assert_eq!(loaded.notices, []);
    }
}

#[test]
fn password_files_may_be_readable_by_their_group_only() {
    use std::os::unix::fs::PermissionsExt;
    let text = "dataDir=DIR\nquorum.auth.user=zk\nquorum.auth.passwordPath=DIR/secret";
    let fixture = Fixture::new(text).with("secret", "\u{feff}pw \r\n");
    for (mode, is_valid) in [(0o440, true), (0o600, true), (0o660, false), (0o604, false)] {
        fs::set_permissions(fixture.path("secret"), PermissionsExt::from_mode(mode)).unwrap();
        let loaded = fixture.source().load().ok();
        let logins = loaded.map(|loaded| loaded.config.server_logins);
        assert_eq!(logins, is_valid.then(|| ServerLogins::shared("zk", "pw")));
    }
}

#[test]
fn jvm_properties_that_apache_reads_take_effect() {
    let options = "-Dzookeeper.multiAddress.enabled=true -Dfsync.warningthresholdms=7";
    let fixture = Fixture::new("dataDir=DIR\nclientPort=1\nclientPortAddress=::1%lo");
    let loaded = fixture.source().environment("JVMFLAGS", options).load();
    let config = loaded.unwrap().config;
    assert!(config.multi_address_enabled);
    assert_eq!(config.fsync_warning_threshold.as_millis(), 7);
    assert_eq!(config.client_address(), address("[::1]:1"));
}

#[test]
fn weights_that_make_a_server_essential_cause_a_warning() {
    let notices = |weight: u8| {
        let text = format!("dataDir=DIR\n{THREE}group.1=1:2:3\nweight.1={weight}\n");
        Fixture::new(&text).with("myid", "2").notices()
    };
    assert_eq!(notices(1), [""; 0]);
    assert_contains(&notices(10)[0], "server 1 is a single point of failure");
}

#[test]
fn ttl_emulation_rejects_only_data_with_old_ttl_nodes() {
    let config = Fixture::new("dataDir=DIR\nemulate353TTLNodes=true").config();
    let tree = |owner: i64| {
        let mut loader = Loader::new();
        loader.session(SessionId(-7), 1000);
        let stat = initial_stat(Zxid(1), 0, Owner::from_stored(owner));
        loader.node("/a", None, -1, stat).unwrap();
        loader.finish(Zxid(1))
    };
    // A session of a server whose id is 128 or more, and a current TTL znode.
    for owner in [-7, Owner::Ttl(5).to_stored()] {
        config.check_ttl_nodes(&tree(owner)).unwrap();
    }
    let error = config.check_ttl_nodes(&tree(i64::MIN | 5)).unwrap_err();
    assert_contains(&error, "3.5.3");
}

/// Formats a setting's row in `settings.md`.
fn row_of(setting: &Setting) -> String {
    let default = match setting.default_text() {
        text if text.is_empty() => text,
        text => format!(" `{text}`"),
    };
    let unit = match setting.unit {
        "" => String::new(),
        unit => format!(" {unit}"),
    };
    let meaning = setting.meaning().replace('|', "\\|");
    format!("| `{}` |{default} |{unit} | {meaning} |", setting.key)
}

#[test]
fn every_setting_is_in_the_manual() {
    let page = manual::page("settings");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let there: BTreeSet<String> = rows.map(str::to_owned).collect();
    let expected: BTreeSet<String> = Setting::all().iter().map(row_of).collect();
    let rows = |rows: Vec<&String>| rows.into_iter().cloned().collect::<Vec<_>>().join("\n");
    assert!(
        there == expected,
        "docs/manual/settings.md lacks:\n{}\nand has:\n{}",
        rows(expected.difference(&there).collect()),
        rows(there.difference(&expected).collect())
    );
}

#[test]
fn compatibility_page_lists_every_unsupported_key() {
    let mut missing: BTreeSet<&str> = unsupported::reasons().collect();
    for (key, documented) in manual::compatibility("Settings") {
        // `settings.md` lists the supported keys, so only Quorate's own appear here.
        let status = if Setting::all().iter().any(|setting| setting.key == key) {
            "only in Quorate".to_owned()
        } else if let Some(refused) = unsupported::refused(&key) {
            missing.remove(refused.what);
            format!("rejected: {}", refused.what)
        } else if let Some(reason) = unsupported::no_effect(&key) {
            missing.remove(reason);
            format!("no effect: {reason}")
        } else {
            "unknown".to_owned()
        };
        assert_eq!(documented, status, "{key}");
    }
    assert!(
        missing.is_empty(),
        "docs/manual/compatibility.md has no row for {missing:?}"
    );
}

/// Generates lines that are close to valid settings.
fn any_line() -> impl Strategy<Value = String> {
    let keys: Vec<&'static str> = Setting::all()
        .iter()
        .map(|setting| setting.key)
        .chain(["server.1", "group.1", "weight.1", "version", "sslQuorum"])
        .collect();
    let value = prop_oneof![
        "-?[0-9]{1,25}[a-zA-Z]{0,3}",
        "[0-9a-z:;|.\\[\\]]{0,20}",
        "true|false|yes|no|none|gz",
        "\\PC*",
    ];
    let address = "127(\\.[1-9][0-9]?){3}|::1|";
    (proptest::sample::select(keys), value, address).prop_map(|(key, value, address)| match key {
        // The server would ask the name service about any other text.
        "clientPortAddress" | "secureClientPortAddress" => format!("{key}={address}"),
        _ => format!("{key}={value}"),
    })
}

proptest! {
    #[test]
    fn arbitrary_text_does_not_panic(text in "\\PC*") {
        let fixture = Fixture::new("");
        fs::write(fixture.path("zoo.cfg"), text).unwrap();
        let _ = fixture.source().read();
    }

    #[test]
    fn arbitrary_settings_do_not_panic(
        lines in proptest::collection::vec(any_line(), 0..12),
        id in "-?[0-9]{0,21}",
    ) {
        let text = format!("dataDir=DIR\n{}\n", lines.join("\n"));
        let fixture = Fixture::new(&text).with("myid", &id);
        if let Ok(loaded) = fixture.source().load() {
            prop_assert!(loaded.config.validate().is_ok());
        }
    }
}

/// Common patterns in real configuration files. Each case has the input lines, then the expected
/// messages separated by `|`. The configuration is valid unless a message starts with `error`.
#[test]
fn real_world_files_load_or_report_the_cause() {
    let kinds = [
        // Saved on Windows, with trailing whitespace.
        "tickTime=2000\r\ndataLogDir=DIR/log \t\r\nserver.1=a:2:3 \r\n | runs standalone",
        // Trailing comments.
        "tickTime=2000  # checked | error:2: | \"2000  # checked\" | write tickTime=2000",
        "tickTime=2000 # ms, 以毫秒为单位 | error:2: | put comments on their own line",
        // Unfilled or partly filled templates.
        "clientPort=1\nclientPortAddress= | empty value, which means loopback only",
        "globalOutstandingLimit=\nfsync.warningthresholdms= | empty value, treated as not set",
        "tickTime=ZOOKEEPERTICKTIME | error:2: | is not a whole number",
        "server.1= | error:2: | host:quorumPort:electionPort",
        "dynamicConfigFile=DIR/none\nstandaloneEnabled=false | error | No such file",
        "standaloneEnabled=false | error:2: | participants should be > 0",
        // Windows paths and shell syntax.
        "dataLogDir=D:\\kafka\\log | a single backslash is dropped | is relative",
        "dataLogDir=C:\\users\\zk | error:2: | write \\\\ for a backslash",
        "dataLogDir=~/zk | error:2: | write the full path",
        // SASL, as the usual guides configure it.
        "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider \
         | no client can authenticate by SASL yet",
        "authProvider.x509=org.apache.zookeeper.server.auth.X509AuthenticationProvider",
        "authProvider.1=org.example.Mine | world, auth, digest, ip, x509, sasl and ensemble are built in",
        "requireClientAuthScheme=sasl | use sessionRequireClientSASLAuth",
        "quorum.auth.learner.loginContext=L | did you mean quorum.auth.learner.saslLoginContext?",
        "quorum.auth.server.loginContext=S | did you mean quorum.auth.server.saslLoginContext?",
        "kerberos.removeHostFromPrincipal=true",
        "security.auth_to_local=RULE:[1:$2] | error:2: | invalid rule",
        "quorum.auth.enableSasl=true | error:2: | no password is configured",
        // Security settings that no port uses.
        "ssl.ocsp=true\nssl.quorum.ocsp=true | no affected port uses TLS",
        "client.portUnification=true\nportUnification=true | no client can use TLS | no server can",
        "admin.forceHttps=true | the AdminServer is disabled",
        "java.security.auth.login.config=DIR/none | no client can authenticate by SASL: ",
        "sslQuorum=no\nsessionRequireClientSASLAuth=0 | is treated as false",
    ];
    for kind in kinds {
        let mut parts = kind.split(" | ");
        let lines = parts.next().unwrap();
        let expected: Vec<&str> = parts.collect();
        let fixture = Fixture::new(&format!("dataDir=DIR\n{lines}"));
        let read = fixture.source().read();
        let problems = read.problems.iter().map(|one| format!("error{one}"));
        let remarks = read.notices.iter().map(ToString::to_string);
        let file = fixture.path("zoo.cfg").display().to_string();
        let output: Vec<_> = problems.chain(remarks).collect();
        let output = output.join("\n").replace(&file, "");
        for phrase in &expected {
            assert!(output.contains(phrase), "{lines}: {phrase:?} in {output:?}");
        }
        let is_refused = kind.contains(" | error");
        assert_eq!(!read.problems.is_empty(), is_refused, "{lines}: {output}");
        assert_eq!(output.is_empty(), expected.is_empty(), "{lines}: {output}");
    }
}

#[test]
fn unsupported_tls_settings_are_errors_if_a_port_uses_tls() {
    let stores = "ssl.keyStore.location=DIR/a\nssl.trustStore.location=DIR/a\n";
    for line in ["ssl.ocsp=true", "ssl.authProvider=mine"] {
        let text = format!("dataDir=DIR\nsecureClientPort=1\n{stores}{line}");
        Fixture::new(&text).fails(line.split('=').next().unwrap(), "zoo.cfg:5", 1);
    }
    let config = Fixture::new("dataDir=DIR\nadmin.forceHttps=true").config();
    assert_eq!(config.operators_address(), None);
}

#[test]
fn jvm_option_overrides_a_line_that_apache_ignores() {
    let fixture = Fixture::new("dataDir=DIR\njute.maxbuffer=1000000\nsnapCount=7");
    let option = "-Djute.maxbuffer=5000000 -Dzookeeper.snapCount=9";
    let source = fixture.source().environment("JVMFLAGS", option);
    let loaded = source.load().unwrap();
    assert_eq!(loaded.config.jute_max_buffer, 5_000_000);
    assert_eq!(loaded.config.snap_count, 7);
    let reported = &loaded.notices[0];
    assert_contains(reported, "zoo.cfg:2: jute.maxbuffer: has no effect");
    assert_eq!(fixture.config().jute_max_buffer, 1_000_000);
}

#[test]
fn prefixed_key_that_apache_ignores_causes_a_warning() {
    let fixture = Fixture::new("dataDir=DIR\nzookeeper.skipACL=yes\nskipACL=no");
    assert!(fixture.notices()[0].contains("Apache ZooKeeper ignores it"));
    assert_eq!(Fixture::new("dataDir=DIR\nskipACL=yes").notices(), [""; 0]);
}

/// Java decodes each byte of a UTF-8 sequence as a separate character.
#[test]
fn non_ascii_path_that_apache_decodes_differently_is_detected() {
    let fixture = Fixture::new("dataDir=DIR/zürich");
    assert!(fixture.notices()[0].contains("non-ASCII"));
    fs::create_dir(fixture.path("zÃ¼rich")).unwrap();
    let advice = r"z\u00c3\u00bcrich, which both servers read identically";
    fixture.fails("zoo.cfg:1: dataDir", advice, 2);
    let escaped = Fixture::new(r"dataDir=DIR/z\u00c3\u00bcrich");
    assert!(escaped.config().data_dir.ends_with("zÃ¼rich"));
    assert_eq!(escaped.notices(), [""; 0]);
    fs::create_dir(fixture.path("zürich")).unwrap();
    assert!(fixture.config().data_dir.ends_with("zürich"));
}

#[test]
fn utf_16_file_is_reported() {
    let fixture = Fixture::new("");
    let units = "\u{feff}dataDir=/data\n".encode_utf16();
    let bytes: Vec<u8> = units.flat_map(u16::to_le_bytes).collect();
    fs::write(fixture.path("zoo.cfg"), bytes).unwrap();
    fixture.fails("UTF-16", "save it as UTF-8", 2);
}
