//! Matches the names in certificates against hosts (spec: operations, section 1.3). Not a stable
//! API.

use std::net::IpAddr;

/// Returns whether a name in a certificate matches a host name or an address.
///
/// As in Java, a `*` matches any part of one label, except in the last label or in an address.
pub fn matches(name: &str, host: &str) -> bool {
    match (name.parse::<IpAddr>(), host.parse::<IpAddr>()) {
        (Ok(name), Ok(host)) => return name == host,
        (Err(_), Err(_)) => {}
        _ => return false,
    }
    let (name, host) = match host.strip_suffix('.') {
        Some(host) => (name.trim_suffix('.'), host),
        None => (name, host),
    };
    let patterns = name.rsplit('.');
    let labels = host.rsplit('.');
    is_dns_name(name)
        && patterns
            .clone()
            .next()
            .is_some_and(|last| !last.contains('*'))
        && patterns.clone().count() == labels.clone().count()
        && patterns
            .zip(labels)
            .all(|(pattern, label)| matches_label(pattern, label))
}

/// Returns whether a name in a certificate could match a host name.
pub(crate) fn is_dns_name(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.*".contains(&byte);
    !name.is_empty() && name.bytes().all(is_valid)
}

/// Returns whether a label matches a pattern, in which each `*` stands for any characters.
pub(crate) fn matches_label(pattern: &str, label: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let label = label.to_ascii_lowercase();
    let mut parts = pattern.split('*');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
        return !label.is_empty() && pattern == label;
    };
    let rest = label
        .strip_prefix(first)
        .and_then(|rest| parts.try_fold(rest, |rest, part| Some(rest.split_once(part)?.1)));
    !label.is_empty() && rest.is_some_and(|rest| rest.ends_with(last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_matches_its_hosts_and_no_similar_ones() {
        for (name, host, other) in [
            ("zk.A.test", "ZK.a.test.", "zk.a.test.b"),
            ("zk.test.", "zk.test.", "zk.test"),
            ("*.zk-hs", "zk-0.zk-hs", "zk-hs"),
            ("*.a.test", "zk.a.test", "b.zk.a.test"),
            ("*.a.test", "_1.a.test", ".a.test"),
            ("zk*.test", "zk.test", "azk1.test"),
            ("ab*ba.test", "abba.test", "aba.test"),
            ("z*-*a.test", "zk-1a.test", "zk1a.test"),
            ("zk.*.test", "zk.a.test", "zk.a.b.test"),
            ("::1", "0:0:0:0:0:0:0:1", "::2"),
            ("10.0.0.7", "10.0.0.7", "10.0.0.7."),
        ] {
            assert!(matches(name, host), "{name} {host}");
            assert!(!matches(name, other), "{name} {other}");
        }
    }

    #[test]
    fn wildcard_matches_neither_the_last_label_nor_an_address() {
        for (name, host) in [
            ("*", "zk"),
            ("*.", "zk."),
            ("zk.*", "zk.a"),
            ("*.0.0.7", "10.0.0.7"),
        ] {
            assert!(!matches(name, host), "{name} {host}");
        }
    }
}
