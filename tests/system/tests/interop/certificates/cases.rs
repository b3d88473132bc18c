//! Combines variations into chains. Each case has CAs of its own, so all can share a trust store.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use self::Position::{Intermediate, Leaf, Root, Upper};
use super::template::Template;
use super::variations::{
    CRITICAL, CRLS, GENERAL, MALFORMED, NAME_CONSTRAINTS, NAMES, ORDINARY, POLICIES,
    POLICY_CONSTRAINTS, POLICY_RULES, REVOKED, Variation,
};

/// A chain, with its share of the trust store and the CRLs.
pub(super) struct Case {
    pub(super) label: String,
    /// The PEM file with the chain.
    pub(super) file: PathBuf,
    pub(super) key: Vec<u8>,
    pub(super) trusted: String,
    pub(super) crls: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Position {
    Leaf,
    Intermediate,
    Upper,
    Root,
}

/// Which certificates are trusted, and which are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Shape {
    Plain,
    /// The leaf is trusted as well.
    Pinned,
    OnlyPinned,
    TrustedIssuer,
    Untrusted,
    LeafAlone,
    /// The root is sent too, and the CAs are in reverse order.
    Unordered,
    /// Another trusted CA has the root's name, and a newer CRL with the opposite content.
    Renewed,
}

/// A chain has a leaf, a root, and the other positions that the variations name.
pub(super) type Plan = (Shape, Vec<(Position, Variation)>);

/// Writes the files of all cases. The first case is an ordinary chain.
pub(super) fn generate(directory: &Path) -> Vec<Case> {
    let plans = systematic().into_iter().chain(random()).enumerate();
    plans
        .map(|(number, plan)| build(directory, number, &plan))
        .collect()
}

fn systematic() -> Vec<Plan> {
    use Shape::{
        LeafAlone, OnlyPinned, Pinned, Plain, Renewed, TrustedIssuer, Unordered, Untrusted,
    };
    let mut plans = Vec::new();
    for &one in GENERAL {
        plans.extend([Leaf, Intermediate, Root].map(|at| (Plain, vec![(at, one)])));
        plans.extend([Pinned, OnlyPinned].map(|shape| (shape, vec![(Leaf, one)])));
        plans.push((TrustedIssuer, vec![(Intermediate, one)]));
        plans.push((Unordered, vec![(Intermediate, ORDINARY), (Upper, one)]));
    }
    for at in [Leaf, Intermediate] {
        plans.extend(MALFORMED.iter().map(|&one| (Plain, vec![(at, one)])));
        for status in [(at, ORDINARY), (at, REVOKED)] {
            plans.extend([Renewed, Untrusted, LeafAlone].map(|shape| (shape, vec![status])));
            plans.extend(CRLS.iter().map(|&one| (Plain, vec![status, (at, one)])));
        }
    }
    for &name in NAMES {
        for &limit in NAME_CONSTRAINTS {
            plans.push((Plain, vec![(Intermediate, limit), (Leaf, name)]));
        }
        let domain = NAME_CONSTRAINTS[0];
        plans.push((Plain, vec![(Root, domain), (Leaf, name)]));
        plans.push((Plain, vec![(Upper, domain), (Intermediate, name)]));
        plans.push((Plain, vec![(Upper, domain), (Leaf, NAMES[1]), (Leaf, name)]));
    }
    for &policy in POLICIES {
        let critical = [(Leaf, policy), (Leaf, CRITICAL), (Intermediate, ORDINARY)];
        plans.extend([2, 3].map(|length| (Plain, critical[..length].to_vec())));
    }
    plans
}

fn random() -> Vec<Plan> {
    let policies = [
        (Upper, &POLICIES[3..]),
        (Upper, POLICY_CONSTRAINTS),
        (Intermediate, &POLICIES[1..]),
        (Intermediate, POLICY_RULES),
        (Leaf, POLICIES),
    ];
    let mixed = [
        (Root, GENERAL),
        (Intermediate, GENERAL),
        (Leaf, GENERAL),
        (Leaf, CRLS),
    ];
    let mut random = fastrand::Rng::with_seed(1);
    let plans = [&policies[..], &mixed]
        .repeat(80)
        .into_iter()
        .map(|choices| {
            let chosen = choices
                .iter()
                .map(|&(at, all)| (at, *random.choice(all).unwrap()));
            (Shape::Plain, chosen.collect())
        });
    plans.collect()
}

pub(super) fn build(directory: &Path, number: usize, (shape, variations): &Plan) -> Case {
    let crl_file = |at: Position| directory.join(format!("{number}-{at:?}.crl"));
    let template = |at: Position| {
        let new = if at == Leaf {
            Template::end_entity
        } else {
            Template::authority
        };
        let mut template = new(
            format!("{at:?} {number}"),
            format!("file://{}", crl_file(at).display()),
        );
        for (_, (_, change)) in variations.iter().filter(|one| one.0 == at) {
            change(&mut template);
        }
        template
    };
    let mut positions = vec![Leaf, Intermediate, Upper, Root];
    positions.retain(|at| matches!(at, Leaf | Root) || variations.iter().any(|one| one.0 == *at));
    let mut templates: Vec<Template> = positions.iter().copied().map(template).collect();
    let root = templates.len() - 1;
    let (mut chain, mut crls) = (Vec::new(), String::new());
    for (index, one) in templates.iter().enumerate() {
        let issuer = &templates[root.min(index + 1)];
        chain.push(pem("CERTIFICATE", &one.signed_by(issuer)));
        if index < root && !one.crl.is_missing {
            let lists = one.second_crl.iter().chain([&one.crl]);
            let crl: String = lists
                .map(|it| pem("X509 CRL", &it.signed_by(issuer)))
                .collect();
            fs::write(crl_file(positions[index]), &crl).unwrap();
            crls += &crl;
        }
    }
    let (mut trusted, sent) = shape.divide(chain);
    if *shape == Shape::Renewed {
        let (twin, crl) = (template(Root), &mut templates[root - 1].crl);
        crl.revokes = !crl.revokes;
        crl.issuance.years[0] += 1;
        trusted += &pem("CERTIFICATE", &twin.signed_by(&twin));
        crls += &pem("X509 CRL", &crl.signed_by(&twin));
    }
    let file = directory.join(format!("{number}.pem"));
    fs::write(&file, sent).unwrap();
    let names = variations
        .iter()
        .map(|(at, (name, _))| format!("{at:?}: {name}"));
    let label = format!("{shape:?}, {}", Vec::from_iter(names).join(", "));
    let key = templates[0].key.serialize_der();
    Case {
        label,
        file,
        key,
        trusted,
        crls,
    }
}

impl Shape {
    /// Returns the trusted and the sent part of a chain that ends with its root.
    fn divide(self, mut chain: Vec<String>) -> (String, String) {
        let root = chain.len() - 1;
        let trusted = match self {
            Shape::Pinned => chain[0].clone() + &chain[root],
            Shape::OnlyPinned => chain[0].clone(),
            Shape::TrustedIssuer => chain[1].clone(),
            Shape::Untrusted => String::new(),
            _ => chain[root].clone(),
        };
        match self {
            Shape::Unordered | Shape::Untrusted => chain[1..].reverse(),
            Shape::LeafAlone => chain.truncate(1),
            _ => chain.truncate(root),
        }
        (trusted, chain.concat())
    }
}

pub(super) fn pem(kind: &str, content: &[u8]) -> String {
    let content = STANDARD.encode(content);
    format!("-----BEGIN {kind}-----\n{content}\n-----END {kind}-----\n")
}
