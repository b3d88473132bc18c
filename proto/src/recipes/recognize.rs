//! The rules that tell the recipes apart, and order their participants.

use std::net::IpAddr;

use super::model::{Kind, List, Participant, Recipe, Znode, Znodes, excerpt};
use super::names::{self, JOINED, Numbered, Role, is_uuid, owner};
use crate::path::join;

/// The number of children, and of bytes of each, that are searched for a JSON key.
const SAMPLED_CHILDREN: usize = 4;
const SAMPLED_BYTES: usize = 1024;

/// Returns the recipe that the znode at `path` is the root or a part of, with up to `limit` entries
/// of each list. Recipes that consist of one znode cannot be recognized.
pub fn recognize(znodes: &dyn Znodes, path: &str, limit: usize) -> Option<Recipe> {
    let at = |path| {
        let names = znodes.children(path);
        Site {
            znodes,
            path,
            names,
            limit,
        }
        .recipe()
    };
    let owner = owner(path).filter(|owner| znodes.get(owner).is_some());
    let has_part = |recipe: &Recipe| recipe.parts.iter().any(|part| part == path);
    owner.and_then(at).filter(has_part).or_else(|| at(path))
}

/// A path that may be the root of a recipe.
struct Site<'a> {
    znodes: &'a dyn Znodes,
    path: &'a str,
    names: Vec<&'a str>,
    limit: usize,
}

impl<'a> Site<'a> {
    fn recipe(&self) -> Option<Recipe> {
        let rules = [
            Self::lock,
            Self::cluster,
            Self::partitioner,
            Self::semaphore,
            Self::kazoo_semaphore,
            Self::queue,
            Self::service,
            Self::double_barrier,
            Self::group,
        ];
        rules.iter().find_map(|rule| rule(self))
    }

