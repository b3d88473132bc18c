//! Where an import writes, and the confirmation that a change to the whole tree needs.

use crate::output::result::Failure;
use crate::syntax::quote::suggest;
use crate::transfer::export::{ExportFile, moved};

/// Returns the path that the servers see for a path of a client with this chroot.
pub(crate) fn full_path(chroot: &str, path: &str) -> String {
    match (chroot, path) {
        ("/", path) | (path, "/") => path.to_owned(),
        (chroot, path) => format!("{chroot}{path}"),
    }
}

/// Returns the path at which a client with this chroot imports `file` if it is given none. Fails if
/// that path may mean another znode than it did in the export.
pub(crate) fn original_path(file: &ExportFile, chroot: &str) -> Result<String, Failure> {
    let root = &file.root;
    let Some(origin) = &file.chroot else {
        return match moved(root, chroot, "/") {
            Some(inside) if chroot != "/" => Err(unknown_origin(root, chroot, &inside)),
            _ => Ok(root.clone()),
        };
    };
    if origin == chroot {
        return Ok(root.clone());
    }
    let describe = |chroot: &str| match chroot {
        "/" => "no chroot".to_owned(),
        chroot => format!("the chroot {chroot}"),
    };
    let original = moved(&full_path(origin, root), chroot, "/");
    let example = original.map_or_default(|path| {
        suggest(&path, |path| {
            format!(", such as {path} for its original place")
        })
    });
    Err(Failure::Refused(format!(
        "{root} was exported with {}, but this connection has {}; add the destination path after \
         the file{example}",
        describe(origin),
        describe(chroot)
    )))
}

/// Returns the failure for an export of `root` that may be meant for that path or for `inside`.
fn unknown_origin(root: &str, chroot: &str, inside: &str) -> Failure {
    let recorded = suggest(root, |path| {
        format!(": {path} if it was exported through this chroot")
    });
    let other = suggest(inside, |path| {
        format!(", or {path} if it was exported with no chroot")
    });
    Failure::Refused(format!(
        "this export of {root} does not record its chroot, and this connection has the chroot \
         {chroot}; add the destination path after the file{recorded}{other}"
    ))
}

/// Returns whether `file` records that it is an export of the znode `to` of this chroot.
pub(super) fn is_from(file: &ExportFile, chroot: &str, to: &str) -> bool {
    let origin = file.chroot.as_deref();
    origin.is_some_and(|origin| full_path(origin, &file.root) == full_path(chroot, to))
}

/// Rejects `import -overwrite` at `/` with a subtree or another chroot, unless the user has
/// confirmed it.
pub(crate) fn check_overwrite(
    file: &ExportFile,
    chroot: &str,
    to: &str,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let is_whole_tree = file.root == "/" && file.chroot.as_deref().is_none_or(|it| it == "/");
    let is_safe = is_whole_tree || is_from(file, chroot, to);
    protect_root(chroot, to, is_confirmed || is_safe)
}

/// Rejects `import -replace` at `to` if it could delete znodes that the user has not thought of.
pub(crate) fn check_replacement(
    file: &ExportFile,
    chroot: &str,
    to: &str,
    is_confirmed: bool,
) -> Result<(), Failure> {
    if to == "/" && file.root != "/" && !is_from(file, chroot, to) {
        return Err(Failure::Refused(format!(
            "the export has only {}, so -replace at / would delete all other znodes; name a path \
             below /, which for the root of a chroot needs a connection without that chroot",
            file.root
        )));
    }
    let is_same_chroot = chroot != "/" && file.root == "/" && is_from(file, chroot, to);
    protect_root(chroot, to, is_confirmed || is_same_chroot)
}

/// Rejects a change to all znodes below `path` if that is `/`, unless the user has confirmed it. A
/// script with an empty variable also passes `/`.
pub(crate) fn protect_root(chroot: &str, path: &str, is_confirmed: bool) -> Result<(), Failure> {
    if path != "/" || is_confirmed {
        return Ok(());
    }
    let extent = match chroot {
        "/" => "the whole tree".to_owned(),
        chroot => format!("the whole chroot {chroot}"),
    };
    Err(Failure::Refused(format!(
        "this would affect {extent}; add -root to confirm"
    )))
}
