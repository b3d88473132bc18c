//! Decodes the text files that hold passwords or JVM options, however an editor has saved them.

use crate::properties;

/// Decodes each line as UTF-8 or else as ISO 8859-1, so that a comment in one encoding does not
/// change a password in the other. Drops byte order marks, and normalizes line endings.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    if bytes.contains(&0) {
        return Err("not a text file, or encoded as UTF-16; save it as UTF-8".to_owned());
    }
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let text: String = lines.map(|line| properties::decode(line.into())).collect();
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Returns the password in a file that holds nothing else, without surrounding whitespace.
pub(super) fn single_password(text: &str) -> Result<&str, String> {
    let password = text.trim();
    let is_comment = |(_, line): &(usize, &str)| line.trim_start().starts_with('#');
    match (1..).zip(text.lines()).find(is_comment) {
        Some((number, _)) if password.contains('\n') => Err(format!(
            "line {number} looks like a comment; the file must hold only the password"
        )),
        _ => Ok(password),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_decoded_independently() {
        let decoded = decode(b"\xef\xbb\xbf# caf\xe9\r\nz\xc3\xbcrich\ra").unwrap();
        assert_eq!(decoded, "# café\nzürich\na");
        assert!(decode(b"\xff\xfea\0").unwrap_err().contains("UTF-16"));
    }

    #[test]
    fn single_password_excludes_whitespace_and_rejects_comments() {
        assert_eq!(single_password("\n #a b \n\n"), Ok("#a b"));
        let error = single_password("secret\n# ours\n").unwrap_err();
        assert!(error.contains("line 2") && !error.contains("secret"));
    }
}
