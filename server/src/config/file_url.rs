//! `file:` URLs.

use std::path::PathBuf;

use crate::platform;

/// Returns the path in a URL such as `file:/etc/a%20b`, `file:///etc/a` or `file://localhost/a`, or
/// `None` if `url` is not that of a local file.
pub(crate) fn path(url: &str) -> Option<PathBuf> {
    let rest = url.strip_prefix("file:")?;
    let rest = match rest.strip_prefix("//") {
        Some(host) => Some(host.trim_prefix("localhost")).filter(|at| at.starts_with('/'))?,
        None => rest,
    };
    platform::path_in_url(percent_encoding::percent_decode_str(rest).collect())
}
