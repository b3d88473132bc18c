//! Takes JSON text apart. Every part is a slice of the text, so that numbers keep their spelling. An
//! absent value is the empty text.

use indexmap::IndexMap;
use serde_json::Value;
use serde_json::value::RawValue;

/// The members of an object by name, or the elements of an array by position.
pub(super) type Children<'a> = IndexMap<String, &'a str>;

/// Whether the order of an array's elements matters. It is arbitrary for a `HashSet`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrays {
    Ordered,
    Unordered,
}

pub(super) fn is_object(text: &str) -> bool {
    text.starts_with('{')
}

pub(super) fn is_array(text: &str) -> bool {
    text.starts_with('[')
}

/// Returns the children of an object or an array. Any other value has none.
pub(super) fn children(text: &str) -> Children<'_> {
    let children: IndexMap<String, &RawValue> = if is_object(text) {
        serde_json::from_str(text).unwrap_or_default()
    } else if is_array(text) {
        let elements: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
        let positions = (0_usize..).map(|position| position.to_string());
        positions.zip(elements).collect()
    } else {
        return Children::new();
    };
    let texts = children.into_iter().map(|(name, raw)| (name, raw.get()));
    texts.collect()
}

/// Returns a child, or the empty text if it is absent.
pub(super) fn child<'a>(children: &Children<'a>, name: &str) -> &'a str {
    children.get(name).copied().unwrap_or_default()
}

/// Returns the object with these members.
pub(super) fn join_members<'a>(members: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let members = members.map(|(name, text)| format!("{}:{text}", Value::from(name)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

/// Returns whether two encoded values differ at most in the order of their objects' members, which
/// is arbitrary for a `HashMap`.
pub(super) fn is_equal(one: &str, other: &str) -> bool {
    let form = |text| canonical(text, Arrays::Ordered);
    one == other || one.len() == other.len() && form(one) == form(other)
}

/// Returns a form for comparisons, which does not depend on the order of an object's members.
pub(super) fn canonical(text: &str, arrays: Arrays) -> String {
    let has_names = is_object(text) || arrays == Arrays::Ordered;
    let describe = |(name, child): (String, &str)| {
        let name = has_names.then_some(name);
        format!("{name:?}{}", canonical(child, arrays))
    };
    let mut parts = Vec::from_iter(children(text).into_iter().map(describe));
    if parts.is_empty() {
        return text.to_owned();
    }
    parts.sort();
    format!("({})", parts.join(","))
}
