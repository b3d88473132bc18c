//! Chains that the server must reject, whatever Java does.

use super::cases::Position::{self, Intermediate, Leaf};
use super::cases::Shape::{self, Pinned, Plain};
use super::cases::build;
use super::handshakes::{Stores, server_verdicts};
use super::variations::{
    CRLS, HIDDEN_REVOCATIONS, HOST_CONSTRAINTS, NAME_CONSTRAINTS, OTHER_PARTITION, OWN_PARTITION,
    REVOKED, UNUSUAL_HOSTS, UNUSUAL_WILDCARDS, Variation,
};

#[test]
fn valid_crl_does_not_hide_a_revocation_in_another() {
    let chains = HIDDEN_REVOCATIONS
        .iter()
        .map(|&revocation| rejected(Plain).with(Leaf, revocation));
    assert_verdicts(chains, Lists::Configured);
}

#[test]
fn crl_covers_only_its_own_partition() {
    let chains = [
        accepted(Plain).with(Leaf, OWN_PARTITION),
        rejected(Plain).with(Leaf, OTHER_PARTITION),
    ];
    assert_verdicts(chains, Lists::Configured);
}

#[test]
fn pinned_certificate_is_revoked_below_a_ca_of_unknown_status() {
    for lists in [Lists::Distributed, Lists::Configured] {
        let mut chains = Vec::new();
        for &crl in CRLS {
            chains.push(accepted(Pinned).with(Intermediate, crl));
            chains.push(rejected(Pinned).with(Intermediate, crl).with(Leaf, REVOKED));
        }
        assert_verdicts(chains, lists);
    }
}

#[test]
fn name_constraints_apply_to_unusual_host_names() {
    let mut chains = Vec::new();
    for &host in UNUSUAL_HOSTS {
        let permit = NAME_CONSTRAINTS[0];
        chains.push(accepted(Plain).with(Intermediate, permit).with(Leaf, host));
    }
    for &host in UNUSUAL_HOSTS.iter().chain(UNUSUAL_WILDCARDS) {
        for &limit in HOST_CONSTRAINTS {
            chains.push(rejected(Plain).with(Intermediate, limit).with(Leaf, host));
        }
    }
    assert_verdicts(chains, Lists::Configured);
}

/// A chain, and the expected verdict.
struct Chain {
    shape: Shape,
    variations: Vec<(Position, Variation)>,
    is_valid: bool,
}

impl Chain {
    fn with(mut self, position: Position, variation: Variation) -> Self {
        self.variations.push((position, variation));
        self
    }
}

fn accepted(shape: Shape) -> Chain {
    Chain {
        shape,
        variations: Vec::new(),
        is_valid: true,
    }
}

fn rejected(shape: Shape) -> Chain {
    Chain {
        is_valid: false,
        ..accepted(shape)
    }
}

/// Where the server finds the CRLs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lists {
    Configured,
    Distributed,
}

fn assert_verdicts(chains: impl IntoIterator<Item = Chain>, lists: Lists) {
    let directory = tempfile::tempdir().unwrap();
    let (mut cases, mut expected) = (Vec::new(), Vec::new());
    // The first chain is the server's own.
    for chain in std::iter::once(accepted(Plain)).chain(chains) {
        let plan = (chain.shape, chain.variations);
        cases.push(build(directory.path(), cases.len(), &plan));
        expected.push(chain.is_valid);
    }
    let stores = Stores::write(directory.path(), &cases);
    let mut settings = vec![("ssl.crl", "true")];
    if lists == Lists::Configured {
        settings.push(("ssl.crl.location", stores.crls.to_str().unwrap()));
    }
    let verdicts = server_verdicts(&stores, &settings, &cases);
    let wrong = (0..cases.len()).filter(|&at| verdicts[at] != expected[at]);
    let wrong = Vec::from_iter(wrong.map(|at| &cases[at].label));
    assert!(wrong.is_empty(), "{wrong:#?}");
}
