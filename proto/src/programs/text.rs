//! Decodes the programs' own text files. [`crate::java::text`] reads those that come from Java.

use std::io::Read;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Converts UTF-16 with a byte order mark to UTF-8, and drops a leading byte order mark. Other bytes
/// pass through, so that reading them as a string fails unless they are UTF-8.
pub fn decoded(input: impl Read + Send + 'static) -> Box<dyn Read + Send> {
    let mut decoder = DecodeReaderBytesBuilder::new();
    Box::new(decoder.utf8_passthru(true).strip_bom(true).build(input))
}
