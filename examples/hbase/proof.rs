//! The journals of the region servers, and the proof based on them.
//!
//! Each process appends to its own journal, with timestamps from the host's monotonic clock. Each
//! write to a key increments the version of its znode, so the journals can be compared with the
//! ensemble's data. The proof follows keys instead of regions, so it holds across splits and merges.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use quorate_examples::Failure;
use serde::{Deserialize, Serialize};

/// Nanoseconds of `CLOCK_MONOTONIC`.
pub(crate) type Moment = i64;

/// Returns the time, which is the same in all processes of this host.
pub(crate) fn now() -> Moment {
    crate::platform::monotonic_nanos()
}

/// An entry of a journal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) key: String,
    /// The fencing token of the region that has the key.
    pub(crate) token: i64,
    /// When it happened; for writes, when the request was sent.
    pub(crate) at: Moment,
    pub(crate) what: What,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum What {
    /// The server started serving the key. Its lease expires at `lease` unless the ensemble
    /// responds before then.
    Granted { lease: Moment },
    /// The ensemble accepted a write, which produced this version.
    Wrote {
        version: i32,
        answered: Moment,
        lease: Moment,
    },
    /// The connection was lost before the reply to a write.
    Unknown,
    /// The ensemble rejected a write.
    Refused,
    /// The server stopped serving the key.
    Ended,
}

/// The journal of a region server.
#[derive(Debug)]
pub(crate) struct Journal(File);

impl Journal {
    pub(crate) fn create(path: &Path) -> io::Result<Journal> {
        let options = OpenOptions::new().create(true).append(true).open(path);
        options.map(Journal)
    }

    /// Appends an entry, which survives a crash of the process.
    pub(crate) fn note(&self, entry: &Entry) -> Result<(), Failure> {
        let line = serde_json::to_string(entry)? + "\n";
        Ok((&self.0).write_all(line.as_bytes())?)
    }
}

/// One run of a region server's process.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) name: String,
    /// An upper bound on the time at which the process exited.
    pub(crate) ended: Moment,
    pub(crate) entries: Vec<Entry>,
}

impl Run {
    /// Reads the journal of a process that has ended.
    pub(crate) fn read(name: &str, journal: &Path, ended: Moment) -> Result<Run, Failure> {
        let text = match fs::read_to_string(journal) {
            // The process was killed before it served any key.
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            read => read?,
        };
        let lines = text.split_inclusive('\n');
        let whole = lines.filter(|line| line.ends_with('\n'));
        let entries = whole.map(serde_json::from_str).collect::<Result<_, _>>();
        Ok(Run {
            name: name.to_owned(),
            ended,
            entries: entries.map_err(|error| format!("{}: {error}", journal.display()))?,
        })
    }
}

/// The final data of a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Last {
    /// The fencing token of the last write.
    pub(crate) token: i64,
    pub(crate) version: i32,
}

/// The journals and the final data of the keys.
#[derive(Debug)]
pub(crate) struct Evidence {
    pub(crate) runs: Vec<Run>,
    pub(crate) keys: BTreeMap<String, Last>,
    /// A time at which every key must have been served.
    pub(crate) checked_at: Moment,
}

/// A fault or a restart.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Event {
    pub(crate) begin: Moment,
    pub(crate) end: Moment,
    /// Whether it is a fault.
    pub(crate) harms: bool,
}

/// The statistics of a successful proof.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    keys: usize,
    grants: usize,
    writes: usize,
    refused: usize,
    unknown: usize,
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Proof {
            keys,
            grants,
            writes,
            refused,
            unknown,
        } = self;
        write!(
            f,
            "no key was served by two servers at once: {keys} keys, {grants} grants with \
             increasing tokens, {writes} writes in order, {refused} rejected, {unknown} with unknown outcome"
        )
    }
}

