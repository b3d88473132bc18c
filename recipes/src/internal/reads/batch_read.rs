//! Reading many znodes with few requests and bounded replies (spec: recipes, section 3.10).

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Client, Error, ReadResult, Reply, Stat};
use tracing::debug;

use crate::internal::reads::optional::try_optional;
use crate::internal::reads::watched_read::MAX_READS_IN_FLIGHT;
use crate::internal::requests::Requests;

/// The maximum number of znodes in one request. Any znode may have grown to the servers' limit, by
/// default a megabyte, so earlier replies never justify more.
const MAX_BATCH: usize = 15;
/// The total size of the replies in flight to aim for.
const TARGET_BYTES_IN_FLIGHT: usize = 4 << 20;
/// The maximum number of znodes in flight for each one whose size is known.
const GROWTH: usize = 4;

/// The outcome of reading each znode, in order.
type Results<T> = Vec<Result<T, Error>>;

/// Reads znodes with pipelined `multiRead` requests, or with single reads if the server rejects
/// those.
#[derive(Debug)]
pub(crate) struct BatchReader {
    client: Client,
    /// The largest batch size that no server has rejected.
    ceiling: usize,
    /// The number of successful requests for data.
    requests: u64,
}

impl BatchReader {
    pub(crate) fn new(client: &Client) -> Self {
        BatchReader {
            client: client.clone(),
            ceiling: MAX_BATCH,
            requests: 0,
        }
    }

    /// Returns the number of successful requests for data. The results of one request show one point
    /// in time.
    pub(crate) fn requests(&self) -> u64 {
        self.requests
    }

    /// Reads the data and stat of each znode. Retries for the lifetime of the session.
    pub(crate) async fn data(&mut self, paths: &[String]) -> Result<Results<(Bytes, Stat)>, Error> {
        self.data_sized(paths, Sample::default()).await
    }

    /// Like [`data`](Self::data), but sizes the first requests by `similar` znodes.
    pub(crate) async fn data_sized(
        &mut self,
        paths: &[String],
        similar: Sample,
    ) -> Result<Results<(Bytes, Stat)>, Error> {
        let mut reading = Reading::new(paths, similar);
        let mut batch = self.ceiling;
        while let Some(paths) = reading.next_paths(batch) {
            let size = batch.min(paths.len());
            let read = match size {
                1 => self.read_singly(&paths, Client::get_data).await.map(Some),
                _ => try_optional(&self.client, || self.read_batches(&paths, size)).await,
            };
            match read {
                Ok(Some(read)) if read.len() == paths.len() => {
                    self.requests += paths.len().div_ceil(size) as u64;
                    reading.add(read, |(data, _)| data.len());
                }
                // The server lacks `multiRead`, or has responded with results of another kind.
                Ok(_) => batch = 1,
                Err(error) if error.is_session_over() => return Err(error),
                Err(error) => batch = self.shrink(size, &error),
            }
        }
        Ok(reading.into_results())
    }

    /// Lists the children of each znode. Retries for the lifetime of the session.
    ///
    /// Servers do not limit the size of a listing, so each has its own request.
    pub(crate) async fn children(
        &mut self,
        paths: &[String],
    ) -> Result<Results<Vec<String>>, Error> {
        let mut reading = Reading::new(paths, Sample::default());
        while let Some(paths) = reading.next_paths(1) {
            let read = self.read_singly(&paths, Client::get_children).await?;
            reading.add(read, |names| names.iter().map(String::len).sum());
        }
        Ok(reading.into_results())
    }

    /// Pipelines one `multiRead` for every `size` paths. Fails if any of them fails as a whole.
    async fn read_batches(
        &self,
        paths: &[&str],
        size: usize,
    ) -> Result<Results<(Bytes, Stat)>, Error> {
        let replies = paths.chunks(size).map(|paths| {
            let batch = self.client.multi_read();
            paths
                .iter()
                .fold(batch, |batch, path| batch.get_data(path))
                .send()
        });
        let mut results = Vec::with_capacity(paths.len());
        for reply in join_all(replies).await {
            results.extend(
                reply?
                    .into_iter()
                    .filter_map(|result| result.map(data_of).transpose()),
            );
        }
        Ok(results)
    }

    /// Returns the batch size to try after a batch of `size` has failed.
    fn shrink(&mut self, size: usize, error: &Error) -> usize {
        debug!(%error, reads = size, "multiRead failed; retrying with fewer reads");
        // A connection loss may have another cause than the size of the request.
        if !error.is_transient() {
            self.ceiling = size / 2;
        }
        size / 2
    }

