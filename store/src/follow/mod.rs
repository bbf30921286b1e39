//! Change data capture: turns database notifications into invalidations.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `feed` | What a database adapter provides; `postgres`, `redis` and `source` implement it |
//! | `session` | One subscription: receives events, proves that they arrive, and publishes them |
//! | `election` | Chooses the follower that publishes, and handles failover |
//! | `witness` | Decides which other followers this one can rely on |
//! | `health` | Warns and invalidates while a follower has no proof that events arrive |
//! | `publish` | Publishes an invalidation within a deadline |

mod election;
mod feed;
mod health;
#[cfg(feature = "postgres")]
mod postgres;
mod publish;
#[cfg(feature = "redis")]
mod redis;
mod session;
#[cfg(feature = "source-only")]
pub mod source;
#[cfg(test)]
mod tests;
mod witness;

use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use weft::Mesh;

use self::feed::Feed;
use self::health::Health;
#[cfg(feature = "postgres")]
pub use self::postgres::{follow_postgres, follow_postgres_tables};
use self::publish::Publisher;
#[cfg(feature = "redis")]
pub use self::redis::follow_redis;

/// The minimum time between two connection attempts.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

/// Identifies a PostgreSQL server and database. It includes the read-only mode, because `NOTIFY`
/// still works on a former primary that was made read-only.
#[cfg(any(feature = "postgres", feature = "source-only"))]
const POSTGRES_IDENTITY: &str = "concat_ws(' ', extract(epoch FROM pg_postmaster_start_time()), \
    current_database(), current_setting('transaction_read_only'))";

/// Invalidates the keys that `feed` reports, until this peer leaves the mesh.
///
/// With `catch_up`, the follower invalidates the namespace as soon as it listens. Otherwise it
/// does so only if the election finds no other follower that has been listening.
#[cfg(any(test, feature = "postgres", feature = "redis"))]
async fn follow(feed: impl Feed, mesh: &Mesh, namespace: &str, catch_up: bool) {
    run(
        feed,
        Publisher { mesh, targets: &[namespace], report: &publish::Report::default() },
        catch_up,
    )
    .await;
}

/// Like `follow`, for all targets of `publisher`.
async fn run(feed: impl Feed, publisher: Publisher<'_>, catch_up: bool) {
    let health = Health::new(publisher, feed.address(), catch_up);
    let sessions = async {
        loop {
            let next_attempt = Instant::now() + RECONNECT_INTERVAL;
            let Err(fault) = session::run(&feed, publisher, &health).await;
            health.disconnected(fault);
            sleep_until(next_attempt).await;
        }
    };
    tokio::select! {
        // A session that fails because the peer has left is no fault.
        biased;
        () = publisher.mesh.closed() => {}
        () = health.supervise() => {}
        () = sessions => {}
    }
}

/// The inputs to the name of a channel. Followers with one heartbeat channel elect one publisher.
#[derive(Clone)]
struct ChannelName {
    /// An FNV-1a hash, which is short enough for any database and the same in every release.
    hash: u64,
}

impl ChannelName {
    const EMPTY: Self = Self { hash: 0xcbf2_9ce4_8422_2325 };

    /// Starts the name of a heartbeat channel.
    fn new(mesh: &Mesh, namespace: &str, source: &[u8]) -> Self {
        let name = Self::EMPTY.with(mesh.cluster()).with(namespace).with(source);
        // A publisher's invalidations may not be forwarded to other regions.
        let region = mesh.status().region;
        if region.is_empty() { name } else { name.with(region) }
    }

    fn with(self, part: impl AsRef<[u8]>) -> Self {
        let bytes = part.as_ref().iter().copied().chain([0]);
        let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        Self { hash: bytes.fold(self.hash, mix) }
    }

    fn finish(self) -> String {
        format!("weft:{:016x}", self.hash)
    }
}

/// Returns an ID that differs between calls and between processes.
fn random_id() -> u64 {
    RandomState::new().build_hasher().finish()
}
