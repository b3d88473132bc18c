//! Formatting of znodes, as text exactly like zkCli, and as JSON.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use quorate_proto::escape::Escaped;
use quorate_proto::{Acl, Perms, Stat};
use serde_json::{Value, json};

/// Formats a stat, one field per line.
pub(crate) fn stat(stat: &Stat) -> String {
    format!(
        "cZxid = {:#x}\nctime = {}\nmZxid = {:#x}\nmtime = {}\npZxid = {:#x}\ncversion = {}\n\
         dataVersion = {}\naclVersion = {}\nephemeralOwner = {:#x}\ndataLength = {}\n\
         numChildren = {}\n",
        stat.czxid,
        time(stat.ctime, &TimeZone::system()),
        stat.mzxid,
        time(stat.mtime, &TimeZone::system()),
        stat.pzxid,
        stat.cversion,
        stat.version,
        stat.aversion,
        stat.ephemeral_owner,
        stat.data_length,
        stat.num_children
    )
}

/// Converts a stat to JSON. Session ids are strings, because many JSON parsers cannot represent
/// them exactly as numbers.
pub(crate) fn stat_json(stat: &Stat) -> Value {
    json!({
        "czxid": stat.czxid,
        "mzxid": stat.mzxid,
        "pzxid": stat.pzxid,
        "ctime": stat.ctime,
        "mtime": stat.mtime,
        "version": stat.version,
        "cversion": stat.cversion,
        "aversion": stat.aversion,
        "ephemeral_owner": format!("{:#x}", stat.ephemeral_owner),
        "data_length": stat.data_length,
        "num_children": stat.num_children,
    })
}

/// Formats milliseconds since the Unix epoch as `Thu Jan 01 00:00:00 UTC 1970`.
fn time(millis: i64, zone: &TimeZone) -> String {
    match Timestamp::from_millisecond(millis) {
        Ok(time) => {
            let time = time.to_zoned_datetime(zone.clone());
            time.strftime("%a %b %d %H:%M:%S %Z %Y").to_string()
        }
        Err(_) => format!("{millis} ms"),
    }
}

/// Formats a list as `[a, b]`.
pub(crate) fn list(items: &[impl AsRef<str>]) -> String {
    let items: Vec<&str> = items.iter().map(AsRef::as_ref).collect();
    format!("[{}]", items.join(", "))
}

/// Returns a number with its noun, such as `2 znodes`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Formats an ACL, two lines per entry.
pub(crate) fn acl(acl: &[Acl<'_>]) -> String {
    acl.iter().fold(String::new(), |mut out, entry| {
        let Acl { perms, id } = entry;
        let _ = writeln!(out, "'{},'{}\n: {perms}", id.scheme, Escaped(&id.id));
        out
    })
}

pub(crate) fn acl_json(acl: &[Acl<'_>]) -> Value {
    acl.iter()
        .map(|entry| {
            json!({
                "scheme": entry.id.scheme,
                "id": entry.id.id,
                "perms": entry.perms.to_string(),
            })
        })
        .collect()
}

/// Parses `scheme:id:perms` entries separated by commas. The id may contain colons, and commas
/// that do not follow a complete entry.
pub(crate) fn parse_acl(text: &str) -> Result<Vec<Acl<'static>>, String> {
    let entry = |entry: &str| {
        let malformed = || format!("{entry:?} does not have the form scheme:id:perms");
        let (scheme, rest) = entry.split_once(':').ok_or_else(malformed)?;
        let (id, perms) = rest.rsplit_once(':').ok_or_else(malformed)?;
        let perms = parse_perms(perms).map_err(|reason| format!("{entry:?}: {reason}"))?;
        Ok(Acl::new(perms, scheme, id).into_owned())
    };
    let mut acl = Vec::new();
    let mut start = 0;
    for (comma, _) in text.match_indices(',') {
        match entry(&text[start..comma]) {
            Ok(parsed) => {
                acl.push(parsed);
                start = comma + 1;
            }
            // A mistyped entry must not become part of the next one's id.
            Err(error) if starts_entry(&text[comma + 1..]) => return Err(error),
            Err(_) => {}
        }
    }
    acl.push(entry(&text[start..])?);
    Ok(acl)
}

/// Returns whether the text after a comma looks like an ACL entry, and not like the rest of an id.
fn starts_entry(text: &str) -> bool {
    const SCHEMES: [&str; 6] = ["world", "auth", "digest", "ip", "sasl", "x509"];
    let part = text.split(',').next().unwrap_or_default();
    part.split_once(':').is_some_and(|(scheme, rest)| {
        SCHEMES.contains(&scheme.trim()) || rest.contains(':') && !scheme.contains('=')
    })
}

/// Parses permissions such as `cdrwa`.
pub(crate) fn parse_perms(letters: &str) -> Result<Perms, String> {
    letters.chars().try_fold(Perms(0), |perms, letter| {
        Ok(perms
            | match letter {
                'c' => Perms::CREATE,
                'd' => Perms::DELETE,
                'r' => Perms::READ,
                'w' => Perms::WRITE,
                'a' => Perms::ADMIN,
                _ => {
                    return Err(format!(
                        "unknown permission {letter:?}; expected c, d, r, w or a"
                    ));
                }
            })
    })
}

/// Returns the name and value of a JSON field for data: text if possible, otherwise base64.
pub(crate) fn data_json(data: Option<&[u8]>, as_base64: bool) -> (&'static str, Value) {
    match data {
        None => ("data", Value::Null),
        Some(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) if !as_base64 => ("data", text.into()),
            _ => ("data_base64", base64(bytes).into()),
        },
    }
}

pub(crate) fn base64(data: &[u8]) -> String {
    STANDARD.encode(data)
}

