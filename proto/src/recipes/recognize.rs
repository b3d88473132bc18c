//! The rules that tell the recipes apart, and order their participants.
//!
//! A rule applies only if names or data that a recipe writes show its kind. Other ephemeral znodes are
//! reported as such, with no claim about their purpose.

use super::item::{consumer, due_time, first_payload, priority};
use super::model::{Kind, List, Participant, Recipe, Znode, Znodes, excerpt};
use super::names::{self, JOINED, LEAVING, Numbered, Role, is_round, is_uuid, owner};
use crate::path::{self, join};

/// The number of znodes after which a search ends. A larger directory is not scanned either.
pub const MAX_ZNODES: usize = 200_000;
/// The number of children, and of bytes of each, that are searched for a JSON key.
const SAMPLED_CHILDREN: usize = 4;
const SAMPLED_BYTES: usize = 1024;

/// Returns the recipe that the znode at `path` is the root or a part of, with up to `limit` entries
/// of each list. Recipes that consist of one persistent znode cannot be recognized.
pub fn recognize(znodes: &dyn Znodes, path: &str, limit: usize) -> Option<Recipe> {
    let at = |path| {
        let misses = znodes.misses();
        let names = znodes.children(path);
        Site {
            znodes,
            path,
            names,
            limit,
        }
        .recipe(misses)
    };
    let is_part = |part: &String| part == path || path::parent(path) == Some(part);
    let whole = owner(path).and_then(at);
    whole
        .filter(|it| it.parts.iter().any(is_part))
        .or_else(|| at(path))
}

/// A path that may be the root of a recipe.
struct Site<'a> {
    znodes: &'a dyn Znodes,
    path: &'a str,
    names: Vec<&'a str>,
    limit: usize,
}

impl<'a> Site<'a> {
    fn recipe(&self, misses: usize) -> Option<Recipe> {
        let rules = [
            Self::lock,
            Self::cluster,
            Self::partitioner,
            Self::semaphore,
            Self::kazoo_semaphore,
            Self::queue,
            Self::service,
            Self::double_barrier,
            Self::ephemerals,
            Self::ephemeral,
        ];
        let mut rules = rules.iter().take_while(|_| self.znodes.misses() == misses);
        rules.find_map(|rule| rule(self))
    }

    /// Recognizes the locks, and the recipes that consist of one: elections, jobs and leases.
    fn lock(&self) -> Option<Recipe> {
        let contenders = self.contenders(self.path, &self.names);
        let roles = || contenders.iter().map(|(role, _)| *role);
        let (kind, value) = match roles().max() {
            _ if self.has_record(names::LAST_RUN, is_time) => {
                (Kind::JOB, self.value("Last run", names::LAST_RUN))
            }
            _ if self.has_record(names::LEASE_HOLDER, |data| data.starts_with(b"{")) => {
                (Kind::LEASE, self.value("Term", names::LEASE_HOLDER))
            }
            Some(Role::Candidate) => (Kind::ELECTION, None),
            Some(Role::Reader | Role::Writer) => (Kind::RW_LOCK, None),
            Some(Role::Lock) => (Kind::LOCK, None),
            _ => return None,
        };
        let readers = roles().take_while(|role| *role == Role::Reader).count();
        let mut all = contenders.into_iter().map(|(role, contender)| {
            let does = if role == Role::Reader {
                "reads"
            } else {
                "writes"
            };
            let does = (kind == Kind::RW_LOCK).then_some(does);
            Participant { does, ..contender }
        });
        Some(Recipe {
            holders: self.list(all.by_ref().take(readers.max(1))),
            line: self.list(all),
            value,
            ..Recipe::new(kind, self.path)
        })
    }

