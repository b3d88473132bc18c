//! Applies the difference between the known and the new version of a value to its stored text.
//!
//! A member of an object is identified by its name, and an element of an array by its content. An
//! unknown member has no certain owner in these cases:
//!
//! - Its object has become another variant of an enum.
//! - Its object is in an array in which an element may have been edited.
//! - Its object has moved, or another one has moved into its place.

use std::collections::{HashMap, HashSet};

use indexmap::{IndexMap, IndexSet};
use serde_json::Error;

use super::probe::{Alias, Prober, Role, uncertain_owner};
use super::text::{
    Arrays, canonical, child, children, is_array, is_equal, is_object, join_members,
};

/// The three [versions](super) of one value.
#[derive(Clone, Copy, Default)]
pub(super) struct Versions<'a> {
    pub(super) stored: &'a str,
    pub(super) known: &'a str,
    pub(super) new: &'a str,
}

impl<'a> Versions<'a> {
    fn is_changed(self) -> bool {
        self.known != self.new
    }

    /// Returns the versions of each child that any version has, in the order of the new version.
    fn children(self) -> IndexMap<String, Versions<'a>> {
        let [stored, known, new] = [self.stored, self.known, self.new].map(children);
        let names: IndexSet<_> = new
            .keys()
            .chain(known.keys())
            .chain(stored.keys())
            .collect();
        let versions = |name| Versions {
            stored: child(&stored, name),
            known: child(&known, name),
            new: child(&new, name),
        };
        let names = names.into_iter();
        names.map(|name| (name.clone(), versions(name))).collect()
    }
}

/// How much of the stored text a patch replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Attempt {
    /// Only what has changed.
    Minimal,
    /// Also the other spellings in a changed object, which would duplicate the names that are written,
    /// and every array that loses an element, which for a set is not known by its position.
    Rewriting,
}

/// One attempt to patch a document.
pub(super) struct Patch<'p, 'a> {
    prober: &'p mut Prober<'a>,
    attempt: Attempt,
    /// The values that are edited, removed or added, with their paths.
    changed: Vec<(String, Versions<'a>)>,
    /// The stored objects that are replaced as a whole.
    replaced: Places,
}

/// The addresses of parts of the stored text.
type Places = HashSet<*const u8>;

/// The elements of an array that have the same known content.
#[derive(Default)]
struct Equals<'a> {
    /// The path and the versions of each former element. None has a new version.
    former: Vec<(String, Versions<'a>)>,
    /// The number of new elements.
    count: usize,
}

impl Equals<'_> {
    /// Fails if the stored elements differ in a string that the type does not tell apart, as with
    /// `#[serde(other)]`.
    fn require_same_strings(&self) -> Result<(), Error> {
        fn differ(one: &str, other: &str) -> bool {
            if let [Ok(one), Ok(other)] = [one, other].map(serde_json::from_str::<String>) {
                return one != other;
            }
            let others = children(other);
            (children(one).iter()).any(|(name, it)| differ(it, child(&others, name)))
        }
        // The program can tell elements apart that differ in an inner order.
        let mut firsts = HashMap::new();
        for (path, element) in &self.former {
            let content = canonical(element.known, Arrays::Ordered);
            let (first_path, first) = *firsts.entry(content).or_insert((path, element.stored));
            if differ(first, element.stored) {
                return Err(serde::ser::Error::custom(format!(
                    "this program cannot tell `{first_path}` from `{path}`, and so cannot remove only \
                     one of them; use an update of `Json<JsonValue>`"
                )));
            }
        }
        Ok(())
    }
}

impl<'p, 'a> Patch<'p, 'a> {
    pub(super) fn new(prober: &'p mut Prober<'a>, attempt: Attempt) -> Self {
        Patch {
            prober,
            attempt,
            changed: Vec::new(),
            replaced: Places::new(),
        }
    }

    /// Replaces the objects that have [moved](Self::moved_objects). Otherwise a member that the type
    /// decodes but never encodes would stay behind, and belong to another object.
    pub(super) fn replacing(self, replaced: Places) -> Self {
        Patch { replaced, ..self }
    }

