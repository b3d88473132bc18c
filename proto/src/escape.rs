//! Escapes untrusted text for line-oriented output, so that it cannot forge a line or control a
//! terminal. Not a stable API.

use std::fmt::{self, Write};

/// Returns whether `c` is a control character or a line separator, or changes the direction of text.
pub fn is_special(c: char) -> bool {
    let is_mark = matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}');
    c.is_control() || is_mark || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the special characters that JSON permits in strings. The result has the same value.
pub fn in_json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for c in json.chars() {
        // Lower ones are whitespace between values.
        if c > ' ' && is_special(c) {
            let _ = write!(text, "\\u{:04x}", u32::from(c));
        } else {
            text.push(c);
        }
    }
    text
}

/// Displays a value with its special characters as Rust escape sequences.
#[derive(Debug, Clone, Copy)]
pub struct Escaped<T>(pub T);

impl<T: fmt::Display> fmt::Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaping(f), "{}", self.0)
    }
}

struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, mut text: &str) -> fmt::Result {
        while let Some((at, special)) = text.char_indices().find(|(_, c)| is_special(*c)) {
            write!(self.0, "{}{}", &text[..at], special.escape_default())?;
            text = &text[at + special.len_utf8()..];
        }
        self.0.write_str(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_has_no_control_characters_or_line_separators() {
        let shown = Escaped("Jörg\r\n\t\x1b[2J\u{85}\u{2028}.").to_string();
        assert_eq!(shown, r"Jörg\r\n\t\u{1b}[2J\u{85}\u{2028}.");
    }
}