    fn cluster(&self) -> Option<Recipe> {
        const PARTS: [&str; 8] = [
            names::ELECTION,
            names::MOVES,
            names::WORKERS,
            names::TASKS,
            names::ASSIGN,
            names::DRAINED,
            names::RUNNING,
            names::BACKOFF,
        ];
        let holds = |name, keys: [&str; 2]| {
            let parent = self.has(name).then(|| self.child(name))?;
            let names = self.znodes.children(&parent);
            let has_keys = keys.iter().all(|key| self.has_key(&parent, &names, key));
            (!names.is_empty()).then_some(has_keys)
        };
        // Other applications use these names too, so the data decides if there is any.
        let is_cluster = holds(names::WORKERS, ["\"capacity\"", "\"load\""])
            .or_else(|| holds(names::TASKS, ["\"epoch\"", "\"worker\""]))
            .unwrap_or_else(|| self.has(names::ELECTION) && self.has(names::TASKS));
        if !is_cluster {
            return None;
        }
        let mut masters = self.in_order(&self.child(names::ELECTION)).into_iter();
        Some(Recipe {
            holders: self.list(masters.next()),
            line: self.list(masters),
            parts: PARTS.map(|name| self.child(name)).into(),
            ..Recipe::new(Kind::CLUSTER, self.path)
        })
    }

    fn partitioner(&self) -> Option<Recipe> {
        if !self.has(names::PARTY) || !self.has(names::LOCKS) {
            return None;
        }
        let party = self.child(names::PARTY);
        let locks = self.child(names::LOCKS);
        let mut items = self.znodes.children(&locks);
        items.sort_unstable();
        let mut locks_of_items = items.iter().map(|item| join(&locks, item));
        if !locks_of_items.all(|lock| self.has_only_contenders(&lock)) {
            return None;
        }
        let items = items.into_iter().map(|item| {
            let holder = self.in_order(&join(&locks, item)).into_iter().next();
            let name = Some(item.to_owned());
            Participant {
                name,
                ..holder.unwrap_or_default()
            }
        });
        let (held, free): (Vec<_>, Vec<_>) = items.partition(|item| item.session.is_some());
        Some(Recipe {
            holders: self.list(held),
            line: self.list(free),
            value: Some(("Members", self.znodes.children(&party).len().to_string())),
            parts: vec![party, locks],
            ..Recipe::new(Kind::PARTITIONER, self.path)
        })
    }

    /// Recognizes Curator's semaphore. Even the holder of its lock is waiting for a permit.
    fn semaphore(&self) -> Option<Recipe> {
        let leases = self.has(names::LEASES).then(|| self.child(names::LEASES))?;
        let permits = self.znodes.children(&leases);
        let locks = self.child(names::LOCKS);
        let is_permit =
            |name: &&str| Numbered::parse(name).is_some_and(|it| it.role == Role::Permit);
        let is_unused = permits.is_empty() && self.has(names::LOCKS) && self.names.len() == 2;
        (is_unused && self.has_only_contenders(&locks) || permits.iter().any(is_permit)).then(
            || Recipe {
                holders: self.list(self.in_order(&leases)),
                line: self.list(self.in_order(&locks)),
                parts: vec![leases, locks],
                ..Recipe::new(Kind::SEMAPHORE, self.path)
            },
        )
    }

    /// Recognizes kazoo's semaphore by the number of permits in its data. It has a lock only once a
    /// client has had to wait.
    fn kazoo_semaphore(&self) -> Option<Recipe> {
        let lock = self.sibling(names::KAZOO_SEMAPHORE_LOCK);
        let is_permit = |name: &str| is_uuid(name) && names::is_kazoo(name);
        let is_held = |name: &&str| {
            let permit = is_permit(name).then(|| self.znodes.stat(&self.child(name)));
            permit.flatten().is_some_and(|it| it.session.is_some())
        };
        if !self.names.iter().take(SAMPLED_CHILDREN).any(is_held) {
            self.znodes.stat(&lock)?;
        }
        let permits = self.znodes.get(self.path)?.data;
        str::from_utf8(permits).ok()?.parse::<u64>().ok()?;
        Some(Recipe {
            holders: self.by_age(self.ephemeral_children()),
            line: self.list(self.in_order(&lock)),
            value: Some(("Permits", excerpt(permits))),
            parts: vec![lock],
            ..Recipe::new(Kind::SEMAPHORE, self.path)
        })
    }

