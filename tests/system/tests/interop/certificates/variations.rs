//! The ways in which a certificate or its CRL can differ from an ordinary one.

use quorate_proto::der::{INTEGER, SET, element};

use super::template::{
    BASIC_CONSTRAINTS, COMMON_NAME, Crl, DISTRIBUTION_POINTS, KEY_USAGE, TRUE, Template, UTF8, oid,
    point, sequence,
};

/// A named change.
pub(super) type Variation = (&'static str, fn(&mut Template));

pub(super) const ORDINARY: Variation = ("ordinary", |_| {});
pub(super) const REVOKED: Variation = ("revoked", |it| it.crl.revokes = true);
/// Applies to the extension that was set last.
pub(super) const CRITICAL: Variation =
    ("critical", |it| it.extensions.last_mut().unwrap().1 = true);

pub(super) const GENERAL: &[Variation] = &[
    ORDINARY,
    REVOKED,
    CRITICAL,
    ("version 1", |it| it.is_version_1 = true),
    ("expired", |it| it.issuance.years = [2020, 2021]),
    ("not valid yet", |it| it.issuance.years = [2119, 2120]),
    ("forged", |it| it.issuance.is_forged = true),
    ("printable issuer", |it| it.issuance.tag = PRINTABLE),
    ("no basic constraints", |it| it.remove(BASIC_CONSTRAINTS)),
    ("CA:FALSE", |it| it.set(BASIC_CONSTRAINTS, &[])),
    ("pathlen 0", |it| {
        it.set(BASIC_CONSTRAINTS, &[TRUE, &[INTEGER, 1, 0]]);
    }),
    ("no key usage", |it| it.remove(KEY_USAGE)),
    ("digitalSignature", |it| it.set_bits(KEY_USAGE, 0x80)),
    ("keyAgreement", |it| it.set_bits(KEY_USAGE, 0x08)),
    ("keyCertSign", |it| it.set_bits(KEY_USAGE, 0x04)),
    ("cRLSign", |it| it.set_bits(KEY_USAGE, 0x02)),
    ("only serverAuth", |it| {
        purpose(it, &[0x2b, 6, 1, 5, 5, 7, 3, 1]);
    }),
    ("only clientAuth", |it| {
        purpose(it, &[0x2b, 6, 1, 5, 5, 7, 3, 2]);
    }),
    ("any purpose", |it| purpose(it, &[0x55, 29, 37, 0])),
    ("Netscape client", |it| it.set_bits(NETSCAPE_TYPE, 0x80)),
    ("Netscape server", |it| it.set_bits(NETSCAPE_TYPE, 0x40)),
    ("unknown extension", |it| it.set(FIRST, &[])),
    ("unknown critical extension", |it| {
        it.extensions.push((FIRST, true, sequence(&[])));
    }),
];

/// Java cannot load these into a trust store.
pub(super) const MALFORMED: &[Variation] = &[
    ("empty subject", |it| it.subject.clear()),
    ("repeated extension", |it| {
        it.extensions.extend(vec![(FIRST, false, sequence(&[])); 2]);
    }),
];

pub(super) const CRLS: &[Variation] = &[
    ("no distribution point", |it| it.remove(DISTRIBUTION_POINTS)),
    ("CRL missing", |it| it.crl.is_missing = true),
    ("CRL expired", |it| it.crl.issuance.years = [2020, 2021]),
    ("CRL not valid yet", |it| {
        it.crl.issuance.years = [2119, 2120];
    }),
    ("CRL forged", |it| it.crl.issuance.is_forged = true),
    ("CRL issuer printable", |it| it.crl.issuance.tag = PRINTABLE),
    ("CRL issuer IA5", |it| it.crl.issuance.tag = IA5),
    ("CRL issuer uppercase", |it| {
        it.crl.issuance.is_uppercase = true;
    }),
    ("CRL for this point", |it| scope(it, &[])),
    ("CRL for users", |it| scope(it, &[0x81, 1, 0xff])),
    ("CRL for CAs", |it| scope(it, &[0x82, 1, 0xff])),
    ("CRL for another point", |it| {
        it.crl.scope = Some(point("file:///other.crl"));
    }),
];

/// Revocations next to a valid CRL that does not list the certificate.
pub(super) const HIDDEN_REVOCATIONS: &[Variation] = &[
    ("revoked with SHA-1", |it| {
        let crl = newer_crl(it);
        crl.revokes = true;
        crl.issuance.algorithm = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1];
    }),
    ("revoked for another point", |it| {
        let crl = newer_crl(it);
        crl.revokes = true;
        crl.scope = Some(point("file:///other.crl"));
    }),
    ("revoked in the older partition", |it| {
        partition(it, "own");
        it.crl.revokes = true;
        newer_crl(it).scope = Some(directory_point("other"));
    }),
];

