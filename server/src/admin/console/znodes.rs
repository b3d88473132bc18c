//! Znodes for the console, with no more than a client with the same identities could read.

use quorate_proto::{Id, SessionId, Zxid, path};

use super::page::{PAGE_ROWS, first};
use crate::admin::json::{Json, object};
use crate::admin::natural::Natural;
use crate::admin::visibility::{may_inspect, may_read};
use crate::pipeline::Service;
use crate::tree::{Node, Tree, is_built_in, masked};

/// The maximum number of children listed in a branch of the tree.
const MAX_BRANCH_ROWS: usize = 1000;
/// The maximum number of data bytes shown for a znode.
const MAX_SHOWN_BYTES: usize = 64 << 10;

/// Returns the parts of a znode that these identities may read, with a page of its children after
/// `after`, sorted by name. Returns `None` if the znode does not exist.
pub(crate) fn znode(
    service: &Service,
    ids: &[Id<'static>],
    path: &str,
    after: Option<&str>,
) -> Option<Json> {
    let tree = service.tree();
    let node = tree.get(path)?;
    let mut shown = object! { "path": node.path(), "built_in": is_built_in(node.path()) };
    if may_read(service, &tree, node, ids) {
        shown = shown.and(data(node));
    }
    if may_inspect(service, &tree, node, ids) {
        shown = shown.and(metadata(&tree, node));
    }
    Some(shown.and(children(service, &tree, ids, node, after, PAGE_ROWS)))
}

/// Returns the first `count` children of a znode, or `None` if it does not exist.
pub(crate) fn branch(
    service: &Service,
    ids: &[Id<'static>],
    path: &str,
    count: Option<usize>,
) -> Option<Json> {
    let tree = service.tree();
    let node = tree.get(path)?;
    let count = count.unwrap_or(PAGE_ROWS).min(MAX_BRANCH_ROWS);
    Some(children(service, &tree, ids, node, None, count))
}

/// Returns the beginning of a znode's data, as text or in hexadecimal.
fn data(node: &Node) -> Json {
    let data = node.data().unwrap_or_default();
    let shown = &data[..data.len().min(MAX_SHOWN_BYTES)];
    let text = match str::from_utf8(shown) {
        // Truncation may have split the last character, which does not make the data binary.
        Err(error) if error.error_len().is_none() && shown.len() < data.len() => {
            str::from_utf8(&shown[..error.valid_up_to()])
        }
        text => text,
    };
    // A browser does not show control characters, so an edit could damage such data unnoticed.
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    let text = text.ok().filter(|text| !text.contains(is_binary));
    let in_hex = || shown.iter().map(|byte| format!("{byte:02x} ")).collect();
    object! {
        "data": text.map_or_else(in_hex, str::to_owned),
        "null": node.data().is_none(),
        "binary": text.is_none(),
        "cut": shown.len() < data.len(),
    }
}

/// Returns a znode's size, ACL and stat.
fn metadata(tree: &Tree, node: &Node) -> Json {
    let stat = node.stat();
    // Never expose password hashes.
    let acl = masked(tree.acl(node).entries());
    // No transaction has created a built-in znode, so it has no time.
    let time = |millis: i64| (millis != 0).then_some(millis);
    let stat = object! {
        "version": stat.version,
        "created": time(stat.ctime),
        "modified": time(stat.mtime),
        "czxid": format!("{:#x}", Zxid(stat.czxid)),
        "mzxid": format!("{:#x}", Zxid(stat.mzxid)),
        "owner": (stat.ephemeral_owner != 0)
            .then(|| format!("{:#x}", SessionId(stat.ephemeral_owner))),
    };
    object! {
        "bytes": node.data().map_or(0, <[u8]>::len),
        "acl": Json::list(acl.iter().map(ToString::to_string)),
        "stat": stat,
    }
}

/// Returns up to `count` children after `after`, sorted by name, if these identities may list them.
fn children(
    service: &Service,
    tree: &Tree,
    ids: &[Id<'static>],
    node: &Node,
    after: Option<&str>,
    count: usize,
) -> Json {
    let readable = may_read(service, tree, node, ids);
    let is_inspectable = |node: &Node| may_inspect(service, tree, node, ids);
    let all = tree.children(node).take_while(|_| readable);
    let names = all.map(|child| (Natural(path::name(child.path())), child.path()));
    let later = names.filter(|(name, _)| after.is_none_or(|after| *name > Natural(after)));
    let page = first(later, count + 1);
    let rows = page.iter().take(count).map(|(name, path)| {
        let child = tree.get(path).filter(|child| is_inspectable(child));
        object! {
            "name": name.0,
            "children": child.map(Node::child_count),
            "bytes": child.map(|child| child.data().map_or(0, <[u8]>::len)),
            "null": child.is_some_and(|it| it.data().is_none() && may_read(service, tree, it, ids)),
            "ephemeral": child.map(Tree::is_ephemeral),
        }
    });
    object! {
        "readable": readable,
        "total": is_inspectable(node).then(|| node.child_count()),
        "children": Json::list(rows),
        "more": page.len() > count,
    }
}