/// The period in which a process served a key with one token.
struct Service<'a> {
    token: i64,
    who: &'a str,
    from: Moment,
    until: Moment,
    /// Whether the journal has no `Ended` entry for this period.
    open: bool,
    unknown: usize,
    refused: usize,
}

/// A write that the ensemble accepted.
struct Accepted<'a> {
    version: i32,
    token: i64,
    who: &'a str,
    asked: Moment,
    answered: Moment,
}

impl Evidence {
    /// Checks that no key was served by two servers at the same time, and that all are served in
    /// the end.
    pub(crate) fn prove(&self) -> Result<Proof, String> {
        let mut proof = Proof::default();
        for (key, last) in &self.keys {
            let services = self.services(key)?;
            let writes = self.writes(key);
            let wrong = |what| format!("{key}: {what}");
            check_no_overlap(&services).map_err(wrong)?;
            check_write_order(&writes).map_err(wrong)?;
            check_served(&services, *last, self.checked_at).map_err(wrong)?;
            check_versions(&services, &writes, *last).map_err(wrong)?;
            proof.keys += 1;
            proof.grants += services.len();
            proof.writes += writes.len();
            proof.refused += services.iter().map(|s| s.refused).sum::<usize>();
            proof.unknown += services.iter().map(|s| s.unknown).sum::<usize>();
        }
        Ok(proof)
    }

    /// Returns the periods in which a key was served, in the order of their tokens.
    fn services<'a>(&'a self, key: &'a str) -> Result<Vec<Service<'a>>, String> {
        let mut services: BTreeMap<i64, Service<'a>> = BTreeMap::new();
        for (run, entry) in self.entries(key) {
            if let What::Granted { lease } = entry.what {
                let service = Service {
                    token: entry.token,
                    who: &run.name,
                    from: entry.at,
                    until: lease.min(run.ended),
                    open: true,
                    unknown: 0,
                    refused: 0,
                };
                if let Some(other) = services.insert(entry.token, service) {
                    let token = entry.token;
                    let who = &run.name;
                    return Err(format!(
                        "{key}: token {token} was granted to both {} and {who}",
                        other.who
                    ));
                }
                continue;
            }
            let service = services.get_mut(&entry.token);
            let Some(service) = service.filter(|service| service.who == run.name) else {
                let token = entry.token;
                let who = &run.name;
                return Err(format!("{key}: {who} used token {token} without a grant"));
            };
            match entry.what {
                What::Wrote { lease, .. } => service.until = lease.min(run.ended),
                What::Unknown => service.unknown += 1,
                What::Refused => service.refused += 1,
                What::Ended => {
                    service.until = entry.at;
                    service.open = false;
                }
                What::Granted { .. } => {}
            }
        }
        Ok(services.into_values().collect())
    }

    /// Returns the accepted writes to a key, in the order of their versions.
    fn writes<'a>(&'a self, key: &'a str) -> Vec<Accepted<'a>> {
        let entries = self.entries(key);
        let writes = entries.filter_map(|(run, entry)| match entry.what {
            What::Wrote {
                version, answered, ..
            } => Some(Accepted {
                version,
                token: entry.token,
                who: &run.name,
                asked: entry.at,
                answered,
            }),
            _ => None,
        });
        let mut writes: Vec<_> = writes.collect();
        writes.sort_by_key(|write| (write.version, write.token));
        writes
    }

    fn entries<'a>(&'a self, key: &'a str) -> impl Iterator<Item = (&'a Run, &'a Entry)> {
        let entries = |run: &'a Run| run.entries.iter().map(move |entry| (run, entry));
        let entries = self.runs.iter().flat_map(entries);
        entries.filter(move |(_, entry)| entry.key == key)
    }

    /// Returns, for each of `events`, the longest time without a write that it caused, and the
    /// key.
    pub(crate) fn gaps(&self, events: &[Event]) -> Vec<(Moment, String)> {
        let mut longest = vec![(0, String::new()); events.len()];
        for key in self.keys.keys() {
            for pair in self.writes(key).windows(2) {
                let from = pair[0].asked;
                let to = pair[1].answered;
                if let Some(blamed) = blame(events, from, to)
                    && to - from > longest[blamed].0
                {
                    longest[blamed] = (to - from, key.clone());
                }
            }
        }
        longest
    }
}