pub(super) const OWN_PARTITION: Variation = ("own partition", |it| partition(it, "own"));
pub(super) const OTHER_PARTITION: Variation = ("other partition", |it| partition(it, "other"));

/// Common names that can match a host in `a.test` in an unusual way.
pub(super) const UNUSUAL_HOSTS: &[Variation] = &[
    ("CN with wildcard", |it| it.add_name("*.a.test")),
    ("CN with underscore", |it| it.add_name("_1.zk.a.test")),
    ("CN with final dot", |it| it.add_name("zk.a.test.")),
    ("CN with partial wildcard", |it| it.add_name("z*.a.test")),
    ("CN beside an address", |it| {
        it.add_name("zk.a.test");
        alternative(it, IP, &[10, 1, 2, 3]);
    }),
];

/// Names that match `zk.a.test`, but that not even a constraint to `a.test` permits.
pub(super) const UNUSUAL_WILDCARDS: &[Variation] = &[
    ("CN with inner wildcard", |it| it.add_name("zk.*.test")),
    ("SAN with inner wildcard", |it| {
        alternative(it, DNS, b"zk.*.test");
    }),
    ("SAN with partial wildcard", |it| {
        alternative(it, DNS, b"z*.a.test");
    }),
];

/// Constraints that all [`UNUSUAL_HOSTS`] violate.
pub(super) const HOST_CONSTRAINTS: &[Variation] = &[
    ("permits another domain", |it| {
        subtree(it, PERMITTED, DNS, b"b.test");
    }),
    ("excludes host", |it| {
        subtree(it, EXCLUDED, DNS, b"zk.a.test");
    }),
    ("excludes all hosts", |it| subtree(it, EXCLUDED, DNS, b"")),
];

pub(super) const NAME_CONSTRAINTS: &[Variation] = &[
    ("subtree permits domain", |it| {
        subtree(it, PERMITTED, DNS, b"a.test");
    }),
    ("subtree excludes domain", |it| {
        subtree(it, EXCLUDED, DNS, b"a.test");
    }),
    ("subtree permits network", |it| {
        subtree(it, PERMITTED, IP, NETWORK);
    }),
    ("subtree excludes network", |it| {
        subtree(it, EXCLUDED, IP, NETWORK);
    }),
    ("subtree permits email", |it| {
        subtree(it, PERMITTED, EMAIL, b"a.test");
    }),
    ("subtree permits directory", |it| {
        subtree(it, PERMITTED, DIRECTORY, &sequence(&[]));
    }),
];

pub(super) const NAMES: &[Variation] = &[
    ("CN in domain", |it| it.add_name("zk.A.test")),
    ("CN outside domain", |it| it.add_name("zka.test")),
    ("CN in network", |it| it.add_name("10.1.2.3")),
    ("CN outside network", |it| it.add_name("::1")),
    ("CN of a person", |it| it.add_name("Jo Doe")),
    ("email in domain", |it| email(it, "jo@a.test")),
    ("email outside domain", |it| email(it, "jo@b.a.test")),
    ("SAN in domain", |it| alternative(it, DNS, b"a.test")),
    ("SAN outside domain", |it| alternative(it, DNS, b"b.test")),
    ("SAN in network", |it| alternative(it, IP, &[10, 1, 2, 3])),
    ("SAN with email", |it| alternative(it, EMAIL, b"jo@a.test")),
];

