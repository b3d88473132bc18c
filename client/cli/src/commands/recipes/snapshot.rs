//! Reads the znodes that the recognition of a recipe asks for, with requests that every server has.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, HashSet};

use futures::stream::{self, StreamExt};
use quorate_client::{Client, Error, Stat};
use quorate_proto::SessionId;
use quorate_proto::recipes::{Znode, Znodes};

use crate::output::progress::Progress;

/// The number of requests in flight, and in the first round.
pub(super) const IN_FLIGHT: usize = 256;

/// The znodes that have been read. Any other appears to be missing, and is read in the next round.
#[derive(Default)]
pub(crate) struct Snapshot {
    children: HashMap<String, Vec<String>>,
    znodes: HashMap<String, Result<(Vec<u8>, Stat), Error>>,
    stats: HashMap<String, Result<Stat, Error>>,
    wanted: RefCell<Vec<Request>>,
    /// The paths that the session may not read.
    pub(super) denied: BTreeSet<String>,
    /// The session whose ephemeral znodes appear to be missing.
    ignored: Option<SessionId>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Request {
    Children(String),
    Data(String),
    Stat(String),
}

enum Response {
    Children(String, Result<Vec<String>, Error>),
    Data(String, Result<(Vec<u8>, Stat), Error>),
    Stat(String, Result<Stat, Error>),
}

impl Snapshot {
    /// Returns a snapshot that lacks the ephemeral znodes of a client.
    pub(crate) fn without_ephemerals_of(client: &Client) -> Self {
        Snapshot {
            ignored: client.session().map(|session| session.id()),
            ..Snapshot::default()
        }
    }

    /// Repeats `inspect` until it has all the znodes that it needs, and returns its result.
    pub(crate) async fn evaluate<T>(
        &mut self,
        client: &Client,
        progress: &Progress,
        inspect: impl Fn(&Self) -> T,
    ) -> Result<T, Error> {
        // Rounds start small, because a few children usually show that the rest do not matter.
        let mut round = IN_FLIGHT;
        loop {
            let result = inspect(self);
            let wanted = self.wanted.take();
            let mut seen = HashSet::new();
            if wanted.is_empty() {
                return Ok(result);
            }
            let distinct = wanted
                .into_iter()
                .filter(|request| seen.insert(request.clone()));
            let requests = distinct.take(round).map(|request| send(client, request));
            let mut responses = stream::iter(requests).buffered(IN_FLIGHT);
            while let Some(response) = responses.next().await {
                self.store(response)?;
                progress.add(1);
            }
            round = round.saturating_mul(2);
        }
    }

    fn store(&mut self, response: Response) -> Result<(), Error> {
        if let Response::Children(path, Err(error))
        | Response::Data(path, Err(error))
        | Response::Stat(path, Err(error)) = &response
        {
            match error {
                Error::NoNode { .. } => {}
                Error::NoAuth { .. } => self.denied.extend([path.clone()]),
                _ => return Err(error.clone()),
            }
        }
        match response {
            Response::Children(path, names) => {
                drop(self.children.insert(path, names.unwrap_or_default()));
            }
            Response::Data(path, found) => drop(self.znodes.insert(path, found)),
            Response::Stat(path, found) => drop(self.stats.insert(path, found)),
        }
        Ok(())
    }

    /// Schedules a request for the next round.
    fn want<T>(&self, request: Request) -> Option<T> {
        self.wanted.borrow_mut().push(request);
        None
    }

    fn znode<'a>(&self, found: Result<(&'a [u8], &Stat), &Error>) -> Option<Znode<'a>> {
        match found {
            Ok((_, stat)) if self.ignored == Some(SessionId(stat.ephemeral_owner)) => None,
            Ok((data, stat)) => Some(Znode {
                data,
                session: (stat.ephemeral_owner != 0).then_some(SessionId(stat.ephemeral_owner)),
                czxid: stat.czxid,
                ctime: Some(stat.ctime),
                children: stat.num_children.try_into().unwrap_or(0),
            }),
            // An unreadable contender still has its place in the line.
            Err(Error::NoAuth { .. }) => Some(Znode::default()),
            Err(_) => None,
        }
    }
}

impl Znodes for Snapshot {
    fn children(&self, path: &str) -> Vec<&str> {
        let names = self.children.get(path);
        let names = names.or_else(|| self.want(Request::Children(path.to_owned())));
        names.into_iter().flatten().map(String::as_str).collect()
    }

    fn get(&self, path: &str) -> Option<Znode<'_>> {
        let found = self.znodes.get(path);
        let found = found.or_else(|| self.want(Request::Data(path.to_owned())))?;
        self.znode(found.as_ref().map(|(data, stat)| (&data[..], stat)))
    }

    fn stat(&self, path: &str) -> Option<Znode<'_>> {
        let found = self.stats.get(path);
        let found = found.or_else(|| self.want(Request::Stat(path.to_owned())))?;
        self.znode(found.as_ref().map(|stat| (&[][..], stat)))
    }

    fn misses(&self) -> usize {
        self.wanted.borrow().len()
    }
}

async fn send(client: &Client, request: Request) -> Response {
    match request {
        Request::Children(path) => {
            let names = client.retry(|| client.get_children(&path)).await;
            Response::Children(path, names)
        }
        Request::Data(path) => {
            let found = client.retry(|| client.get_data(&path)).await;
            Response::Data(path, found.map(|(data, stat)| (data.into(), stat)))
        }
        Request::Stat(path) => {
            let found = client.retry(|| client.exists(&path)).await;
            let missing = || Error::NoNode {
                path: path.clone(),
                chroot: None,
            };
            let found = found.and_then(|stat| stat.ok_or_else(missing));
            Response::Stat(path, found)
        }
    }
}
