//! Invalidation of the values that a replica or a demoted primary has returned.
//!
//! Such a server can answer with an old value after its key was invalidated. The keys that it has
//! answered for are invalidated again once the store reaches a primary.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft::cache::WeakCache;

use crate::client::{RETRY_AFTER, StoreClient};
use crate::replica::Source;

/// The checks slow down to this interval, because the store may be meant for a replica.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// While another store keeps reading from a replica, every probe can return [`Source::Unknown`].
/// The keys are invalidated anyway after this time, which is long enough to keep the cache useful.
const UNKNOWN_WAIT_MAX: Duration = Duration::from_secs(600);

/// Runs until it is aborted. It makes its own reads, since a cache with only hits makes none.
pub(super) async fn invalidate<V: Clone + Send + Sync + 'static>(
    client: Arc<StoreClient>,
    cache: WeakCache<V>,
    namespace: String,
) {
    loop {
        client.replica_reads.wait_for_keys().await;
        let (started, mut interval) = (Instant::now(), RETRY_AFTER);
        sleep(interval).await;
        let has_moved = loop {
            match client.probe_source().await {
                Some(Source::Primary) => break true,
                Some(Source::Unknown) if started.elapsed() >= UNKNOWN_WAIT_MAX => break false,
                Some(Source::Replica) | None if interval == RETRY_AFTER => tracing::warn!(
                    namespace,
                    "the store reads from a read-only server, and caches outdated values if that \
                     lags by over 5 s; lengthen `repeat_after` if it should use such a replica, or \
                     else give it an address that leads to the primary"
                ),
                _ => {}
            }
            interval = (2 * interval).min(CHECK_INTERVAL_MAX);
            sleep(interval).await;
        };
        let Some(cache) = cache.upgrade() else { return };
        let pending = client.replica_reads.take();
        if has_moved {
            pending.keys.invalidate(&cache).await;
        } else {
            // Every peer may do this periodically, and their copies of these values expire anyway.
            pending.keys.invalidate_locally(&cache);
        }
    }
}