    /// Returns the children that are items, and whether they are in kazoo's layout.
    fn items(&self) -> (Vec<Numbered<'a>>, bool) {
        let items_in = |names: &[&'a str]| {
            let items = names.iter().filter_map(|name| Numbered::parse(name));
            Vec::from_iter(items.filter(|item| item.role == Role::Item))
        };
        let own_items = items_in(&self.names);
        if !own_items.is_empty() || !self.has(names::ENTRIES) {
            return (own_items, false);
        }
        let mut items = items_in(&self.znodes.children(&self.child(names::ENTRIES)));
        // Curator's items in a directory with this name are a queue of their own.
        items.retain(|item| item.prefix.starts_with(names::KAZOO_ITEM));
        (items, true)
    }

    fn queue(&self) -> Option<Recipe> {
        let (items, is_kazoo) = self.items();
        let (entries, claims) = if is_kazoo {
            (self.child(names::ENTRIES), self.child(names::TAKEN))
        } else {
            (self.path.to_owned(), self.sibling(names::CLAIMS))
        };
        let turns = self.sibling(names::CONSUMERS);
        // An application's own directories can have the names of items.
        let first = items.first();
        let first = first.and_then(|it| self.znodes.stat(&join(&entries, it.name)));
        if first.is_some_and(|it| it.children > 0) {
            return None;
        }
        let waiting = self.znodes.children(&turns);
        let is_turn = |name: &&str| Numbered::parse(name).is_some_and(|it| it.role == Role::Lock);
        // Consumers may wait before a producer has created the queue's own znode.
        let has_consumers = waiting.iter().any(is_turn);
        let is_idle = || {
            let is_empty = |path| self.znodes.stat(path).is_some_and(|it| it.children == 0);
            (is_kazoo || self.names.is_empty())
                && is_empty(&entries)
                && (is_empty(&claims) || is_empty(&turns))
        };
        if items.is_empty() && !has_consumers && !is_idle() {
            return None;
        }
        Some(Recipe {
            line: self.first_items(items, &entries, &claims),
            consumers: self.list(self.in_order(&turns)),
            parts: [claims, turns]
                .into_iter()
                .chain(is_kazoo.then_some(entries))
                .collect(),
            ..Recipe::new(Kind::QUEUE, self.path)
        })
    }

