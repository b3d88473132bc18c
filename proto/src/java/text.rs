//! Reads the files of a configuration, however an editor has saved them.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use super::properties;

/// The size limit for a configuration file.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Reads a file of a configuration.
///
/// # Errors
///
/// Fails on an I/O error, or if the file is too large.
pub fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if read as u64 > MAX_FILE_BYTES {
        let what = format!("file is larger than {MAX_FILE_BYTES} bytes");
        return Err(io::Error::new(ErrorKind::InvalidData, what));
    }
    Ok(bytes)
}

/// Reads a text file that holds passwords or JVM options.
///
/// # Errors
///
/// Fails like [`read_bounded`] and [`decode`].
pub fn read_text(path: &Path) -> Result<String, String> {
    decode(&read_bounded(path).map_err(|error| error.to_string())?)
}

/// Decodes each line as UTF-8 or else as ISO 8859-1, so that a comment in one encoding does not
/// change a password in the other. Drops byte order marks, and normalizes line endings.
///
/// # Errors
///
/// Fails if the bytes are binary data or UTF-16.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    require_text(bytes).map_err(|why| format!("{why}; save it as UTF-8"))?;
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let text: String = lines.map(|line| properties::decode(line.into())).collect();
    Ok(properties::unix_lines(&text))
}

/// Rejects binary data and UTF-16, which the fallback to ISO 8859-1 would misread.
///
/// # Errors
///
/// Fails if the bytes contain a zero.
pub fn require_text(bytes: &[u8]) -> Result<(), &'static str> {
    if bytes.contains(&0) {
        return Err("not a text file, or encoded as UTF-16");
    }
    Ok(())
}

/// Returns the password in a file that holds nothing else, without surrounding whitespace.
///
/// # Errors
///
/// Fails if the file also has a comment.
pub fn single_password(text: &str) -> Result<&str, String> {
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
