//! Finds out which stored members a type does not know.
//!
//! A member that decoding and encoding drops need not be unknown. It can be an alias, a default that
//! is not encoded, or a map's key in another spelling. Serde does not say which, so a *probe* decodes
//! the document with junk in the member's place. Only an unknown member accepts that without a trace.

use std::collections::HashMap;

use serde_json::Error;

use super::text::{child, children, is_object};

/// A value that a known field rejects, or encodes again.
pub(super) const JUNK: &str = r#"[{"?":[]},"quorate-junk",0]"#;
/// The part of [`JUNK`] that shows in an encoded value.
const JUNK_MARK: &str = "quorate-junk";
/// What serde expects in the place of an enum's tag, according to its error.
pub(super) const INVALID_TAG: &str = "variant identifier";
/// Each probe decodes the whole document. After this many for one name, the last result stands for the
/// rest of a large collection.
const MAX_PROBES: u8 = 8;

/// What the type makes of a stored member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Unknown,
    Known,
    /// The member names the variant of an enum.
    Tag,
}

/// What a probe asks about a name.
#[derive(PartialEq, Eq, Hash)]
enum Question {
    /// What is the role of this member?
    Member(String),
    /// The same, in an object that has these known members, which tell most types apart.
    MemberBeside(String, Vec<String>),
    /// Does the object that has dropped this member ignore any name at all?
    IgnoresNames(String),
    /// Does adding this member duplicate an alias?
    Duplicates(String),
}

/// Probes one stored document. Every `stored` or `object` argument is a slice of it.
pub(super) struct Prober<'a> {
    document: &'a str,
    /// Decodes a document as the type, and encodes it again.
    recode: &'a dyn Fn(&str) -> Result<String, Error>,
    /// The last result of each question, and its number of probes.
    results: HashMap<Question, (Role, u8)>,
    /// How often the objects at a path have ignored no name, whatever their positions in arrays.
    maps: HashMap<String, u8>,
}

impl<'a> Prober<'a> {
    pub(super) fn new(
        document: &'a str,
        recode: &'a dyn Fn(&str) -> Result<String, Error>,
    ) -> Self {
        Prober {
            document,
            recode,
            results: HashMap::new(),
            maps: HashMap::new(),
        }
    }

    /// Returns the role of the member `name`, whose value is `stored`.
    pub(super) fn role(&mut self, name: &str, stored: &str) -> Role {
        self.probe(Question::Member(name.to_owned()), stored, JUNK)
    }

    /// Returns whether the type rejects `key` as an additional member of `object`, which means that
    /// the object has that field under an alias. `key` is a JSON string.
    pub(super) fn is_duplicate(&mut self, object: &str, key: &str, value: &str) -> bool {
        let question = Question::Duplicates(key.to_owned());
        self.probe_with_member(question, object, key, value) != Role::Unknown
    }

    /// Returns the name of the first unknown member of the object at `path`.
    pub(super) fn first_unknown(
        &mut self,
        path: &str,
        stored: &str,
        known: &str,
    ) -> Option<String> {
        if !is_object(stored) {
            return None;
        }
        let known = children(known);
        let mut dropped = children(stored);
        dropped.retain(|name, _| !known.contains_key(name));
        if !self.ignores_names(path, stored, dropped.first()?.0) {
            return None;
        }
        let mut beside = Vec::from_iter(known.into_keys());
        beside.sort();
        let (name, _) = dropped.into_iter().find(|(name, value)| {
            let question = Question::MemberBeside(name.clone(), beside.clone());
            self.probe(question, value, JUNK) == Role::Unknown
        })?;
        Some(name)
    }

    /// Returns whether the object that has dropped the member `name` ignores any name. One probe
    /// shows that a map does not, however many keys it has.
    fn ignores_names(&mut self, path: &str, object: &str, name: &str) -> bool {
        // The maps in an array have different keys, so their names do not limit the probes.
        let is_name = |part: &&str| part.parse::<usize>().is_err();
        let place = String::from_iter(path.split('.').filter(is_name));
        let maps = self.maps.get(&place).copied().unwrap_or(0);
        if maps >= MAX_PROBES {
            return false;
        }
        let question = Question::IgnoresNames(name.to_owned());
        let ignores = self.probe_with_member(question, object, r#""?""#, JUNK) == Role::Unknown;
        self.maps.insert(place, if ignores { 0 } else { maps + 1 });
        ignores
    }

    /// Fails if the value at `path` has an unknown member at any depth.
    pub(super) fn require_known(
        &mut self,
        path: &str,
        stored: &str,
        known: &str,
    ) -> Result<(), Error> {
        if let Some(name) = self.first_unknown(path, stored, known) {
            return Err(uncertain_owner(path, &name));
        }
        let known = children(known);
        for (name, stored) in children(stored) {
            self.require_known(&format!("{path}.{name}"), stored, child(&known, &name))?;
        }
        Ok(())
    }

    /// Probes with an additional member at the start of `object`, which is not empty.
    fn probe_with_member(
        &mut self,
        question: Question,
        object: &str,
        key: &str,
        value: &str,
    ) -> Role {
        let opening_brace = &object[..1];
        self.probe(question, opening_brace, &format!("{{{key}:{value},"))
    }

    /// Decodes the document with `replacement` in the place of `part`.
    fn probe(&mut self, question: Question, part: &str, replacement: &str) -> Role {
        let (role, probes) = self.results.entry(question).or_insert((Role::Known, 0));
        if *probes < MAX_PROBES {
            *probes += 1;
            let start = part.as_ptr().addr() - self.document.as_ptr().addr();
            let mut probed = self.document.to_owned();
            probed.replace_range(start..start + part.len(), replacement);
            *role = match (self.recode)(&probed) {
                Ok(encoded) if !encoded.contains(JUNK_MARK) => Role::Unknown,
                Err(error) if error.to_string().contains(INVALID_TAG) => Role::Tag,
                _ => Role::Known,
            };
        }
        *role
    }
}

/// Returns the error for the unknown member `name` of the object at `path`.
pub(super) fn uncertain_owner(path: &str, name: &str) -> Error {
    serde::ser::Error::custom(format!(
        "this program does not know the stored field `{path}.{name}`, and cannot tell where it \
         belongs after the update; collect such fields in a map with `#[serde(flatten)]`, or \
         remove a retired one with an update of `Json<JsonValue>`"
    ))
}