    /// Pipelines one request for each path. Fails only if the session ends.
    async fn read_singly<T: 'static>(
        &self,
        paths: &[&str],
        read: fn(&Client, &str) -> Reply<T>,
    ) -> Result<Results<T>, Error> {
        let client = &self.client;
        let replies: Vec<_> = paths.iter().map(|path| read(client, path)).collect();
        let mut results = Vec::with_capacity(paths.len());
        for (path, reply) in paths.iter().zip(replies) {
            let result = match reply.await {
                Err(error) if error.is_transient() => {
                    Requests::new(client).retry(|| read(client, path)).await
                }
                result => result,
            };
            match result {
                Err(error) if error.is_session_over() => return Err(error),
                result => results.push(result),
            }
        }
        Ok(results)
    }
}

/// The progress of reading a list of znodes, which limits the reads in flight.
///
/// A list that exceeds one request is read in random order. The znodes that were read then
/// predict the size of the others, even if all large ones are at the end of the list.
struct Reading<'a, T> {
    paths: &'a [String],
    /// The indices of the paths, in the order of reading.
    order: Vec<usize>,
    results: Results<T>,
    sample: Sample,
    /// The number of znodes to read next.
    window: usize,
}

impl<'a, T> Reading<'a, T> {
    fn new(paths: &'a [String], similar: Sample) -> Self {
        let mut order = Vec::from_iter(0..paths.len());
        if paths.len() > MAX_BATCH {
            fastrand::shuffle(&mut order);
        }
        Reading {
            paths,
            order,
            results: Vec::with_capacity(paths.len()),
            sample: Sample::default(),
            window: similar.window(),
        }
    }

    /// Returns the paths for the next round trip, whose requests have `batch` paths each.
    fn next_paths(&self, batch: usize) -> Option<Vec<&'a str>> {
        let window = self.window.min(batch * MAX_READS_IN_FLIGHT);
        let next = self.order[self.results.len()..].chunks(window).next()?;
        Some(next.iter().map(|at| self.paths[*at].as_str()).collect())
    }

    /// Records results, and sizes the next window.
    fn add(&mut self, read: Results<T>, size: fn(&T) -> usize) {
        for result in &read {
            self.sample.add(result.as_ref().map_or(0, size));
        }
        self.window = self.sample.window();
        self.results.extend(read);
    }

    /// Returns the results in the order of the paths.
    fn into_results(mut self) -> Results<T> {
        for at in 0..self.order.len() {
            while self.order[at] != at {
                let target = self.order[at];
                self.order.swap(at, target);
                self.results.swap(at, target);
            }
        }
        self.results
    }
}

/// The sizes of some znodes, as an estimate for others.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Sample {
    znodes: usize,
    bytes: usize,
}

impl Sample {
    pub(crate) fn add(&mut self, bytes: usize) {
        self.znodes += 1;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Returns the number of znodes to keep in flight.
    fn window(self) -> usize {
        let mean = self.bytes / self.znodes.max(1);
        (TARGET_BYTES_IN_FLIGHT / mean.max(1)).clamp(1, MAX_BATCH.max(GROWTH * self.znodes))
    }
}

fn data_of(result: ReadResult) -> Option<(Bytes, Stat)> {
    let ReadResult::Data { data, stat } = result else {
        return None;
    };
    // A slice would keep the whole reply in memory.
    Some((Bytes::copy_from_slice(&data.unwrap_or_default()), stat))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads znodes of these sizes. Returns the bytes of each round trip.
    fn bytes_in_flight(sizes: &[usize]) -> Vec<usize> {
        let paths = Vec::from_iter(sizes.iter().map(usize::to_string));
        let (mut reading, mut bytes) = (Reading::new(&paths, Sample::default()), Vec::new());
        while let Some(paths) = reading.next_paths(MAX_BATCH) {
            let read = paths.iter().map(|path| path.parse::<usize>().unwrap());
            bytes.push(read.clone().sum());
            reading.add(read.map(Ok).collect(), |size| *size);
        }
        assert_eq!(
            Vec::from_iter(reading.into_results().into_iter().flatten()),
            sizes
        );
        bytes
    }

    #[test]
    fn reads_in_flight_depend_on_the_size_of_the_znodes() {
        assert_eq!(bytes_in_flight(&[1; 2_000]), [15, 60, 300, 900, 725]);
        assert_eq!(
            bytes_in_flight(&[1 << 20; 23]),
            [15 << 20, 4 << 20, 4 << 20]
        );
        assert_eq!(
            bytes_in_flight(&[9 << 20; 17]),
            [135 << 20, 9 << 20, 9 << 20]
        );
    }

    #[test]
    fn small_znodes_do_not_hide_the_large_ones_that_follow() {
        fastrand::seed(0);
        for (small, large) in [(15, 1_000), (400, 1_000), (2_000, 300), (10_000, 100)] {
            let sizes = Vec::from_iter((0..small).chain(vec![1 << 20; large]));
            let most = bytes_in_flight(&sizes).into_iter().max().unwrap();
            assert!(most < 30 << 20, "{most} bytes after {small} small znodes");
        }
    }
}