/// Attributes a gap between writes to an event: the first fault during the gap, else the first
/// restart during it, else the last event before it.
fn blame(events: &[Event], from: Moment, to: Moment) -> Option<usize> {
    let within = |event: &Event| event.begin <= to && event.end >= from;
    let harm = events.iter().position(|event| event.harms && within(event));
    harm.or_else(|| events.iter().position(within))
        .or_else(|| events.iter().rposition(|event| event.end < from))
}

/// Checks that each period starts after the previous one ended.
fn check_no_overlap(services: &[Service<'_>]) -> Result<(), String> {
    for pair in services.windows(2) {
        let [before, after] = pair else { continue };
        if after.from < before.until {
            let both = (before.until.min(after.until) - after.from) as f64 / 1e6;
            return Err(format!(
                "{} (token {}) and {} (token {}) served it at the same time, for {both:.1} ms",
                before.who, before.token, after.who, after.token
            ));
        }
    }
    Ok(())
}

/// Checks that no write with an older token follows one with a newer token.
fn check_write_order(writes: &[Accepted<'_>]) -> Result<(), String> {
    for pair in writes.windows(2) {
        let [before, after] = pair else { continue };
        if after.version == before.version {
            let version = after.version;
            let one = before.who;
            let other = after.who;
            return Err(format!("{one} and {other} both wrote version {version}"));
        }
        if after.token < before.token {
            return Err(format!(
                "{} (token {}) wrote version {} after {} (token {}) had written version {}",
                after.who, after.token, after.version, before.who, before.token, before.version
            ));
        }
    }
    Ok(())
}

/// Checks that writes without a recorded response account for every version that is missing from
/// the journals.
fn check_versions(
    services: &[Service<'_>],
    writes: &[Accepted<'_>],
    last: Last,
) -> Result<(), String> {
    let noted = writes.iter().filter(|write| write.version <= last.version);
    let versions = usize::try_from(last.version).unwrap_or(0);
    let missing = versions.saturating_sub(noted.count());
    let open = services.iter().filter(|service| service.open).count();
    let unknown: usize = services.iter().map(|service| service.unknown).sum();
    if missing <= unknown + open {
        Ok(())
    } else {
        Err(format!(
            "{missing} of {} versions are in no journal",
            last.version
        ))
    }
}

/// Checks that the holder of the newest token serves the key at the end.
fn check_served(services: &[Service<'_>], last: Last, checked_at: Moment) -> Result<(), String> {
    match services.last() {
        None => Err("never served".to_owned()),
        Some(service) if service.until < checked_at => Err(format!(
            "{} (token {}) stopped serving it, and no server took over",
            service.who, service.token
        )),
        Some(service) if service.token != last.token => Err(format!(
            "assigned to {} (token {}), but last written with token {}",
            service.who, service.token, last.token
        )),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(token: i64, at: Moment, what: What) -> Entry {
        let key = "r".to_owned();
        Entry {
            key,
            token,
            at,
            what,
        }
    }

    fn granted(token: i64, at: Moment) -> Entry {
        entry(token, at, What::Granted { lease: at + 20 })
    }

    fn wrote(token: i64, at: Moment, version: i32) -> Entry {
        let (answered, lease) = (at + 1, at + 20);
        let what = What::Wrote {
            version,
            answered,
            lease,
        };
        entry(token, at, what)
    }

    /// `a` serves from 0 until it is killed at 30, `b` from 50 on.
    fn evidence() -> Evidence {
        let run = |name: &str, ended, entries| Run {
            name: name.to_owned(),
            ended,
            entries,
        };
        let a = vec![granted(1, 0), wrote(1, 10, 1), wrote(1, 20, 2)];
        let b = vec![granted(2, 50), wrote(2, 60, 3), wrote(2, 70, 4)];
        let last = Last {
            token: 2,
            version: 4,
        };
        Evidence {
            runs: vec![run("a", 30, a), run("b", 100, b)],
            keys: BTreeMap::from([("r".to_owned(), last)]),
            checked_at: 75,
        }
    }

    #[track_caller]
    fn refuted(change: impl FnOnce(&mut Evidence), by: &str) {
        let mut evidence = evidence();
        change(&mut evidence);
        let found = evidence.prove().unwrap_err();
        assert_eq!(found, format!("r: {by}"));
    }

    #[test]
    fn proof_accepts_valid_journals() {
        let proof = evidence().prove().unwrap();
        assert_eq!((proof.grants, proof.writes), (2, 4));
    }

    #[test]
    fn lease_expiry_ends_service_of_paused_server() {
        let mut paused = evidence();
        paused.runs[0].ended = 90;
        assert!(paused.prove().is_ok());
        paused.runs[0].entries.push(entry(1, 80, What::Refused));
        paused.runs[0].entries.push(entry(1, 40, What::Ended));
        assert_eq!(paused.prove().unwrap().refused, 1);
    }

    #[test]
    fn proof_detects_overlapping_service() {
        refuted(
            |it| it.runs[0].entries.push(entry(1, 52, What::Ended)),
            "a (token 1) and b (token 2) served it at the same time, for 0.0 ms",
        );
        refuted(
            |it| it.runs[1].entries[0].at = 29,
            "a (token 1) and b (token 2) served it at the same time, for 0.0 ms",
        );
        refuted(
            |it| it.runs[0].entries[0] = granted(2, 0),
            "a used token 1 without a grant",
        );
        refuted(
            |it| it.runs[0].entries = vec![granted(2, 0)],
            "token 2 was granted to both a and b",
        );
    }

    #[test]
    fn proof_detects_zombie_writes() {
        refuted(
            |it| {
                it.runs[0].entries.push(wrote(1, 65, 4));
                it.runs[0].entries.push(entry(1, 40, What::Ended));
                it.runs[1].entries[2] = wrote(2, 70, 5);
            },
            "a (token 1) wrote version 4 after b (token 2) had written version 3",
        );
        refuted(
            |it| it.runs[1].entries[1] = wrote(2, 60, 2),
            "a and b both wrote version 2",
        );
        refuted(
            |it| it.keys.values_mut().for_each(|last| last.version = 7),
            "3 of 7 versions are in no journal",
        );
    }

    #[test]
    fn proof_detects_unserved_key() {
        refuted(
            |it| it.runs[1].entries.push(entry(2, 72, What::Ended)),
            "b (token 2) stopped serving it, and no server took over",
        );
        refuted(
            |it| it.keys.values_mut().for_each(|last| last.token = 1),
            "assigned to b (token 2), but last written with token 1",
        );
        refuted(|it| it.runs.clear(), "never served");
    }

    #[test]
    fn gap_is_attributed_to_overlapping_fault_or_previous_event() {
        let event = |begin, end, harms| Event { begin, end, harms };
        let lengths = |events: &[Event]| -> Vec<Moment> {
            let gaps = evidence().gaps(events).into_iter();
            gaps.map(|(length, _)| length).collect()
        };
        // The gaps are from 10 to 21, from 20 to 61, and from 60 to 71.
        let harm = [(5, 12), (22, 30), (55, 55), (65, 66)];
        let harm = harm.map(|(begin, end)| event(begin, end, true));
        assert_eq!(lengths(&harm), [11, 41, 0, 11]);
        let returns = [event(22, 22, false), event(23, 23, true)];
        assert_eq!(lengths(&returns), [0, 41]);
        assert_eq!(lengths(&[event(5, 5, false)]), [41]);
        assert_eq!(lengths(&[event(200, 200, true)]), [0]);
    }
}
