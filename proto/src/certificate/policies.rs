//! Certificate policies (RFC 5280, section 6.1). Any policy is acceptable, so only the deepest level
//! of the policy tree is kept.

use std::collections::BTreeSet;

use thiserror::Error;

use super::fields::Fields;
use crate::der::{self, INTEGER, OBJECT_IDENTIFIER, SEQUENCE, content_of, contents_of};

pub(super) const CERTIFICATE_POLICIES: &[u8] = &[0x55, 29, 32];
pub(super) const POLICY_MAPPINGS: &[u8] = &[0x55, 29, 33];
pub(super) const POLICY_CONSTRAINTS: &[u8] = &[0x55, 29, 36];
pub(super) const INHIBIT_ANY_POLICY: &[u8] = &[0x55, 29, 54];
const ANY_POLICY: &[u8] = &[0x55, 29, 32, 0];

type Policies<'a> = BTreeSet<&'a [u8]>;

/// The reason for rejecting the policies of a path.
#[derive(Debug, Error)]
pub(super) enum PolicyError {
    #[error("its chain has a critical certificate policy with qualifiers")]
    CriticalQualifiers,
    #[error("an intermediate CA maps a policy to or from anyPolicy")]
    AnyPolicyMapped,
    #[error("it lacks a certificate policy that its chain requires")]
    Missing,
}

/// Checks a path that starts below the trust anchor and ends with the end entity.
pub(super) fn check(path: &[Fields<'_>]) -> Result<(), PolicyError> {
    let mut valid = Policies::from([ANY_POLICY]);
    // The numbers of certificates until each restriction applies.
    let [mut until_required, mut until_no_mapping, mut until_no_any] = [u32::MAX; 3];
    for (depth, certificate) in path.iter().enumerate() {
        let is_issuer = depth + 1 < path.len();
        let is_counted = !(is_issuer && certificate.is_self_issued());
        valid = narrow(&valid, certificate, until_no_any > 0 || !is_counted)?;
        if is_issuer {
            map(&mut valid, certificate, until_no_mapping > 0)?;
        }
        let mut limits = certificate
            .extension(POLICY_CONSTRAINTS, SEQUENCE)
            .unwrap_or_default();
        for (left, limit) in [
            (&mut until_required, content_of(0x80, &mut limits)),
            (&mut until_no_mapping, content_of(0x81, &mut limits)),
            (
                &mut until_no_any,
                certificate.extension(INHIBIT_ANY_POLICY, INTEGER),
            ),
        ] {
            let limit = limit.map_or(u32::MAX, der::number);
            *left = left.saturating_sub(is_counted.into()).min(limit);
        }
    }
    if until_required == 0 && valid.is_empty() {
        return Err(PolicyError::Missing);
    }
    Ok(())
}

/// Returns the `expected` policies that a certificate asserts.
fn narrow<'a>(
    expected: &Policies<'a>,
    certificate: &Fields<'a>,
    is_any_allowed: bool,
) -> Result<Policies<'a>, PolicyError> {
    let rejects_qualifiers = certificate.is_critical(CERTIFICATE_POLICIES) && !expected.is_empty();
    let mut valid = Policies::new();
    let mut has_any = false;
    for (policy, qualifiers) in entries(certificate, CERTIFICATE_POLICIES) {
        if policy == ANY_POLICY {
            has_any = true;
        } else if rejects_qualifiers && !qualifiers.is_empty() {
            return Err(PolicyError::CriticalQualifiers);
        } else if expected.contains(policy) || expected.contains(ANY_POLICY) {
            valid.insert(policy);
        }
    }
    if has_any && is_any_allowed {
        valid.extend(expected);
    }
    Ok(valid)
}

/// Replaces the policies that a CA maps, or removes them if mapping is not allowed.
fn map<'a>(
    valid: &mut Policies<'a>,
    issuer: &Fields<'a>,
    is_allowed: bool,
) -> Result<(), PolicyError> {
    let mut mapped = Vec::new();
    for (from, mut rest) in entries(issuer, POLICY_MAPPINGS) {
        let to = content_of(OBJECT_IDENTIFIER, &mut rest);
        if from == ANY_POLICY || to == Some(ANY_POLICY) {
            return Err(PolicyError::AnyPolicyMapped);
        }
        if is_allowed && (valid.contains(from) || valid.contains(ANY_POLICY)) {
            mapped.extend(to);
        }
    }
    for (from, _) in entries(issuer, POLICY_MAPPINGS) {
        valid.remove(from);
    }
    valid.extend(mapped);
    Ok(())
}

/// Splits each entry of an extension into its policy and the rest.
fn entries<'a>(certificate: &Fields<'a>, id: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let entries = certificate.extension(id, SEQUENCE).unwrap_or_default();
    contents_of(SEQUENCE, entries)
        .filter_map(|mut entry| Some((content_of(OBJECT_IDENTIFIER, &mut entry)?, entry)))
}
