//! Validates and derives the paths of a write.

use quorate_proto::{ErrorCode, path};

pub(super) fn valid_path(path: &str) -> Result<(), ErrorCode> {
    path::validate(path).map_err(|_| ErrorCode::BAD_ARGUMENTS)
}

/// Returns the parent of a path to create or delete; the root is its own.
pub(super) fn parent_of(path: &str) -> Result<&str, ErrorCode> {
    if path.contains('\0') {
        return Err(ErrorCode::BAD_ARGUMENTS);
    }
    match path.rfind('/') {
        None => Err(ErrorCode::BAD_ARGUMENTS),
        Some(0) => Ok("/"),
        Some(at) => Ok(&path[..at]),
    }
}

/// Appends the counter to the path, zero-padded to ten characters including the sign
/// (spec: client protocol, section 7.4).
pub(super) fn sequential_path(path: &str, counter: i32) -> String {
    format!("{path}{counter:010}")
}
