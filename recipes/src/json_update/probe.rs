//! Finds out which stored members a type does not know.
//!
//! A member that decoding and encoding drops need not be unknown. It can be an alias, a default that
//! is not encoded, or a map's key in another spelling. Serde does not say which, so a *probe* decodes
//! the document with junk in the member's place. Only an unknown member accepts that without a trace.

use std::collections::HashMap;

use serde_json::{Error, Value};

use super::text::{Children, child, children, is_array, is_object, join_members};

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
    /// Does the object that has dropped this member, beside these known ones, ignore any name at all?
    IgnoresNames(String, Vec<String>),
    /// Does adding this member duplicate an alias, in an object that stores these names?
    Duplicates(String, Vec<String>),
    /// Can the member with the first name take the second one?
    Renames(String, String),
}

/// The members that decoding and encoding drops from an object.
struct Dropped<'t> {
    members: Children<'t>,
    /// The sorted names of the members that it keeps.
    beside: Vec<String>,
}

impl<'t> Dropped<'t> {
    /// Returns `None` if `stored` is no object.
    fn new(stored: &'t str, known: &str) -> Option<Self> {
        let mut members = is_object(stored).then(|| children(stored))?;
        let known = children(known);
        members.retain(|name, _| !known.contains_key(name));
        let mut beside = Vec::from_iter(known.into_keys());
        beside.sort();
        Some(Dropped { members, beside })
    }
}

/// A stored member that the type encodes under another name.
pub(super) struct Alias {
    pub(super) name: String,
    pub(super) field: String,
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

    /// Returns whether the type rejects `field` as an additional member of `object`, which means that
    /// the object has that field under an alias.
    pub(super) fn is_duplicate(&mut self, object: &str, field: &str, value: &str) -> bool {
        let names = children(object).into_keys().collect();
        let question = Question::Duplicates(field.to_owned(), names);
        self.probe_with_member(question, object, field, value) != Role::Unknown
    }

    /// Returns the name of the first unknown member of the object at `path`.
    pub(super) fn first_unknown(
        &mut self,
        path: &str,
        stored: &str,
        known: &str,
    ) -> Option<String> {
        let dropped = Dropped::new(stored, known)?;
        if !self.ignores_names(path, stored, &dropped) {
            return None;
        }
        let mut names = dropped.members.keys();
        names.find(|name| self.is_unknown(&dropped, name)).cloned()
    }

    /// Returns the alias of each of these `fields` that the object at `path` stores under one. Each
    /// field comes with a value that it accepts.
    pub(super) fn aliases(
        &mut self,
        path: &str,
        stored: &str,
        known: &str,
        mut fields: Children<'_>,
    ) -> Vec<Alias> {
        if fields.is_empty() {
            return Vec::new();
        }
        let Some(dropped) = Dropped::new(stored, known) else {
            return Vec::new();
        };
        // A map has no aliases, but can have thousands of keys. It neither ignores nor rejects a name.
        let is_struct = self.ignores_names(path, stored, &dropped)
            || (dropped.members.first())
                .is_some_and(|(name, value)| self.is_duplicate(stored, name, value));
        fields.retain(|field, value| is_struct && self.is_duplicate(stored, field, value));
        let find = |field: String| {
            let mut names = dropped.members.keys();
            let is_alias = |name: &&String| {
                !self.is_unknown(&dropped, name) && self.can_rename(stored, name, &field)
            };
            let name = names.find(is_alias)?.clone();
            Some(Alias { name, field })
        };
        fields.into_keys().filter_map(find).collect()
    }

    /// Returns whether `object` still decodes if `member` is named `field`. If the object has that field
    /// under an alias, renaming any other member duplicates it.
    fn can_rename(&mut self, object: &str, member: &str, field: &str) -> bool {
        let members = children(object);
        let renamed = members.iter().map(|(name, value)| {
            let name = if name == member { field } else { name };
            (name, *value)
        });
        let question = Question::Renames(member.to_owned(), field.to_owned());
        self.probe(question, object, &join_members(renamed)) == Role::Unknown
    }

    fn is_unknown(&mut self, dropped: &Dropped<'_>, name: &str) -> bool {
        let question = Question::MemberBeside(name.to_owned(), dropped.beside.clone());
        self.probe(question, dropped.members[name], JUNK) == Role::Unknown
    }

    /// Returns whether an object has dropped a member, and ignores any name. One probe shows that a
    /// map does not, however many keys it has.
    fn ignores_names(&mut self, path: &str, object: &str, dropped: &Dropped<'_>) -> bool {
        let Some((name, _)) = dropped.members.first() else {
            return false;
        };
        // The maps in an array have different keys, so their names do not limit the probes. An object
        // with a known member is always probed, because it may be another variant than its neighbours.
        let is_name = |part: &&str| part.parse::<usize>().is_err();
        let place = String::from_iter(path.split('.').filter(is_name));
        let maps = self.maps.get(&place).copied().unwrap_or(0);
        if maps >= MAX_PROBES && dropped.beside.is_empty() {
            return false;
        }
        let question = Question::IgnoresNames(name.clone(), dropped.beside.clone());
        let ignores = self.probe_with_member(question, object, "?", JUNK) == Role::Unknown;
        let maps = if ignores { 0 } else { maps.saturating_add(1) };
        self.maps.insert(place, maps);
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
        let stored_children = children(stored);
        let mut known_children = children(known);
        // Without its known version, everything below an alias would need a probe.
        let mut absent = known_children.clone();
        absent.retain(|name, value| {
            !stored_children.contains_key(name) && (is_object(value) || is_array(value))
        });
        for alias in self.aliases(path, stored, known, absent) {
            known_children.insert(alias.name, known_children[&alias.field]);
        }
        for (name, stored) in stored_children {
            let known = child(&known_children, &name);
            self.require_known(&format!("{path}.{name}"), stored, known)?;
        }
        Ok(())
    }

    /// Probes with an additional member at the start of `object`, which is not empty.
    fn probe_with_member(
        &mut self,
        question: Question,
        object: &str,
        name: &str,
        value: &str,
    ) -> Role {
        let key = Value::from(name);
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