    /// Recognizes the locks, and the recipes that consist of one: elections, jobs and leases.
    fn lock(&self) -> Option<Recipe> {
        let contenders = self.contenders(self.path, &self.names);
        let roles = || contenders.iter().map(|(role, _)| *role);
        let (kind, value) = match roles().max() {
            _ if self.has(names::LAST_RUN) => (Kind::JOB, self.value("Last run", names::LAST_RUN)),
            _ if self.has(names::LEASE_HOLDER) => {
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
        (is_unused || permits.iter().any(is_permit)).then(|| Recipe {
            holders: self.list(self.in_order(&leases)),
            line: self.list(self.in_order(&locks)),
            parts: vec![leases, locks],
            ..Recipe::new(Kind::SEMAPHORE, self.path)
        })
    }

    fn kazoo_semaphore(&self) -> Option<Recipe> {
        let lock = self.sibling(names::KAZOO_SEMAPHORE_LOCK);
        self.znodes.get(&lock)?;
        Some(Recipe {
            holders: self.by_age(self.read_children().collect()),
            line: self.list(self.in_order(&lock)),
            value: Some(("Permits", excerpt(self.znodes.get(self.path)?.data))),
            parts: vec![lock],
            ..Recipe::new(Kind::SEMAPHORE, self.path)
        })
    }

    fn queue(&self) -> Option<Recipe> {
        let is_kazoo = self.has(names::ENTRIES);
        let (entries, claims) = if is_kazoo {
            (self.child(names::ENTRIES), self.child(names::TAKEN))
        } else {
            (self.path.to_owned(), self.sibling(names::CLAIMS))
        };
        let nested = is_kazoo.then(|| self.znodes.children(&entries));
        let names = nested.as_ref().unwrap_or(&self.names);
        let turns = self.sibling(names::CONSUMERS);
        let items = names.iter().filter_map(|name| Numbered::parse(name));
        let items: Vec<_> = items.filter(|item| item.role == Role::Item).collect();
        let has_had_consumers = || {
            self.znodes
                .get(&claims)
                .or_else(|| self.znodes.get(&turns))
                .is_some()
        };
        if items.is_empty() && !(names.is_empty() && has_had_consumers()) {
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
            .filter_map(|item| self.item(entries, claims, item.name))
            .collect();
        let total = total - (items.len() - shown.len());
        List { total, shown }
    }

    /// Describes a queue item, unless it has been completed meanwhile.
    fn item(&self, entries: &str, claims: &str, name: &str) -> Option<Participant> {
        let mut item = self.znodes.get(&join(entries, name))?;
        // The claims of a queue at a custom path have the names of items.
        let claim = item
            .session
            .map(|_| item)
            .or_else(|| self.znodes.get(&join(claims, name)));
        item.data = first_payload(item.data).unwrap_or(item.data);
        item.session = claim.and_then(|claim| claim.session);
        let does = claim.map(|_| "claimed");
        Some(Participant {
            does,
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

    fn double_barrier(&self) -> Option<Recipe> {
        let members = self.members()?;
        let records = self.sibling(names::FINISHED);
        let ready = self
            .znodes
            .get(&self.child(names::READY))
            .filter(|ready| ready.session.is_none());
        let has_opened = ready.is_some() || self.znodes.get(&records).is_some();
        let is_waiting = members
            .iter()
            .all(|(name, member)| is_barrier_member(name, member.data));
        if !has_opened && !is_waiting {
            return None;
        }
        // Arrivals enter only while a member from before the opening remains.
        let is_open =
            ready.is_some_and(|ready| members.iter().any(|(_, it)| it.czxid <= ready.czxid));
        let mut rounds = self.znodes.children(&records);
        rounds.retain(|name| name.starts_with(names::ROUND_DIRECTORY));
        let (inside, waiting) = members.into_iter().partition(|(name, _)| {
            let record = |round| format!("{records}/{round}/{JOINED}{name}");
            is_open
                || rounds
                    .iter()
                    .any(|round| self.znodes.get(&record(round)).is_some())
        });
        Some(Recipe {
            holders: self.by_age(inside),
            line: self.by_age(waiting),
            parts: vec![records],
            ..Recipe::new(Kind::DOUBLE_BARRIER, self.path)
        })
    }

    fn group(&self) -> Option<Recipe> {
        Some(Recipe {
            holders: self.by_age(self.members()?),
            ..Recipe::new(Kind::GROUP, self.path)
        })
    }

    /// Returns the ephemeral children, if there are some, and no others but a barrier's marker.
    fn members(&self) -> Option<Vec<(&'a str, Znode<'a>)>> {
        let mut members = Vec::new();
        for (name, child) in self.read_children() {
            let is_unreadable = child.ctime.is_none();
            if child.session.is_some() {
                members.push((name, child));
            } else if name != names::READY && !is_unreadable {
                return None;
            }
        }
        (!members.is_empty()).then_some(members)
    }

    /// Returns the contenders or permits below `parent`, in order.
    fn contenders(&self, parent: &str, names: &[&'a str]) -> Vec<(Role, Participant)> {
        let names = names.iter().copied();
        let names = names
            .filter_map(Numbered::parse)
            .filter(|it| it.role != Role::Item);
        let read = |it: Numbered<'a>| Some((it, self.znodes.get(&join(parent, it.name))?));
        let mut found: Vec<_> = names.filter_map(read).collect();
        // Sequence numbers may have wrapped or saturated.
        let base = found.first().map_or(0, |(it, _)| it.number);
        found.sort_by_key(|(it, znode)| (it.number.wrapping_sub(base), znode.czxid));
        let found = found.into_iter();
        found
            .map(|(it, znode)| (it.role, Participant::new(it.name, znode)))
            .collect()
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
        }
    }

    fn list(&self, participants: impl IntoIterator<Item = Participant>) -> List {
        let mut shown = Vec::from_iter(participants);
        let total = shown.len();
        shown.truncate(self.limit);
        List { total, shown }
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

/// Tells a member of a double barrier from one of a group whose ids are UUIDs. Quorate's names have a
/// prefix, kazoo's have no dashes, and Curator stores its IP address or nothing.
fn is_barrier_member(name: &str, data: &[u8]) -> bool {
    let is_address = || str::from_utf8(data).is_ok_and(|text| text.parse::<IpAddr>().is_ok());
    is_uuid(name)
        && (name.starts_with(names::OWN_PREFIX)
            || !name.contains('-')
            || data.is_empty()
            || is_address())
}

/// Returns the first payload in Curator's frame (spec: recipes, section 3.11).
fn first_payload(item: &[u8]) -> Option<&[u8]> {
    let (length, rest) = item.strip_prefix(&[0, 1, 0, 1, 1])?.split_first_chunk()?;
    rest.get(..usize::try_from(u32::from_be_bytes(*length)).ok()?)
}
