//! Java properties files, the format of `zoo.cfg`.
//!
//! An entry is `key=value`, `key:value` or `key value`. Comments start with `#` or `!`. A backslash
//! escapes a character or continues the line.

use std::str::Chars;

/// One entry of a properties file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Property {
    pub key: String,
    pub value: String,
    /// The one-based line on which the entry starts.
    pub line: usize,
    /// Whether unescaping dropped backslashes that were probably meant literally, as in a Windows
    /// path.
    pub lost_backslashes: bool,
}

/// A syntax error.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {what}")]
pub struct Malformed {
    pub line: usize,
    pub what: String,
}

/// Parses all entries in order, duplicates included, with keys and values trimmed.
pub fn parse(text: &str) -> Result<Vec<Property>, Malformed> {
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

/// Returns the text without the entries whose keys are `unwanted`. Everything else is preserved,
/// except that line endings are normalized.
pub fn without(text: &str, unwanted: impl Fn(&str) -> bool) -> Result<String, Malformed> {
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

/// Decodes bytes as UTF-8, falling back to ISO 8859-1. Drops a leading byte order mark, which some
/// editors add invisibly.
pub fn decode(mut bytes: Vec<u8>) -> String {
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    String::from_utf8(bytes).unwrap_or_else(|error| decode_as_java(error.as_bytes()))
}

/// If the value ends in an apparent inline comment, returns the part before it. The format has no
/// inline comments, so that text is really part of the value.
pub fn before_comment(value: &str) -> Option<&str> {
    let mut starts = value.match_indices('#').map(|(at, _)| &value[..at]);
    let before = starts.find(|before| before.ends_with(WHITESPACE))?;
    Some(before.trim_end_matches(WHITESPACE))
}

/// Decodes bytes as ISO 8859-1, as Java does regardless of the intended encoding.
pub fn decode_as_java(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Escapes a value as ASCII, so that Java and this parser read it identically.
pub fn escape(value: &str) -> String {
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
const WHITESPACE: [char; 3] = [' ', '\t', '\u{c}'];

pub(super) fn unix_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Joins continuation lines, and drops comments and blank lines.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let normal = unix_lines(text);
    let mut lines = normal.split('\n').enumerate();
    let mut logical = Vec::new();
    while let Some((index, line)) = lines.next() {
        let line = line.trim_start_matches(WHITESPACE);
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut joined = line.to_owned();
        while continues(&joined) {
            joined.pop();
            match lines.next() {
                Some((_, next)) => joined.push_str(next.trim_start_matches(WHITESPACE)),
                None => break,
            }
        }
        if !joined.is_empty() {
            logical.push((index + 1, joined));
        }
    }
    logical
}

/// Returns whether a line ends in an unescaped backslash.
fn continues(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits at the first unescaped `=`, `:` or whitespace. Whitespace around `=` or `:` is part of
/// the separator.
fn split_entry(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line.find(|c: char| {
        let ends = !escaped && (c == '=' || c == ':' || WHITESPACE.contains(&c));
        escaped = c == '\\' && !escaped;
        ends
    });
    let (key, rest) = line.split_at(end.unwrap_or(line.len()));
    let rest = rest.trim_start_matches(WHITESPACE);
    let rest = rest.trim_prefix(['=', ':']);
    (key, rest.trim_start_matches(WHITESPACE))
}

/// Returns whether a backslash precedes a letter or digit, other than in `\uXXXX`.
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

/// Parses the four hex digits after `\u`, and a second escape if they start a surrogate pair.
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
    fn separators_and_whitespace() {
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
    fn comments_and_line_endings() {
        let text = "# x=1\r\n ! y=2\r\n\r\na=1\rb=2 # not a comment\n";
        assert_pairs(text, &[("a", "1"), ("b", "2 # not a comment")]);
    }

    #[test]
    fn inline_comment_is_detected() {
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
    fn escaped_values_are_ascii_and_round_trip() {
        let value = "/data/zÃ¼rich 😀\\x";
        let line = format!("a={}", escape(value));
        assert!(line.is_ascii());
        assert_pairs(&line, &[("a", value)]);
    }

    #[test]
    fn windows_paths_are_flagged_for_lost_backslashes() {
        for (line, lost) in [
            (r"a=D:\kafka\data", true),
            (r"a=D:\\kafka\\data", false),
            (r"a=\u00e9\ \=", false),
        ] {
            assert_eq!(parse(line).unwrap()[0].lost_backslashes, lost, "{line}");
        }
    }

    #[test]
    fn continuation_lines_report_their_first_line() {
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
    fn invalid_utf8_is_decoded_as_latin1() {
        assert_eq!(decode(vec![b'a', 0xe9]), "aé");
        assert_eq!(decode("aé".as_bytes().to_vec()), "aé");
        assert_eq!(decode(b"\xef\xbb\xbfa\xe9".to_vec()), "aé");
    }

    proptest::proptest! {
        #[test]
        fn parse_never_panics(text in "\\PC*|[\\\\u#!=: \n\r\tab0-9]*") {
            let lines = text.len() + 1;
            match parse(&text) {
                Ok(entries) => assert!(entries.iter().all(|entry| entry.line <= lines)),
                Err(error) => assert!(error.line <= lines),
            }
        }
    }
}
