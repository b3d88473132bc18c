//! The format of `zoo.cfg`: Java's properties files.
//!
//! `key=value`, `key:value` or `key value`; comments begin with `#` or `!`; a backslash escapes a
//! character or continues the line.

use std::str::{Chars, FromStr};

use quorate_proto::Zxid;

/// One entry of a properties file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Property {
    pub(crate) key: String,
    pub(crate) value: String,
    /// The line on which it begins, counted from 1.
    pub(crate) line: usize,
    /// The value has lost backslashes that were hardly meant as escapes, as those of a path on Windows.
    pub(crate) lost_backslashes: bool,
}

/// A line that is not in the format.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {what}")]
pub(crate) struct Malformed {
    pub(crate) line: usize,
    pub(crate) what: String,
}

/// Parses all entries in order, duplicates included, with keys and values trimmed.
pub(crate) fn parse(text: &str) -> Result<Vec<Property>, Malformed> {
    let mut entries = Vec::new();
    for (line, logical) in logical_lines(text) {
        let (raw_key, raw_value) = split_entry(&logical);
        let unescape = |raw: &str| unescape(raw).map_err(|what| Malformed { line, what });
        entries.push(Property {
            key: unescape(raw_key)?.trim().to_owned(),
            value: unescape(raw_value)?.trim().to_owned(),
            line,
            lost_backslashes: has_odd_escape(raw_value),
        });
    }
    Ok(entries)
}

/// Returns the text without the entries whose keys are `unwanted`. Nothing else changes but the
/// ends of lines.
pub(crate) fn without(text: &str, unwanted: impl Fn(&str) -> bool) -> Result<String, Malformed> {
    let entries = parse(text)?.into_iter();
    let unwanted: Vec<usize> = entries
        .filter(|entry| unwanted(&entry.key))
        .map(|entry| entry.line)
        .collect();
    let mut kept = String::with_capacity(text.len());
    let mut continued = false;
    for (index, line) in unix_lines(text).split_inclusive('\n').enumerate() {
        if continued || unwanted.binary_search(&(index + 1)).is_ok() {
            continued = continues(line.trim_end_matches('\n'));
        } else {
            kept.push_str(line);
        }
    }
    Ok(kept)
}

/// Decodes bytes as UTF-8, or else as ISO 8859-1. A leading byte order mark, which some editors
/// write and none shows, is dropped.
pub(crate) fn decode(mut bytes: Vec<u8>) -> String {
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    String::from_utf8(bytes).unwrap_or_else(|error| decode_as_java(error.as_bytes()))
}

/// Returns the value before what looks like a comment, if there is one. The format has comments
/// only on lines of their own, so that this one belongs to the value.
pub(crate) fn before_comment(value: &str) -> Option<&str> {
    let mut starts = value.match_indices('#').map(|(at, _)| &value[..at]);
    let before = starts.find(|before| before.ends_with(BLANKS))?;
    Some(before.trim_end_matches(BLANKS))
}

/// Returns the text as Java decodes a properties file, whatever was meant.
pub(crate) fn decode_as_java(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Returns the value as a properties file has it for all readers alike, in ASCII.
pub(crate) fn escape(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for char in value.chars() {
        match char {
            '\\' => escaped.push_str("\\\\"),
            ' '..='~' => escaped.push(char),
            _ => {
                for unit in char.encode_utf16(&mut [0; 2]) {
                    escaped.push_str(&format!("\\u{unit:04x}"));
                }
            }
        }
    }
    escaped
}

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

fn unix_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Joins continued lines, and drops comments and empty ones.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let normal = unix_lines(text);
    let mut lines = normal.split('\n').enumerate();
    let mut logical = Vec::new();
    while let Some((index, line)) = lines.next() {
        let line = line.trim_start_matches(BLANKS);
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut joined = line.to_owned();
        while continues(&joined) {
            joined.pop();
            match lines.next() {
                Some((_, next)) => joined.push_str(next.trim_start_matches(BLANKS)),
                None => break,
            }
        }
        if !joined.is_empty() {
            logical.push((index + 1, joined));
        }
    }
    logical
}

/// Returns true if a line ends in a backslash that is not itself escaped.
fn continues(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits at the first unescaped `=`, `:` or blank. Blanks around an `=` or `:` belong to it.
fn split_entry(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends = !escaped && (c == '=' || c == ':' || BLANKS.contains(&c));
        escaped = c == '\\' && !escaped;
        ends
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    let rest = rest.strip_prefix(['=', ':']).unwrap_or(rest);
    (key, rest.trim_start_matches(BLANKS))
}

/// Returns true if a backslash stands before a letter or a digit, other than in `\uXXXX`.
fn has_odd_escape(raw: &str) -> bool {
    let mut chars = raw.chars();
    while chars.any(|char| char == '\\') {
        let escaped = chars.next();
        if escaped.is_some_and(|char| char.is_alphanumeric() && char != 'u') {
            return true;
        }
    }
    false
}

fn unescape(raw: &str) -> Result<String, String> {
    const MALFORMED: &str = "malformed \\uXXXX escape; write \\\\ for a backslash";
    let mut text = String::with_capacity(raw.len());
    let mut chars = raw.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            text.push(c);
            continue;
        }
        match chars.next() {
            Some('t') => text.push('\t'),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('f') => text.push('\u{c}'),
            Some('u') => text.push(unicode_escape(&mut chars).ok_or(MALFORMED)?),
            Some(other) => text.push(other),
            None => {}
        }
    }
    Ok(text)
}