/// Decodes base64.
pub(crate) fn parse_base64(text: &str) -> Result<Vec<u8>, String> {
    let decoded = STANDARD.decode(text);
    decoded.map_err(|err| format!("{text:?} is not base64: {err}"))
}

/// Formats data as a table of offsets, hexadecimal numbers and characters, 16 per row.
pub(crate) fn hexdump(data: &[u8]) -> String {
    const ROW: usize = 16;
    let numbers = "-".repeat(3 * ROW + 1);
    let characters = "-".repeat(ROW);
    let rule = format!("+--------+{numbers}+{characters}+");
    let columns: String = (0..ROW).fold(String::new(), |mut out, column| {
        let _ = write!(out, "  {column:x}");
        out
    });
    let mut out = format!("         +{numbers}+\n         |{columns} |\n{rule}\n");
    for (index, row) in data.chunks(ROW).enumerate() {
        let hex = row.iter().fold(String::new(), |mut out, byte| {
            let _ = write!(out, " {byte:02x}");
            out
        });
        let text: String = row.iter().map(|byte| printable(*byte)).collect();
        let offset = index * ROW;
        let _ = writeln!(out, "|{offset:08x}|{hex:<48} |{text:<ROW$}|");
    }
    out + &rule
}

fn printable(byte: u8) -> char {
    if matches!(byte, b' '..=b'~') {
        char::from(byte)
    } else {
        '.'
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_formatted_like_zkcli() {
        let znode = Stat {
            czxid: 0x44a4c1,
            mzxid: 0x44a4c6,
            pzxid: 0x44a4c3,
            cversion: 2,
            version: 3,
            aversion: 1,
            ephemeral_owner: 0x0100_0020_5f93_0000,
            data_length: 5,
            num_children: 4,
            ..Stat::default()
        };
        let text = stat(&znode);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 11);
        assert_eq!(lines[0], "cZxid = 0x44a4c1");
        assert!(lines[1].starts_with("ctime = "));
        assert_eq!(lines[2], "mZxid = 0x44a4c6");
        assert_eq!(
            lines[4..7],
            ["pZxid = 0x44a4c3", "cversion = 2", "dataVersion = 3"]
        );
        assert_eq!(
            lines[7..9],
            ["aclVersion = 1", "ephemeralOwner = 0x10000205f930000"]
        );
        assert_eq!(lines[9..], ["dataLength = 5", "numChildren = 4"]);
        assert_eq!(stat_json(&znode)["ephemeral_owner"], "0x10000205f930000");
    }

    #[test]
    fn times_are_formatted_like_java_dates() {
        assert_eq!(time(0, &TimeZone::UTC), "Thu Jan 01 00:00:00 UTC 1970");
        assert_eq!(
            time(1_795_204_585_000, &TimeZone::UTC),
            "Fri Nov 20 19:56:25 UTC 2026"
        );
        assert_eq!(time(i64::MAX, &TimeZone::UTC), format!("{} ms", i64::MAX));
    }

    #[test]
    fn lists_and_acls_are_formatted_like_zkcli() {
        assert_eq!(list(&["a", "b"]), "[a, b]");
        assert_eq!(list(&[] as &[&str]), "[]");
        let entries = parse_acl("world:anyone:r,digest:user:hash=:cdrwa").unwrap();
        assert_eq!(entries[1], Acl::new(Perms::ALL, "digest", "user:hash="));
        assert_eq!(
            acl(&entries),
            "'world,'anyone\n: r\n'digest,'user:hash=\n: cdrwa\n"
        );
        assert_eq!(acl_json(&entries)[0]["perms"], "r");
    }

    #[test]
    fn acl_ids_may_contain_commas() {
        for id in ["CN=alice,O=Example", "CN=a:b,OU=x\\, y,O=c:d", "a,b"] {
            let own = Acl::new(Perms::ALL, "x509", id);
            let expected = [own.clone(), Acl::world(Perms::READ), own];
            let text = format!("x509:{id}:cdrwa,world:anyone:r,x509:{id}:cdrwa");
            assert_eq!(parse_acl(&text).unwrap(), expected, "{text}");
        }
        for mistyped in [
            "sasl:alice,sasl:bob:r",
            "sasl:alice,sasl:ward",
            "sasl:alice:rx,custom:bob:r",
            "world:anyone:r,",
            ",world:anyone:r",
        ] {
            assert!(parse_acl(mistyped).is_err(), "{mistyped}");
        }
    }

    #[test]
    fn acl_parse_errors_name_the_problem() {
        assert!(parse_acl("world:anyone").unwrap_err().contains("the form"));
        assert!(parse_acl("world").unwrap_err().contains("the form"));
        assert!(parse_acl("ip:::rx").unwrap_err().contains("'x'"));
    }

    #[test]
    fn data_is_text_or_base64() {
        assert_eq!(data_json(None, false), ("data", Value::Null));
        assert_eq!(data_json(Some(b"x"), false), ("data", "x".into()));
        assert_eq!(data_json(Some(b"x"), true), ("data_base64", "eA==".into()));
        assert_eq!(
            data_json(Some(&[255]), false),
            ("data_base64", "/w==".into())
        );
        assert_eq!(parse_base64("eA==").unwrap(), b"x");
        assert!(parse_base64("?").is_err());
    }

    #[test]
    fn hexdump_has_offsets_bytes_and_characters() {
        assert_eq!(
            hexdump(b"hello\n"),
            "         +-------------------------------------------------+\n\
             \x20        |  0  1  2  3  4  5  6  7  8  9  a  b  c  d  e  f |\n\
             +--------+-------------------------------------------------+----------------+\n\
             |00000000| 68 65 6c 6c 6f 0a                               |hello.          |\n\
             +--------+-------------------------------------------------+----------------+"
        );
    }
}