    /// Returns the patched text of the value at `path`.
    pub(super) fn value(&mut self, path: &str, value: Versions<'a>) -> Result<String, Error> {
        let Versions { stored, known, new } = value;
        // The encodings of a default can differ in the order of a `HashMap`.
        if !value.is_changed() || stored.is_empty() && is_equal(known, new) {
            return Ok(stored.to_owned());
        }
        if is_object(stored) && self.replaced.contains(&stored.as_ptr()) {
            return Ok(new.to_owned());
        }
        if [stored, known, new].into_iter().all(is_array) {
            return self.array(path, value);
        }
        // A value that is replaced as a whole is visited too, because objects in it may have moved.
        let patched = self.object(path, value)?;
        if is_object(stored) && is_object(new) {
            Ok(patched)
        } else {
            Ok(new.to_owned())
        }
    }

    fn object(&mut self, path: &str, object: Versions<'a>) -> Result<String, Error> {
        let members = self.members(path, object);
        let unknown = self.prober.first_unknown(path, object.stored, object.known);
        if let Some(name) = &unknown
            && self.is_other_variant(&members)
        {
            return Err(uncertain_owner(path, name));
        }
        // A changed member that was not found may be stored under another spelling, as a map's key can.
        let replaces_aliases = self.attempt == Attempt::Rewriting
            && (members.values()).any(|it| it.is_changed() && it.stored.is_empty());

        let mut patched = Vec::new();
        for (name, member) in members {
            let path = format!("{path}.{name}");
            let mut text = self.value(&path, member)?;
            if replaces_aliases {
                // Without unknown members, every name is the type's, and no probe is needed.
                let all_known = unknown.is_none();
                let is_dropped = member.known.is_empty() && member.new.is_empty();
                if is_dropped
                    && (all_known || self.prober.role(&name, member.stored) != Role::Unknown)
                {
                    self.prober.require_known(&path, member.stored, "")?;
                    text.clear();
                } else if member.stored.is_empty()
                    && (all_known || self.prober.is_duplicate(object.stored, &name, member.known))
                {
                    member.new.clone_into(&mut text);
                }
            }
            if !text.is_empty() {
                patched.push((name, text));
            }
        }
        self.changed.push((path.to_owned(), object));
        Ok(join_members(
            patched.iter().map(|(name, text)| (&**name, &**text)),
        ))
    }