/// Parses what follows `\u`: four hex digits, twice for a character beyond 16 bits.
fn unicode_escape(chars: &mut Chars<'_>) -> Option<char> {
    let first = code_unit(chars)?;
    if !(0xd800..0xdc00).contains(&first) {
        return char::from_u32(first.into());
    }
    *chars = chars.as_str().strip_prefix("\\u")?.chars();
    char::decode_utf16([first, code_unit(chars)?]).next()?.ok()
}

fn code_unit(chars: &mut Chars<'_>) -> Option<u16> {
    let mut unit = 0u16;
    for _ in 0..4 {
        let digit = chars.next()?.to_digit(16)?;
        unit = (unit << 4) | u16::try_from(digit).ok()?;
    }
    Some(unit)
}

/// Parses a decimal number as Java does: an optional sign, then digits.
pub(crate) fn integer<T: FromStr>(text: &str) -> Result<T, String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("{text:?} is not a whole number"));
    }
    text.parse().map_err(|_| {
        if text.starts_with('-') {
            format!("{text} must not be negative")
        } else {
            format!("{text} is too large")
        }
    })
}

/// Parses the version of a configuration, which is a zxid in hex.
pub(crate) fn hexadecimal(text: &str) -> Result<Zxid, String> {
    let number = u64::from_str_radix(text, 16).ok();
    number
        .and_then(|number| i64::try_from(number).ok())
        .map(Zxid)
        .ok_or_else(|| format!("{text:?} is not a hexadecimal number"))
}

/// Parses the number of a port.
pub(crate) fn port(text: &str) -> Result<u16, String> {
    let number: i64 = integer(text)?;
    u16::try_from(number).map_err(|_| format!("port out of range: {number} (0 to 65535)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_pairs(text: &str, expected: &[(&str, &str)]) {
        let entries = parse(text).unwrap();
        let pairs = entries.iter().map(|entry| (&*entry.key, &*entry.value));
        assert_eq!(pairs.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn separators_and_blanks() {
        let text = "a=1\nb:2\nc 3\n  d  =  4  \ne\t:\t5\nf\ng==6\nh = : 7\n=8";
        let expected = [
            ("a", "1"),
            ("b", "2"),
            ("c", "3"),
            ("d", "4"),
            ("e", "5"),
            ("f", ""),
            ("g", "=6"),
            ("h", ": 7"),
            ("", "8"),
        ];
        assert_pairs(text, &expected);
    }

    #[test]
    fn comments_and_line_ends() {
        let text = "# x=1\r\n ! y=2\r\n\r\na=1\rb=2 # not a comment\n";
        assert_pairs(text, &[("a", "1"), ("b", "2 # not a comment")]);
    }

    #[test]
    fn what_looks_like_a_comment_behind_a_value() {
        assert_eq!(before_comment("5 # ticks # of 2 s"), Some("5"));
        assert_eq!(before_comment("/data#1 \t #"), Some("/data#1"));
        assert_eq!(before_comment("/data#1"), None);
    }

    #[test]
    fn escapes() {
        let text = "a\\=b\\ c=x\\ty\npath=C:\\\\data\nu=\\u00e9\\uD83D\\uDE00\nk=\\q";
        let expected = [
            ("a=b c", "x\ty"),
            ("path", "C:\\data"),
            ("u", "é😀"),
            ("k", "q"),
        ];
        assert_pairs(text, &expected);
    }

    #[test]
    fn escaped_values_are_read_alike_by_all() {
        let value = "/data/zÃ¼rich 😀\\x";
        let line = format!("a={}", escape(value));
        assert!(line.is_ascii());
        assert_pairs(&line, &[("a", value)]);
    }

    #[test]
    fn paths_of_windows_lose_their_backslashes() {
        for (line, lost) in [
            (r"a=D:\kafka\data", true),
            (r"a=D:\\kafka\\data", false),
            (r"a=\u00e9\ \=", false),
        ] {
            assert_eq!(parse(line).unwrap()[0].lost_backslashes, lost, "{line}");
        }
    }

    #[test]
    fn continued_lines_count_from_their_first() {
        let text = "\na=1,\\\n   2,\\\n\t3\n# c\\\nb=\\\\\nc=4\\";
        let entries = parse(text).unwrap();
        let seen: Vec<_> = entries
            .iter()
            .map(|e| (e.line, e.key.as_str(), e.value.as_str()))
            .collect();
        assert_eq!(seen, [(2, "a", "1,2,3"), (6, "b", "\\"), (7, "c", "4")]);
    }

    #[test]
    fn malformed_escapes_name_their_line() {
        for bad in [
            "a=\\u12",
            "a=\\uzzzz",
            "a=\\ud800",
            "a=\\ud800\\u0041",
            "a=\\udc00",
        ] {
            let error = parse(&format!("x=1\n{bad}\n")).unwrap_err();
            assert_eq!(error.line, 2, "{bad}");
        }
    }

    #[test]
    fn bytes_that_are_not_utf8_are_latin1() {
        assert_eq!(decode(vec![b'a', 0xe9]), "aé");
        assert_eq!(decode("aé".as_bytes().to_vec()), "aé");
        assert_eq!(decode(b"\xef\xbb\xbfa\xe9".to_vec()), "aé");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "\\PC*|[\\\\u#!=: \n\r\tab0-9]*") {
            let lines = text.len() + 1;
            match parse(&text) {
                Ok(entries) => assert!(entries.iter().all(|entry| entry.line <= lines)),
                Err(error) => assert!(error.line <= lines),
            }
        }
    }
}
