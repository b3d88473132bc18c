//! Validation and manipulation of znode paths (spec: client protocol, section 8).

use thiserror::Error;

/// The reason a path is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PathError {
    /// The path is empty.
    #[error("a path must not be empty")]
    Empty,
    /// The path does not start with a slash.
    #[error("path {path:?} must start with '/'")]
    Relative {
        /// The path.
        path: String,
    },
    /// The path ends with a slash.
    #[error("path {path:?} must not end with '/'")]
    TrailingSlash {
        /// The path.
        path: String,
    },
    /// The path contains two consecutive slashes.
    #[error("path {path:?} has an empty component at byte {at}")]
    EmptyComponent {
        /// The path.
        path: String,
        /// The index of the second slash.
        at: usize,
    },
    /// A component is `.` or `..`.
    #[error("path {path:?} has a relative component at byte {at}: '.' and '..' are not allowed")]
    RelativeComponent {
        /// The path.
        path: String,
        /// The index of the component.
        at: usize,
    },
    /// The path contains a forbidden character.
    #[error(
        "path {path:?} has the character U+{:04X} at byte {at}, which is not allowed",
        *found as u32
    )]
    Character {
        /// The path.
        path: String,
        /// The index of the character.
        at: usize,
        /// The character.
        found: char,
    },
}

/// Checks that `path` is a valid znode path.
///
/// # Errors
///
/// Returns a [`PathError`] that describes the first violation found.
///
/// # Examples
///
/// ```
/// use quorate_proto::path;
/// assert!(path::validate("/app/config").is_ok());
/// assert_eq!(path::validate("/app/").unwrap_err().to_string(), "path \"/app/\" must not end with '/'");
/// ```
pub fn validate(path: &str) -> Result<(), PathError> {
    if path.is_empty() {
        return Err(PathError::Empty);
    }
    if !path.starts_with('/') {
        return Err(PathError::Relative {
            path: path.to_owned(),
        });
    }
    if path == "/" {
        return Ok(());
    }
    if path.ends_with('/') {
        return Err(PathError::TrailingSlash {
            path: path.to_owned(),
        });
    }
    let mut at = 1;
    for component in path[1..].split('/') {
        match component {
            "" => {
                return Err(PathError::EmptyComponent {
                    path: path.to_owned(),
                    at,
                });
            }
            "." | ".." => {
                return Err(PathError::RelativeComponent {
                    path: path.to_owned(),
                    at,
                });
            }
            _ => {}
        }
        // Most paths are printable ASCII, which is fast to check.
        if !component.bytes().all(|b| (b' '..0x7f).contains(&b))
            && let Some((i, found)) = component.char_indices().find(|(_, c)| is_forbidden(*c))
        {
            return Err(PathError::Character {
                path: path.to_owned(),
                at: at + i,
                found,
            });
        }
        at += component.len() + 1;
    }
    Ok(())
}

/// Validates the path prefix of a sequential znode. The prefix may end with a slash, in which case
/// the sequence number is the whole last component.
///
/// # Errors
///
/// Fails like [`validate`], except that one trailing slash is allowed.
pub fn validate_sequential(path: &str) -> Result<(), PathError> {
    match path.strip_suffix('/') {
        Some("") => Ok(()),
        Some(parent) => validate(parent),
        None => validate(path),
    }
}

