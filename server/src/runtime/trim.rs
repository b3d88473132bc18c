//! Returns memory to the operating system after znodes, watches or sessions are deleted. The
//! allocator of glibc keeps freed pages that lie between live allocations until it is told to trim.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::pipeline::Service;
use crate::platform;

const INTERVAL: Duration = Duration::from_secs(1);
/// Trimming locks the allocator while it scans the heap, so it needs at least this many freed bytes,
/// and an eighth of the peak.
const MIN_FREED_BYTES: u64 = 8 << 20;

/// Trims the heap whenever the server's state has shrunk substantially.
pub(crate) async fn trim_heap(service: Arc<Service>) {
    let mut peak = 0;
    loop {
        if let Some(used) = service.try_memory() {
            peak = used.max(peak);
            if peak - used >= MIN_FREED_BYTES.max(peak / 8) {
                peak = used;
                if spawn_blocking(platform::trim_heap).await.is_err() {
                    return;
                }
            }
        }
        sleep(INTERVAL).await;
    }
}
