//! The `snapshot` and `restore` admin commands.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, channel::Channel};
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Response, StatusCode};
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::body::{Answer, Body, refusal, run_blocking, success, with_head};
use crate::admin::commands;
use crate::admin::four_letter_words::NOT_SERVING;
use crate::admin::json::object;
use crate::pipeline::Service;
use crate::runtime::snapshots::PointInTimeSnapshot;
use crate::runtime::standalone::LoggerWaker;
use crate::storage::snapshot::WrittenSnapshot;
use crate::storage::{Storage, backup};
use crate::tree::Loader;

/// The size of one file read.
const CHUNK_BYTES: usize = 64 << 10;
/// The maximum number of received chunks waiting to be written.
const CHUNKS_IN_FLIGHT: usize = 16;
/// The resolution of the timing metrics. A faster command would be recorded as taking no time.
const RESOLUTION: Duration = Duration::from_millis(1);

/// Takes and restores snapshots.
#[derive(Debug)]
pub(super) struct Snapshots {
    service: Arc<Service>,
    storage: Storage,
    /// Performs the restore on a standalone server; `None` on an ensemble member.
    logger: Option<Arc<LoggerWaker>>,
    /// Held while a snapshot is written, so that only one is written at a time.
    writing: Arc<tokio::sync::Mutex<()>>,
    restored: RateLimit,
}

/// The time of the last permitted operation.
#[derive(Debug, Default)]
struct RateLimit(Mutex<Option<Instant>>);

impl RateLimit {
    /// Returns true, and records the time, if no operation was permitted within `interval`.
    fn permits(&self, interval: Duration) -> bool {
        let mut last = self.0.lock();
        let permits = last.is_none_or(|last| last.elapsed() >= interval);
        if permits {
            *last = Some(Instant::now());
        }
        permits
    }

    /// Forgets the last operation, because it failed.
    fn forget(&self) {
        *self.0.lock() = None;
    }
}

impl Snapshots {
    pub(super) fn new(
        service: &Arc<Service>,
        storage: &Storage,
        logger: Option<Arc<LoggerWaker>>,
    ) -> Self {
        Snapshots {
            service: Arc::clone(service),
            storage: storage.clone(),
            logger,
            writing: Arc::default(),
            restored: RateLimit::default(),
        }
    }

    /// Writes a snapshot to the data directory, and responds with the file.
    pub(super) async fn take(&self, query: Option<&str>) -> Answer {
        let refuse = |status, why: &str| refusal("snapshot", status, why);
        self.require_service("snapshot")?;
        let streams = commands::parameter(query, "streaming").as_deref() != Some("false");
        let turn = Arc::clone(&self.writing).lock_owned().await;
        let service = Arc::clone(&self.service);
        let storage = self.storage.clone();
        let written = run_blocking(move || {
            // Held here, so that abandoned requests do not each leave a thread on a stalled volume.
            let _turn = turn;
            let written = storage.write_snapshot(&mut PointInTimeSnapshot::of(&service));
            let written = written.map_err(|error| error.to_string())?;
            let written = written.ok_or("the history was replaced meanwhile; try again")?;
            let file = streams.then(|| File::open(&written.path)).transpose();
            let file = file.map_err(|error| error.to_string())?;
            Ok::<_, String>((written, file))
        });
        let written = written.await?;
        let metrics = &self.service.telemetry.metrics;
        let (written, file) = written.map_err(|why| {
            metrics.snapshot_error_count.add(1);
            refuse(StatusCode::INTERNAL_SERVER_ERROR, &why)
        })?;
        metrics.snapshottime.took(written.elapsed.max(RESOLUTION));
        tracing::info!(file = %written.path.display(), "snapshot taken on admin request");
        let mut response = if let Some(file) = file {
            with_head(StatusCode::OK, "application/octet-stream", stream(file))
        } else {
            success("snapshot", object! {})
        };
        describe(&mut response, &written);
        Ok(response)
    }

    /// Replaces all data with the snapshot in `body`.
    pub(super) async fn restore(&self, body: Incoming) -> Answer {
        let refuse = |status, why: &str| refusal("restore", status, why);
        let Some(logger) = &self.logger else {
            return Err(refuse(StatusCode::CONFLICT, RESTORE_ON_MEMBER));
        };
        self.require_service("restore")?;
        let interval = self.service.config.admin_rate_limit;
        let metrics = &self.service.telemetry.metrics;
        let began = Instant::now();
        if !self.restored.permits(interval) {
            metrics.restore_rate_limited_count.add(1);
            let why = format!(
                "restore is rate limited to once per {interval:?} (admin.rateLimiterIntervalInMS)"
            );
            return Err(refuse(StatusCode::TOO_MANY_REQUESTS, &why));
        }
        let failed = |why: String| {
            self.restored.forget();
            metrics.restore_error_count.add(1);
            let why = format!("restore failed, {why}");
            refuse(StatusCode::BAD_REQUEST, &why)
        };
        let received = self.receive(body).await?;
        let loader = received.map_err(|why| failed(format!("nothing was changed: {why}")))?;
        let restored = logger.restore(loader).await.map_err(&failed)?;
        metrics.restore_time.took(began.elapsed().max(RESOLUTION));
        let answer = object! {
            "last_zxid": restored.zxid.0,
            "replaced": restored.replaced.display().to_string(),
        };
        Ok(success("restore", answer))
    }