/// Returns whether a character is forbidden in paths. This includes all characters above U+FFFF,
/// because ZooKeeper sees them as two UTF-16 surrogates.
fn is_forbidden(c: char) -> bool {
    matches!(c,
        '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// Returns the parent of an absolute path; `None` for the root and for a path without a slash.
pub fn parent(path: &str) -> Option<&str> {
    match path.rfind('/')? {
        0 if path.len() == 1 => None,
        0 => Some("/"),
        at => Some(&path[..at]),
    }
}

/// Returns the last component of an absolute path; empty for the root.
pub fn name(path: &str) -> &str {
    path.rfind('/').map_or(path, |at| &path[at + 1..])
}

/// Returns the path of the child `name` of `parent`.
pub fn join(parent: &str, name: &str) -> String {
    if parent == "/" {
        format!("/{name}")
    } else {
        format!("{parent}/{name}")
    }
}

/// Turns any key, such as a file name or a URL, into one valid znode name. Different keys get
/// different names.
///
/// ASCII letters, digits and `-._~` are kept, except for a leading dot. Every other byte becomes `%`
/// and two uppercase hexadecimal digits, as in a URL. The empty key becomes `%`. This mapping never
/// changes, so programs of all versions agree on the name.
///
/// # Examples
///
/// ```
/// use quorate_proto::path;
/// assert_eq!(path::escape("docs/2026/report.pdf"), "docs%2F2026%2Freport.pdf");
/// ```
#[doc(alias("encode", "quote"))]
pub fn escape(key: impl AsRef<[u8]>) -> String {
    let mut name = String::with_capacity(key.as_ref().len());
    for &byte in key.as_ref() {
        let is_inner_dot = byte == b'.' && !name.is_empty();
        if byte.is_ascii_alphanumeric() || b"-_~".contains(&byte) || is_inner_dot {
            name.push(byte.into());
        } else {
            let digit = |digit: u8| char::from(b"0123456789ABCDEF"[usize::from(digit)]);
            name.extend(['%', digit(byte >> 4), digit(byte & 15)]);
        }
    }
    if name.is_empty() { "%".into() } else { name }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_gives_each_key_one_valid_name() {
        let keys = [
            "",
            "%",
            ".",
            "..",
            "a/b",
            "a%2Fb",
            "\0",
            "\u{1f600}",
            "a-Z_0.~",
        ];
        let names = [
            "%",
            "%25",
            "%2E",
            "%2E.",
            "a%2Fb",
            "a%252Fb",
            "%00",
            "%F0%9F%98%80",
            "a-Z_0.~",
        ];
        assert_eq!(keys.map(escape), names);
        assert!(names.iter().all(|name| validate(&join("/", name)).is_ok()));
    }

    #[test]
    fn validate_accepts_the_same_paths_as_zookeeper() {
        for path in [
            "/",
            "/a",
            "/a/b",
            "/...",
            "/a.",
            "/ü/世界",
            "/\u{f900}",
            "/a b",
        ] {
            assert_eq!(validate(path), Ok(()), "{path:?}");
        }
    }

    #[test]
    fn validate_reports_the_reason_and_position() {
        let at = |path: &str| match validate(path) {
            Err(
                PathError::EmptyComponent { at, .. }
                | PathError::RelativeComponent { at, .. }
                | PathError::Character { at, .. },
            ) => Some(at),
            other => panic!("{path:?}: {other:?}"),
        };
        assert_eq!(validate(""), Err(PathError::Empty));
        assert!(matches!(validate("a"), Err(PathError::Relative { .. })));
        assert!(matches!(
            validate("/a/"),
            Err(PathError::TrailingSlash { .. })
        ));
        assert_eq!(at("/a//b"), Some(3));
        assert_eq!(at("/a/./b"), Some(3));
        assert_eq!(at("/a/.."), Some(3));
        assert_eq!(at("/a\0"), Some(2));
        assert_eq!(at("/a/b\u{1f}"), Some(4));
        assert_eq!(at("/\u{7f}"), Some(1));
        assert_eq!(at("/\u{e000}"), Some(1));
        assert_eq!(at("/\u{fff0}"), Some(1));
        assert_eq!(at("/😀"), Some(1));
    }

    #[test]
    fn paths_split_and_join() {
        assert_eq!((parent("/"), name("/")), (None, ""));
        assert_eq!((parent("/a"), name("/a")), (Some("/"), "a"));
        assert_eq!((parent("/a/b"), name("/a/b")), (Some("/a"), "b"));
        assert_eq!(
            (join("/", "a"), join("/a", "b")),
            ("/a".into(), "/a/b".into())
        );
        assert!(validate_sequential("/a/").is_ok());
        assert!(validate_sequential("/").is_ok());
        assert!(validate_sequential("/a//").is_err());
    }
}
