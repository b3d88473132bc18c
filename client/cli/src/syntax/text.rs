//! Reads text as editors and shells save it: UTF-8, or UTF-16 with a byte order mark.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use quorate_proto::frame::DEFAULT_MAX_FRAME;
use quorate_proto::java::text::read_bounded;
use quorate_proto::programs::text::decoded;

/// The longest line, as a multiple of the largest request. JSON needs up to six characters for a
/// byte. The data and the ACL can each fill a request.
const LINE_BYTES_PER_FRAME_BYTE: u64 = 32;

/// The lines of a text, without byte order marks and line endings. It never waits for input beyond
/// the current line.
pub(crate) struct Lines {
    input: BufReader<Box<dyn Read + Send>>,
    number: u64,
    /// The length of the longest line, in bytes.
    limit: u64,
}

impl Lines {
    /// Accepts every line that can describe requests of `max_frame` bytes.
    pub(crate) fn new(input: impl Read + Send + 'static, max_frame: usize) -> Self {
        Lines {
            input: BufReader::new(decoded(input)),
            number: 0,
            limit: LINE_BYTES_PER_FRAME_BYTE * (max_frame as u64 + 1),
        }
    }

    /// Returns the number of the line that was requested last, from 1.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Reads a line; `None` at the end. The error for a line above the limit has the kind
    /// [`io::ErrorKind::FileTooLarge`].
    pub(crate) fn read(&mut self) -> io::Result<Option<String>> {
        self.read_with_comments(|_| false)
    }

    /// Like [`Lines::read`], but drops malformed bytes in a comment. `ends_in_comment` receives the
    /// part of the line before them.
    pub(crate) fn read_with_comments(
        &mut self,
        ends_in_comment: impl Fn(&str) -> bool,
    ) -> io::Result<Option<String>> {
        self.number += 1;
        let mut input = (&mut self.input).take(self.limit);
        let mut line = Vec::new();
        while let Err(error) = input.read_until(b'\n', &mut line) {
            let is_malformed = error.kind() == io::ErrorKind::InvalidData;
            if !(is_malformed && str::from_utf8(&line).is_ok_and(&ends_in_comment)) {
                return Err(error);
            }
        }
        // This comes first, because the limit may have cut a character in two.
        if input.limit() == 0 {
            let what = format!("the line exceeds the limit of {} MiB", self.limit >> 20);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
        }
        let line = String::from_utf8(line).map_err(io::Error::other)?;
        let text = line.trim_suffix('\n');
        let text = text.trim_suffix('\r');
        // Concatenated files have marks on later lines too.
        let text = text.trim_start_matches('\u{feff}');
        Ok((!line.is_empty()).then(|| text.to_owned()))
    }
}

/// Returns the lines of a file with settings, whose size is limited.
fn lines_of(path: &Path) -> io::Result<Lines> {
    Ok(Lines::new(
        Cursor::new(read_bounded(path)?),
        DEFAULT_MAX_FRAME,
    ))
}

/// Reads a text file. An error in its content names the line.
pub(crate) fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    let mut lines = lines_of(path.as_ref())?;
    let mut text = String::new();
    loop {
        match lines.read() {
            Ok(Some(line)) => text.extend([&line, "\n"]),
            Ok(None) => return Ok(text),
            Err(error) => return Err(io::Error::other(format!("line {}: {error}", lines.number))),
        }
    }
}

/// Reads the first line of a text file, and ignores the rest.
pub(crate) fn read_first_line(path: &Path) -> io::Result<String> {
    let mut line = lines_of(path)?.read()?.unwrap_or_default();
    // Converting a file to CRLF twice doubles the carriage return, which no password ends with.
    if line.ends_with('\r') {
        line.pop();
    }
    Ok(line)
}

/// Returns whether a line is a comment.
pub(crate) fn is_comment(line: &str) -> bool {
    line.trim_start_matches('\u{feff}')
        .trim_start()
        .starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read_file(&file).map_err(|error| error.to_string())
    }

    #[test]
    fn text_is_the_same_in_every_encoding() {
        // In UTF-16, U+010A contains the byte of a newline.
        let saved = "\u{feff}a \u{10a}\r\n\r\n\u{1f600}";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect();
        for bytes in [
            Vec::from(saved),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ] {
            assert_eq!(read(&bytes).unwrap(), "a \u{10a}\n\n\u{1f600}\n");
        }
    }

    #[test]
    fn malformed_text_is_rejected_with_its_line() {
        for bytes in [
            &b"a\ncaf\xe9\n"[..],
            b"\xef\xbb\xbfa\n# caf\xe9",
            b"\xff\xfe\n\0a",
            b"\xff\xfe\n\0\0\xd8a\0",
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.starts_with("line 2: invalid text"), "{error}");
        }
    }

    #[test]
    fn first_line_loses_a_doubled_carriage_return_and_ignores_the_rest() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"secret\r\r\ncaf\xe9").unwrap();
        assert_eq!(read_first_line(file.path()).unwrap(), "secret");
    }
}