    fn require_service(&self, command: &str) -> Result<(), Response<Body>> {
        if self.service.status.is_serving() {
            return Ok(());
        }
        if self.service.limits.may_warn() {
            tracing::warn!(
                command,
                "admin request rejected: the server is not serving requests"
            );
        }
        let status = StatusCode::SERVICE_UNAVAILABLE;
        Err(refusal(command, status, NOT_SERVING))
    }

    /// Receives a snapshot into a temporary file and loads it. The inner error describes an invalid
    /// upload.
    async fn receive(&self, body: Incoming) -> Result<Result<Loader, String>, Response<Body>> {
        let storage = self.storage.clone();
        let directory = self.service.config.data_dir.clone();
        let size = self.service.tree().size();
        let (chunks, mut received) = mpsc::channel::<Bytes>(CHUNKS_IN_FLIGHT);
        let read = run_blocking(move || {
            // The upload is written twice, and the data that it replaces once.
            let free = storage.free_space().map_err(|error| error.to_string())?;
            let most = free.saturating_sub(2 * size) / 3;
            let mut file = NamedTempFile::with_prefix_in("restore-", directory)
                .map_err(|error| error.to_string())?;
            let mut length = 0;
            while let Some(chunk) = received.blocking_recv() {
                length += chunk.len() as u64;
                if length > most {
                    return Err("not enough disk space for the snapshot".to_owned());
                }
                file.write_all(&chunk).map_err(|error| error.to_string())?;
            }
            backup::read(file.path(), false).map_err(|error| error.to_string())
        });
        let time_limit = self.service.config.admin_idle_timeout;
        let (complete, read) = tokio::join!(forward(body, chunks, time_limit), read);
        Ok(read?.and_then(|loader| complete.map(|()| loader)))
    }
}

/// The error for `restore` on an ensemble member.
const RESTORE_ON_MEMBER: &str = "cannot restore one member of an ensemble, because the other members would keep their data. \
     If you manage the ensemble with `cluster`, run `quorate-server cluster restore FILE`. \
     Otherwise stop all members, run `quorate-server restore FILE CONFIG` on one, then on each of \
     the others with the --epoch that it prints, and start them";

/// Forwards the request body to the file writer.
async fn forward(
    mut body: Incoming,
    chunks: mpsc::Sender<Bytes>,
    time_limit: Duration,
) -> Result<(), String> {
    loop {
        let frame = timeout(time_limit, body.frame()).await;
        let frame = frame.map_err(|_| format!("upload timed out: no data for {time_limit:?}"))?;
        let Some(frame) = frame else {
            return Ok(());
        };
        let frame = frame.map_err(|error| format!("upload is incomplete: {error}"))?;
        if let Ok(data) = frame.into_data()
            && chunks.send(data).await.is_err()
        {
            // The writer reports its own error.
            return Ok(());
        }
    }
}

/// Returns the content of a file as a body.
fn stream(mut file: File) -> Body {
    let (mut sender, body) = Channel::<Bytes, io::Error>::new(1);
    tokio::spawn(async move {
        loop {
            let read = spawn_blocking(move || {
                let mut chunk = vec![0; CHUNK_BYTES];
                let length = file.read(&mut chunk)?;
                chunk.truncate(length);
                Ok::<_, io::Error>((file, Bytes::from(chunk)))
            });
            let chunk = match read.await.map_err(io::Error::other).flatten() {
                Ok((rest, chunk)) => {
                    file = rest;
                    chunk
                }
                // Aborting lets the client detect the truncated body.
                Err(error) => return sender.abort(error),
            };
            if chunk.is_empty() || sender.send_data(chunk).await.is_err() {
                break;
            }
        }
        // Closing a file waits for a network volume.
        spawn_blocking(move || drop(file));
    });
    body.boxed()
}

fn describe(response: &mut Response<Body>, written: &WrittenSnapshot) {
    let fields = [
        ("last_zxid", format!("{:#x}", written.zxid)),
        ("snapshot_size", written.len.to_string()),
    ];
    for (name, value) in fields {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
}
