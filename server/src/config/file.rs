//! Reads the files of a configuration, with a size limit.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use super::text;

/// The size limit for a configuration file.
const MAX_FILE_BYTES: u64 = 4 << 20;

pub(super) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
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
pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let bytes = read_bounded(path).map_err(|error| error.to_string())?;
    text::decode(&bytes)
}
