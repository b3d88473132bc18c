//! Reads text as editors and shells save it: UTF-8, or UTF-16 with a byte order mark.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use quorate_proto::frame::DEFAULT_MAX_FRAME;

/// The longest line, as a multiple of the largest request. JSON needs up to six characters for a
/// byte, and UTF-16 two bytes for a character. The data and the ACL can each fill a request.
const LINE_BYTES_PER_FRAME_BYTE: u64 = 32;

#[derive(Debug, Clone, Copy)]
enum Encoding {
    Utf8,
    /// With the conversion for its byte order.
    Utf16(fn([u8; 2]) -> u16),
}

/// The lines of a text, without byte order marks and line endings. It never waits for input beyond
/// the current line.
pub(crate) struct Lines<R> {
    input: R,
    /// Unknown until the first line is read.
    encoding: Option<Encoding>,
    number: u64,
    /// The length of the longest line, in bytes.
    limit: u64,
}

impl<R: BufRead> Lines<R> {
    /// Accepts every line that can describe requests of `max_frame` bytes.
    pub(crate) fn new(input: R, max_frame: usize) -> Self {
        Lines {
            input,
            encoding: None,
            number: 0,
            limit: LINE_BYTES_PER_FRAME_BYTE * (max_frame as u64 + 1),
        }
    }

    /// Returns the number of the line that was requested last, from 1.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Reads a line; `None` at the end. Only a comment may be in another encoding. The error for a
    /// line above the limit has the kind [`io::ErrorKind::FileTooLarge`].
    pub(crate) fn read(&mut self) -> io::Result<Option<String>> {
        self.number += 1;
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => detect(&mut self.input)?,
        };
        self.encoding = Some(encoding);
        let mut input = (&mut self.input).take(self.limit);
        let line = match encoding {
            Encoding::Utf8 => utf8_line(&mut input),
            Encoding::Utf16(unit) => utf16_line(&mut input, unit),
        };
        // This comes first, because the limit may have cut a character in two.
        if input.limit() == 0 {
            let what = format!("the line exceeds the limit of {} MiB", self.limit >> 20);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, what));
        }
        let line = line?;
        let text = line.strip_suffix('\n').unwrap_or(&line);
        let text = text.strip_suffix('\r').unwrap_or(text);
        // Concatenated files have marks on later lines too.
        let text = text.trim_start_matches('\u{feff}');
        Ok((!line.is_empty()).then(|| text.to_owned()))
    }
}

/// Reads a text file. An error in its content names the line.
pub(crate) fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    let mut lines = Lines::new(BufReader::new(File::open(path)?), DEFAULT_MAX_FRAME);
    let mut text = String::new();
    loop {
        match lines.read() {
            Ok(Some(line)) => text.extend([&line, "\n"]),
            Ok(None) => return Ok(text),
            Err(error) => return Err(io::Error::other(format!("line {}: {error}", lines.number))),
        }
    }
}

/// Returns whether a line is a comment.
pub(crate) fn is_comment(line: &str) -> bool {
    line.trim_start_matches('\u{feff}')
        .trim_start()
        .starts_with('#')
}

/// Consumes a UTF-16 byte order mark, whose bytes never occur in UTF-8.
fn detect(input: &mut impl BufRead) -> io::Result<Encoding> {
    if !matches!(input.fill_buf()?.first(), Some(0xfe | 0xff)) {
        return Ok(Encoding::Utf8);
    }
    let mut mark = [0; 2];
    match input.read_exact(&mut mark).map(|()| mark) {
        Ok([0xff, 0xfe]) => Ok(Encoding::Utf16(u16::from_le_bytes)),
        Ok([0xfe, 0xff]) => Ok(Encoding::Utf16(u16::from_be_bytes)),
        _ => Err(unknown_encoding()),
    }
}

fn utf8_line(input: &mut impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line)?;
    String::from_utf8(line).or_else(|error| {
        let line = String::from_utf8_lossy(error.as_bytes()).into_owned();
        Some(line)
            .filter(|line| is_comment(line))
            .ok_or_else(unknown_encoding)
    })
}

fn utf16_line(input: &mut impl BufRead, unit: fn([u8; 2]) -> u16) -> io::Result<String> {
    let mut units = Vec::new();
    while units.last() != Some(&u16::from(b'\n')) && !input.fill_buf()?.is_empty() {
        let mut bytes = [0; 2];
        input
            .read_exact(&mut bytes)
            .map_err(|_| unknown_encoding())?;
        units.push(unit(bytes));
    }
    String::from_utf16(&units).map_err(|_| unknown_encoding())
}

fn unknown_encoding() -> io::Error {
    io::Error::other("invalid text encoding; save the file as UTF-8")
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
    fn invalid_text_is_rejected_except_in_comments() {
        assert_eq!(read(b" # caf\xe9\na").unwrap(), " # caf\u{fffd}\na\n");
        for bytes in [
            &b"a\ncaf\xe9\n"[..],
            b"\xff\xfe\n\0a",
            b"\xff\xfe\n\0\0\xd8",
        ] {
            let error = read(bytes).unwrap_err();
            assert!(error.starts_with("line 2: invalid text"), "{error}");
        }
    }
}
