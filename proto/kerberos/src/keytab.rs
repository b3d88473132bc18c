//! Keytab files.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::error::{Cause, Error};

/// Returns the library's name for a keytab. Checks that the file is readable, because the library
/// may report an unreadable keytab as a missing key or ticket.
pub(crate) fn name(path: &Path) -> Result<String, Error> {
    /// The first byte of every version of the format.
    const MAGIC: u8 = 5;
    let shown = path.display();
    let mut first = [0];
    let what = match File::open(path).and_then(|mut file| file.read(&mut first)) {
        Ok(_) if first == [MAGIC] => return Ok(format!("FILE:{shown}")),
        Ok(_) => format!("{shown} is not a keytab"),
        Err(error) => format!("{shown}: {error}"),
    };
    Err(Error::new(Cause::Keytab, what))
}
