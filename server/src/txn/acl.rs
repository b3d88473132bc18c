//! Validates an ACL and expands its `auth` entries.

use std::borrow::Cow;

use hashbrown::HashSet;
use quorate_proto::{Acl, ErrorCode, Id};

use crate::tree::{IpRange, is_world};

/// The maximum total size of the expanded identities in one ACL. An `auth` entry is small, but
/// expands to all of the requester's identities, which may be large.
pub(super) const MAX_ACL_BYTES: usize = 1 << 20;

/// The maximum number of entries in one ACL. Every permission check scans all of them.
const MAX_ACL_ENTRIES: usize = 1000;

/// Returns the entries to store: duplicates are dropped, and `auth` is replaced by one entry per
/// authenticated identity of the requester.
pub(super) fn resolve<'a>(
    acl: Option<&'a [Acl<'a>]>,
    ids: &[Id<'static>],
    schemes: &[&str],
) -> Result<Cow<'a, [Acl<'a>]>, ErrorCode> {
    let acl = acl
        .filter(|acl| !acl.is_empty())
        .ok_or(ErrorCode::INVALID_ACL)?;
    if let [entry] = acl
        && is_world(&entry.id)
    {
        return Ok(Cow::Borrowed(acl));
    }
    let mut resolved: Vec<Acl<'a>> = Vec::with_capacity(acl.len());
    let authenticated = || ids.iter().filter(|id| schemes.contains(&&*id.scheme));
    let authenticated_size: usize = authenticated()
        .map(|id| size_of::<Acl<'_>>() + id.id.len())
        .sum();
    let mut seen = HashSet::new();
    let mut expanded = 0;
    for entry in acl {
        if acl.len() > 1 && !seen.insert(entry) {
            continue;
        }
        if entry.id.scheme == "auth" {
            expanded += authenticated_size;
            if authenticated_size == 0 || expanded > MAX_ACL_BYTES {
                return Err(ErrorCode::INVALID_ACL);
            }
            resolved.extend(authenticated().map(|id| Acl {
                perms: entry.perms,
                id: id.clone(),
            }));
        } else if is_valid(&entry.id, schemes) {
            resolved.push(entry.clone());
        } else {
            return Err(ErrorCode::INVALID_ACL);
        }
    }
    if resolved.len() > MAX_ACL_ENTRIES {
        return Err(ErrorCode::INVALID_ACL);
    }
    Ok(Cow::Owned(resolved))
}

fn is_valid(id: &Id<'_>, schemes: &[&str]) -> bool {
    match &*id.scheme {
        "world" => is_world(id),
        "ip" => IpRange::parse(&id.id).is_some(),
        scheme if !schemes.contains(&scheme) => false,
        "digest" => id.id.trim_end_matches(':').split(':').count() == 2,
        "sasl" => is_principal(&id.id),
        "x509" => is_distinguished_name(&id.id),
        _ => false,
    }
}

/// Returns whether the text is a user name without a realm, or has the form `name[/host]@REALM`.
fn is_principal(text: &str) -> bool {
    match text.split_once('@') {
        Some((name, realm)) => name.matches('/').count() <= 1 && !realm.contains(['/', '@']),
        None => !text.is_empty(),
    }
}

/// Returns whether the text consists of components like `CN=alice`. Commas within a component must
/// be escaped.
fn is_distinguished_name(text: &str) -> bool {
    let mut escaped = false;
    let mut parts = text.split(|char| {
        let ends = char == ',' && !escaped;
        escaped = char == '\\' && !escaped;
        ends
    });
    parts.all(|part| {
        part.split_once('=')
            .is_some_and(|(key, _)| !key.trim().is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::Perms;

    fn resolved(acl: &[Acl<'_>], ids: &[Id<'static>]) -> Result<Vec<String>, ErrorCode> {
        resolve(Some(acl), ids, &["digest", "x509"])
            .map(|acl| acl.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn auth_expands_to_the_authenticated_identities() {
        let ids = [
            Id::new("ip", "::1"),
            Id::new("digest", "a:1"),
            Id::new("digest", "b:2"),
        ];
        let acl = [Acl::new(Perms::ALL, "auth", "x"), Acl::world(Perms::READ)];
        assert_eq!(
            resolved(&acl, &ids),
            Ok(vec![
                "digest:a:1:cdrwa".into(),
                "digest:b:2:cdrwa".into(),
                "world:anyone:r".into()
            ])
        );
        assert_eq!(resolved(&acl, &ids[..1]), Err(ErrorCode::INVALID_ACL));
    }

    #[test]
    fn x509_acl_uses_the_certificate_subject() {
        let alice = "CN=alice,O=Lab\\, Inc.";
        let acl = [Acl::new(Perms::READ, "x509", alice)];
        assert_eq!(resolved(&acl, &[]), Ok(vec![format!("x509:{alice}:r")]));
        let auth = [Acl::new(Perms::READ, "auth", "")];
        let ids = [Id::new("x509", alice)];
        assert_eq!(resolved(&auth, &ids), Ok(vec![format!("x509:{alice}:r")]));
    }

    #[test]
    fn sasl_ids_with_a_realm_must_be_kerberos_principals() {
        let is_accepted = |id| is_valid(&Id::new("sasl", id), &["sasl"]);
        for id in ["ann", "a/b/c", "ann@REALM", "hbase/host@REALM"] {
            assert!(is_accepted(id), "{id}");
        }
        for id in ["", "a@B@C", "a/b/c@REALM", "a@B/c"] {
            assert!(!is_accepted(id), "{id}");
        }
    }

    #[test]
    fn acl_is_limited_to_1000_entries() {
        let acl: Vec<_> = (0..1001).map(|n| Acl::world(Perms(n))).collect();
        assert_eq!(resolved(&acl[..1000], &[]).unwrap().len(), 1000);
        assert_eq!(resolved(&acl, &[]), Err(ErrorCode::INVALID_ACL));
    }

    #[test]
    fn auth_expansion_is_bounded() {
        let ids: Vec<_> = (0..1000)
            .map(|n| Id::new("digest", format!("user{n}:hash")))
            .collect();
        let auth = |n| Acl::new(Perms(n), "auth", "");
        assert_eq!(resolved(&[auth(1)], &ids).unwrap().len(), 1000);
        let acl: Vec<_> = (0..60_000).map(auth).collect();
        assert_eq!(resolved(&acl, &ids), Err(ErrorCode::INVALID_ACL));
    }

    #[test]
    fn acl_duplicates_are_dropped_and_invalid_ids_rejected() {
        let read = Acl::world(Perms::READ);
        assert_eq!(
            resolved(&[read.clone(), read.clone()], &[]),
            Ok(vec!["world:anyone:r".into()])
        );
        assert_eq!(resolve(None, &[], &["digest"]), Err(ErrorCode::INVALID_ACL));
        for (scheme, id) in [
            ("world", "someone"),
            ("super", "x"),
            ("digest", "user"),
            ("digest", "user:"),
            ("digest", "a:b:c"),
            ("ip", "1.2.3"),
            ("x509", "alice"),
            ("x509", "CN=alice,,O=x"),
            ("unheard", "of"),
        ] {
            let acl = [Acl::new(Perms::ALL, scheme, id)];
            assert_eq!(
                resolved(&acl, &[]),
                Err(ErrorCode::INVALID_ACL),
                "{scheme}:{id}"
            );
        }
    }
}