pub(super) const POLICIES: &[Variation] = &[
    ORDINARY,
    ("first policy", |it| policy(it, FIRST, &[])),
    ("second policy", |it| policy(it, SECOND, &[])),
    ("any policy", |it| policy(it, ANY_POLICY, &[])),
    ("qualified policy", |it| {
        let statement = sequence(&[&oid(&[0x2b, 6, 1, 5, 5, 7, 2, 1]), &[IA5, 1, b'x']]);
        policy(it, FIRST, &sequence(&[&statement]));
    }),
];

pub(super) const POLICY_CONSTRAINTS: &[Variation] = &[
    ("requires policy", |it| limits(it, &[0x80, 1, 0])),
    ("requires policy after 2", |it| limits(it, &[0x80, 1, 2])),
    ("requires policy after 3", |it| limits(it, &[0x80, 1, 3])),
    ("inhibits mapping", |it| {
        limits(it, &[0x80, 1, 0, 0x81, 1, 0]);
    }),
];

pub(super) const POLICY_RULES: &[Variation] = &[
    CRITICAL,
    ("maps policy", |it| mapping(it, SECOND)),
    ("maps to any policy", |it| mapping(it, ANY_POLICY)),
    ("inhibits any policy", |it| {
        it.extensions
            .push((&[0x55, 29, 54], true, vec![INTEGER, 1, 0]));
    }),
];

const PRINTABLE: u8 = 0x13;
const IA5: u8 = 0x16;
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;
pub(super) const EMAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
const DIRECTORY: u8 = 0xa4;
pub(super) const IP: u8 = 0x87;
const NETWORK: &[u8] = &[10, 0, 0, 0, 255, 0, 0, 0];
const NETSCAPE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];
const ANY_POLICY: &[u8] = &[0x55, 29, 32, 0];
// Object identifiers without a meaning.
const FIRST: &[u8] = &[0x2a, 3, 1];
const SECOND: &[u8] = &[0x2a, 3, 2];

fn purpose(template: &mut Template, id: &[u8]) {
    template.set(&[0x55, 29, 37], &[&oid(id)]);
}

fn scope(template: &mut Template, flags: &[u8]) {
    template.crl.scope = Some([&point(&template.crl.url)[..], flags].concat());
}

fn newer_crl(template: &mut Template) -> &mut Crl {
    let crl = template.second_crl.insert(Crl::default());
    crl.issuance.years[0] += 1;
    crl
}

/// Puts the certificate in the partition `own`, and limits its CRL to the partition `covered`.
fn partition(template: &mut Template, covered: &str) {
    template.set(
        DISTRIBUTION_POINTS,
        &[&sequence(&[&directory_point("own")])],
    );
    template.crl.scope = Some(directory_point(covered));
}

fn directory_point(name: &str) -> Vec<u8> {
    let attribute = sequence(&[&oid(COMMON_NAME), &element(UTF8, &[name.as_bytes()])]);
    let name = element(DIRECTORY, &[&sequence(&[&element(SET, &[&attribute])])]);
    element(0xa0, &[&element(0xa0, &[&name])])
}

fn subtree(template: &mut Template, list: u8, kind: u8, base: &[u8]) {
    let subtree = sequence(&[&element(kind, &[base])]);
    template.set(&[0x55, 29, 30], &[&element(list, &[&subtree])]);
}

fn email(template: &mut Template, address: &str) {
    let id = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 1];
    template.subject.push((id, address.to_owned()));
}

pub(super) fn alternative(template: &mut Template, kind: u8, name: &[u8]) {
    template.set(&[0x55, 29, 17], &[&element(kind, &[name])]);
}

fn policy(template: &mut Template, id: &[u8], qualifiers: &[u8]) {
    template.set(&[0x55, 29, 32], &[&sequence(&[&oid(id), qualifiers])]);
}

fn mapping(template: &mut Template, to: &[u8]) {
    template.set(&[0x55, 29, 33], &[&sequence(&[&oid(FIRST), &oid(to)])]);
}

fn limits(template: &mut Template, fields: &[u8]) {
    template.set(&[0x55, 29, 36], &[fields]);
}