    /// Returns the members of an object. A changed field takes over the stored text of its alias.
    fn members(&mut self, path: &str, object: Versions<'a>) -> IndexMap<String, Versions<'a>> {
        let mut members = object.children();
        let sample = |it: &Versions<'a>| if it.new.is_empty() { it.known } else { it.new };
        let absent = (members.iter())
            .filter(|(_, it)| it.is_changed() && it.stored.is_empty())
            .map(|(name, it)| (name.clone(), sample(it)));
        let aliases = (self.prober).aliases(path, object.stored, object.known, absent.collect());
        for Alias { name, field } in aliases {
            let Some(Versions { stored, .. }) = members.get(&name).copied() else {
                continue;
            };
            let Versions { known, new, .. } = members[&field];
            // A set can seem changed although the program has not touched it, and must keep its name.
            let is_reordered =
                canonical(known, Arrays::Unordered) == canonical(new, Arrays::Unordered);
            let (kept, dropped) = if is_reordered {
                (name, field)
            } else {
                (field, name)
            };
            members[&kept] = Versions { stored, known, new };
            members.shift_remove(&dropped);
        }
        members
    }

    /// Returns whether an object keeps none of its names, or gets another tag.
    fn is_other_variant(&mut self, members: &IndexMap<String, Versions<'a>>) -> bool {
        let was_known = |it: &Versions<'_>| !it.known.is_empty();
        let is_new = |it: &Versions<'_>| !it.new.is_empty();
        if !members.values().any(was_known) || !members.values().any(is_new) {
            return false;
        }
        let keeps_a_name = members.values().any(|it| was_known(it) && is_new(it));
        let mut changed_strings =
            (members.iter()).filter(|(_, it)| it.is_changed() && it.stored.starts_with('"'));
        !keeps_a_name
            || changed_strings.any(|(name, it)| self.prober.role(name, it.stored) == Role::Tag)
    }

    fn array(&mut self, path: &str, array: Versions<'a>) -> Result<String, Error> {
        let (stored, known) = (children(array.stored), children(array.known));
        let mut by_content = IndexMap::<String, Equals<'a>>::new();
        for (position, known) in &known {
            let former = Versions {
                stored: child(&stored, position),
                known,
                new: "",
            };
            let equals = by_content
                .entry(canonical(known, Arrays::Unordered))
                .or_default();
            equals.former.push((format!("{path}.{position}"), former));
        }

        // Each new element takes the text of the next former one with the same content.
        let mut patched = Vec::new();
        for new in children(array.new).into_values() {
            let equals = by_content
                .entry(canonical(new, Arrays::Unordered))
                .or_default();
            let (path, former) = match equals.former.get(equals.count) {
                Some((path, former)) => (path.as_str(), *former),
                None => (path, Versions::default()),
            };
            // Elements that differ only in an inner order may have changed places.
            if !is_equal(former.known, new) && equals.former.iter().any(|(_, it)| it.known == new) {
                self.prober
                    .require_known(path, former.stored, former.known)?;
            }
            patched.push(self.value(path, Versions { new, ..former })?);
            equals.count += 1;
        }

        let has_gained = by_content.values().any(|it| it.count > it.former.len());
        let lost = Vec::from_iter(by_content.values().filter(|it| it.count < it.former.len()));
        for (path, former) in lost.iter().flat_map(|it| &it.former) {
            // This records the objects in it, which may have moved.
            self.value(path, *former)?;
        }
        for twins in lost.iter().filter(|it| it.count > 0) {
            twins.require_same_strings()?;
        }
        // A lost element may have become a new one, or be the twin of one that stays.
        let may_be_edited = lost.iter().any(|it| has_gained || it.count > 0);
        // A set drops duplicates, so the positions of its elements say nothing then.
        let is_rewritten =
            stored.len() != known.len() || self.attempt == Attempt::Rewriting && !lost.is_empty();
        if (may_be_edited || is_rewritten) && !patched.is_empty() {
            self.prober.require_known(path, array.stored, array.known)?;
        }
        if is_rewritten {
            Ok(array.new.to_owned())
        } else {
            Ok(format!("[{}]", patched.join(",")))
        }
    }

    /// Returns the objects that have gone to another place, or made room for one. Fails if one of
    /// them has unknown members.
    pub(super) fn moved_objects(self) -> Result<Places, Error> {
        // A move keeps the length, so most ancestors of an edit need no comparison.
        let mut lengths = HashMap::<usize, usize>::new();
        for (_, value) in &self.changed {
            *lengths.entry(value.known.len()).or_default() += 1;
            if value.new.len() != value.known.len() {
                *lengths.entry(value.new.len()).or_default() += 1;
            }
        }
        let may_move = |text: &str| is_object(text) && lengths[&text.len()] > 1;
        let content = |text| may_move(text).then(|| canonical(text, Arrays::Unordered));
        let mut places = Vec::new();
        for (path, value) in &self.changed {
            let (before, after) = (content(value.known), content(value.new));
            if before != after {
                places.push((path, value, before, after));
            }
        }
        let left: HashSet<_> = places.iter().flat_map(|(_, _, before, _)| before).collect();
        let arrived: HashSet<_> = places.iter().flat_map(|(_, _, _, after)| after).collect();
        let mut moved = Places::new();
        for (path, value, before, after) in &places {
            let has_moved_out = before.as_ref().is_some_and(|it| arrived.contains(it));
            let has_moved_in = after.as_ref().is_some_and(|it| left.contains(it));
            if has_moved_out || has_moved_in {
                self.prober.require_known(path, value.stored, value.known)?;
                moved.insert(value.stored.as_ptr());
            }
        }
        Ok(moved)
    }
}
