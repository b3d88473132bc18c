//! Compares the certificate verification of our server and client with Apache ZooKeeper's.
//!
//! `QUORATE_PROGRAM` selects another build of the server.

mod cases;
mod evasions;
mod handshakes;
mod layouts;
mod template;
mod variations;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quorate_proto::certificate::verify_host;
use quorate_system_tests::foreign;
use quorate_testkit::program::CommandOutput;

use self::cases::Case;
use self::handshakes::{Stores, client_verdicts, server_verdicts};
use self::template::Template;
use self::variations::{DNS, EMAIL, IP, alternative};

/// The cases that only we may reject, and the words for them in the compatibility page.
const STRICTER: &[(&str, &str)] = &[
    ("Pinned, Leaf: expired", "is in the trust store itself"),
    ("Pinned, Leaf: revoked", "is in the trust store itself"),
    (
        "Pinned, Leaf: unknown critical",
        "is in the trust store itself",
    ),
    (
        ": printable issuer",
        "encodes its issuer's name differently",
    ),
    (
        "Intermediate: only",
        "extended key usage of an intermediate CA",
    ),
    ("Upper: only", "extended key usage of an intermediate CA"),
    (
        "Root: subtree permits domain, Leaf: SAN",
        "name constraints of a CA in the trust store",
    ),
    ("permits directory", "`directoryName`"),
    ("permits email, Leaf: SAN with email", "email addresses"),
];

/// The cases for which Java finds no CRL, but which can have one in `crl.location`.
const ONLY_IN_LOCATION: [&str; 2] = ["no distribution point", "Leaf: version 1"];

#[test]
fn verifier_accepts_nothing_that_java_rejects() {
    let directory = tempfile::tempdir().unwrap();
    let cases = cases::generate(directory.path());
    let stores = Stores::write(directory.path(), &cases);
    let [as_server, as_client, with_crls] = java_verdicts(&stores.trust, &cases);
    let (mut wrong, mut stricter) = (Vec::new(), BTreeSet::new());
    let mut compare = |mode, java: &[String], ours: Vec<bool>, may_accept: fn(&str) -> bool| {
        for ((Case { label, .. }, java), is_accepted) in cases.iter().zip(java).zip(ours) {
            if is_accepted && java != "ok" && !may_accept(label) {
                wrong.push(format!("{mode} accepts [{label}]: {java}"));
            } else if !is_accepted && java == "ok" {
                match STRICTER.iter().find(|known| label.contains(known.0)) {
                    Some(known) => stricter.extend([known]),
                    None => wrong.push(format!("{mode} rejects [{label}]")),
                }
            }
        }
    };
    let server = |settings: &[(&str, &str)]| server_verdicts(&stores, settings, &cases);
    let required = ("ssl.crl", "true");
    let location = ("ssl.crl.location", stores.crls.to_str().unwrap());
    compare(
        "client",
        &as_server,
        client_verdicts(&stores, &cases),
        |_| false,
    );
    compare("server", &as_client, server(&[]), |_| false);
    compare("crl", &with_crls, server(&[required]), |_| false);
    compare(
        "crl and location",
        &with_crls,
        server(&[required, location]),
        |label| !label.contains("revoked") && ONLY_IN_LOCATION.iter().any(|it| label.contains(it)),
    );
    // Without `crl=true`, an unknown status is acceptable.
    compare("location", &with_crls, server(&[location]), |label| {
        !label.contains("revoked")
            || label.contains("CRL missing")
            || label.contains("Root: revoked")
    });
    assert!(
        wrong.is_empty(),
        "{} differences in {} cases:\n{}",
        wrong.len(),
        cases.len(),
        wrong.join("\n")
    );
    assert_eq!(stricter, STRICTER.iter().collect());
}

#[test]
fn compatibility_page_lists_what_only_we_reject() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/manual/compatibility.md");
    let page = fs::read_to_string(page).unwrap();
    for (_, words) in STRICTER {
        assert!(
            page.contains(words),
            "the compatibility page lacks {words:?}"
        );
    }
}

/// Returns the three series of lines that the oracle prints.
fn java_verdicts(trust_store: &Path, cases: &[Case]) -> [Vec<String>; 3] {
    let mut java = foreign::java(&["zookeeper", "slf4j-api", "slf4j-nop"]);
    java.arg(foreign::script("TrustOracle.java"))
        .arg(trust_store);
    let said = CommandOutput::by(java.args(cases.iter().map(|case| &case.file)));
    let lines = Vec::from_iter(said.ends_with(0).out.lines().map(str::to_owned));
    assert_eq!(lines.len(), 3 * cases.len(), "{}", said.out);
    let mut series = Vec::from_iter(lines.chunks(cases.len()).map(<[_]>::to_vec));
    for verdicts in &series {
        let accepted = verdicts.iter().filter(|verdict| *verdict == "ok").count();
        assert!(
            (100..cases.len() - 100).contains(&accepted),
            "{verdicts:#?}"
        );
    }
    // Java 17 accepts such a CRL, but overlooks its entries.
    for (case, verdict) in cases.iter().zip(&mut series[2]) {
        let is_overlooked = |at| {
            case.label
                .contains(&format!("{at}: revoked, {at}: CRL issuer uppercase"))
        };
        if is_overlooked("Leaf") || is_overlooked("Intermediate") {
            "revoked".clone_into(verdict);
        }
    }
    series.try_into().unwrap()
}

/// Otherwise a second common name would evade the name constraints.
#[test]
fn only_the_last_common_name_identifies_a_host() {
    let mut template = Template::end_entity("team".to_owned(), "file:///unused".to_owned());
    template.add_name("first.test");
    template.add_name("last.test");
    let certificate = template.signed_by(&template).into();
    let is_host = |host: &str| verify_host(&certificate, &host.try_into().unwrap()).is_ok();
    assert_eq!(["first.test", "last.test"].map(is_host), [false, true]);
}

#[test]
fn common_name_identifies_a_host_unless_an_alternative_name_replaces_it() {
    let is_valid = |host: &str, kind, name: &[u8]| {
        let mut template = Template::end_entity("team".to_owned(), "file:///unused".to_owned());
        template.add_name(host);
        alternative(&mut template, kind, name);
        let certificate = template.signed_by(&template).into();
        verify_host(&certificate, &host.try_into().unwrap()).is_ok()
    };
    assert!(is_valid("zk.test", IP, &[10, 0, 0, 1]));
    assert!(is_valid("zk.test", EMAIL, b"jo@a.test"));
    assert!(!is_valid("zk.test", DNS, b"other.test"));
    assert!(!is_valid("10.0.0.2", IP, &[10, 0, 0, 1]));
    assert!(!is_valid("10.0.0.2", DNS, b"10.0.0.2"));
}