    fn first_items(&self, mut items: Vec<Numbered<'a>>, entries: &str, claims: &str) -> List {
        let total = items.len();
        let base = items.first().map_or(0, |item| item.number);
        // The prefix holds the priority or the due time.
        let rank = |item: &Numbered<'a>| {
            (
                item.prefix.len(),
                item.prefix,
                item.number.wrapping_sub(base),
            )
        };
        if total > self.limit {
            items.select_nth_unstable_by_key(self.limit, rank);
            items.truncate(self.limit);
        }
        items.sort_unstable_by_key(rank);
        let shown: Vec<_> = items
            .iter()
            .filter_map(|item| self.item(entries, claims, item))
            .collect();
        let total = total - (items.len() - shown.len());
        List {
            total,
            shown,
            oldest: None,
        }
    }

    /// Describes a queue item, unless it has been completed meanwhile.
    fn item(&self, entries: &str, claims: &str, numbered: &Numbered<'_>) -> Option<Participant> {
        let Numbered { name, prefix, .. } = *numbered;
        let mut item = self.znodes.get(&join(entries, name))?;
        // The claims of a queue at a custom path have the names of items.
        let claim = item
            .session
            .map(|_| item)
            .or_else(|| self.znodes.get(&join(claims, name)));
        item.data = first_payload(item.data).unwrap_or(item.data);
        item.session = claim.and_then(|claim| claim.session);
        let consumer = claim.map(|claim| excerpt(consumer(claim.data)));
        Some(Participant {
            does: claim.map(|_| "claimed"),
            due: due_time(prefix),
            priority: priority(prefix),
            consumer: consumer.filter(|name| !name.is_empty()),
            ..Participant::new(name, item)
        })
    }

    fn service(&self) -> Option<Recipe> {
        let keys = ["\"sslPort\"", "\"registrationTimeUTC\""];
        keys.iter()
            .any(|key| self.has_key(self.path, &self.names, key))
            .then(|| Recipe {
                holders: self.by_age(self.read_children().collect()),
                ..Recipe::new(Kind::SERVICE, self.path)
            })
    }

    /// Recognizes a double barrier by Quorate's names, or by its opening. Until then, the members of
    /// Curator and kazoo look like those of a group whose ids are UUIDs.
    fn double_barrier(&self) -> Option<Recipe> {
        let records = self.sibling(names::FINISHED);
        let rounds = self.znodes.children(&records).into_iter();
        let rounds = rounds.filter(|name| is_round(name));
        let rounds = Vec::from_iter(rounds.map(|round| join(&records, round)));
        if rounds.is_empty() && !self.names.iter().any(|name| is_uuid(name)) {
            return None;
        }
        let members = self.ephemeral_children();
        let ready = self.znodes.stat(&self.child(names::READY));
        let ready = ready.filter(|ready| ready.session.is_none());
        let names = || members.iter().map(|(name, _)| *name);
        let is_own = |name: &str| is_uuid(name) && name.starts_with(names::OWN_PREFIX);
        let has_opened = ready.is_some() && !members.is_empty() && names().all(is_uuid);
        if rounds.is_empty() && !has_opened && !names().any(is_own) {
            return None;
        }
        // Arrivals enter only while a member from before the opening remains.
        let is_open =
            ready.is_some_and(|ready| members.iter().any(|(_, it)| it.czxid <= ready.czxid));
        let (inside, waiting): (Vec<_>, _) = members.into_iter().partition(|(name, _)| {
            let record = |round| self.znodes.stat(&format!("{round}/{JOINED}{name}"));
            is_open || rounds.iter().any(|round| record(round).is_some())
        });
        let inside = inside
            .into_iter()
            .map(|(name, it)| Participant::new(name, it));
        let leaving = rounds.iter().flat_map(|round| self.leaving(round));
        let mut entered = Vec::from_iter(inside.chain(leaving));
        entered.sort_by_key(|it| (it.does, it.since));
        Some(Recipe {
            holders: self.list(entered),
            line: self.by_age(waiting),
            parts: vec![records],
            ..Recipe::new(Kind::DOUBLE_BARRIER, self.path)
        })
    }

    /// Returns the members that have finished a round, and wait for the others.
    fn leaving(&self, round: &str) -> impl Iterator<Item = Participant> {
        self.znodes.children(round).into_iter().filter_map(|name| {
            let member = name.strip_prefix(LEAVING)?;
            Some(Participant {
                does: Some("leaving"),
                ..Participant::new(member, self.znodes.stat(&join(round, name))?)
            })
        })
    }

    fn ephemerals(&self) -> Option<Recipe> {
        let owned = self.ephemeral_children();
        let purposes = if owned.iter().all(|(name, _)| is_uuid(name)) {
            "a group, simple locks, held barriers or a double barrier of Curator or kazoo"
        } else {
            "a group, simple locks or held barriers"
        };
        (!owned.is_empty()).then(|| Recipe {
            holders: self.by_age(owned),
            value: Some(("May be", purposes.to_owned())),
            ..Recipe::new(Kind::EPHEMERALS, self.path)
        })
    }

    fn ephemeral(&self) -> Option<Recipe> {
        self.znodes.stat(self.path)?.session?;
        let own = (path::name(self.path), self.znodes.get(self.path)?);
        let purposes = "a member of a group, a simple lock or a held barrier";
        Some(Recipe {
            holders: self.by_age(vec![own]),
            value: Some(("May be", purposes.to_owned())),
            ..Recipe::new(Kind::EPHEMERAL, self.path)
        })
    }

    fn ephemeral_children(&self) -> Vec<(&'a str, Znode<'a>)> {
        if self.names.len() > MAX_ZNODES {
            return Vec::new();
        }
        let read = |&name: &&'a str| {
            let path = self.child(name);
            // The data of the other children may be large.
            self.znodes.stat(&path)?.session?;
            Some((name, self.znodes.get(&path)?))
        };
        self.names.iter().filter_map(read).collect()
    }

    /// Returns the contenders or permits below `parent`, in order.
    fn contenders(&self, parent: &str, names: &[&'a str]) -> Vec<(Role, Participant)> {
        let names = names.iter().copied();
        let names = names
            .filter_map(Numbered::parse)
            .filter(|it| it.role != Role::Item);
        let read = |it: Numbered<'a>| Some((it, self.znodes.get(&join(parent, it.name))?));
        let mut found: Vec<_> = names.filter_map(read).collect();
        // An application's own directories can have such names.
        found.retain(|(_, it)| it.children == 0);
        // Sequence numbers may have wrapped or saturated.
        let base = found.first().map_or(0, |(it, _)| it.number);
        found.sort_by_key(|(it, znode)| (it.number.wrapping_sub(base), znode.czxid));
        let found = found.into_iter();
        found
            .map(|(it, znode)| (it.role, Participant::new(it.name, znode)))
            .collect()
    }

    fn has_only_contenders(&self, parent: &str) -> bool {
        let names = self.znodes.children(parent);
        names.iter().all(|name| Numbered::parse(name).is_some())
    }

    fn in_order(&self, parent: &str) -> Vec<Participant> {
        let contenders = self
            .contenders(parent, &self.znodes.children(parent))
            .into_iter();
        contenders.map(|(_, contender)| contender).collect()
    }

    fn by_age(&self, mut znodes: Vec<(&str, Znode<'_>)>) -> List {
        znodes.sort_unstable_by_key(|&(name, znode)| (znode.czxid, name));
        let first = znodes.iter().take(self.limit);
        let shown = first.map(|&(name, znode)| Participant::new(name, znode));
        List {
            total: znodes.len(),
            shown: shown.collect(),
            oldest: znodes.iter().filter_map(|(_, it)| it.ctime).min(),
        }
    }

    fn list(&self, participants: impl IntoIterator<Item = Participant>) -> List {
        let mut shown = Vec::from_iter(participants);
        let total = shown.len();
        let oldest = shown.iter().filter_map(|it| it.since).min();
        shown.truncate(self.limit);
        List {
            total,
            shown,
            oldest,
        }
    }

    fn read_children(&self) -> impl Iterator<Item = (&'a str, Znode<'a>)> {
        let names = self.names.iter();
        names.filter_map(|&name| Some((name, self.znodes.get(&self.child(name))?)))
    }

    /// Returns whether the children of `parent` hold JSON objects with this quoted key.
    fn has_key(&self, parent: &str, names: &[&str], key: &str) -> bool {
        let sample = names.iter().take(SAMPLED_CHILDREN);
        let mut sample = sample.filter_map(|name| self.znodes.get(&join(parent, name)));
        sample.any(|Znode { data, .. }| {
            let start = &data[..data.len().min(SAMPLED_BYTES)];
            start.starts_with(b"{") && String::from_utf8_lossy(start).contains(key)
        })
    }

    fn value(&self, label: &'static str, name: &str) -> Option<(&'static str, String)> {
        Some((label, excerpt(self.znodes.get(&self.child(name))?.data)))
    }

    /// Returns whether there is a child with this name, and with data that is valid or unreadable.
    fn has_record(&self, name: &str, is_valid: impl Fn(&[u8]) -> bool) -> bool {
        let record = self.has(name).then(|| self.znodes.get(&self.child(name)));
        let record = record.flatten().filter(|it| it.session.is_none());
        record.is_some_and(|it| it.ctime.is_none() || is_valid(it.data))
    }

    fn has(&self, name: &str) -> bool {
        self.names.contains(&name)
    }

    fn child(&self, name: &str) -> String {
        join(self.path, name)
    }

    fn sibling(&self, suffix: &str) -> String {
        format!("{}{suffix}", self.path)
    }
}

/// Returns whether data starts like a time of RFC 3339.
fn is_time(data: &[u8]) -> bool {
    matches!(data, [_, _, _, _, b'-', _, _, b'-', _, _, b'T', ..])
}
