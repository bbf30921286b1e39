//! Change data capture: turns database notifications into invalidations.
//!
//! Several processes can listen to one database. `turns` elects the one that publishes and handles
//! failover; `postgres` and `redis` implement the database protocols.

#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod turns;

use std::fmt;
use std::hash::{BuildHasher as _, Hasher as _, RandomState};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use weft::{AckError, Invalidate, Mesh, PublishError};

#[cfg(feature = "postgres")]
pub use self::postgres::follow_postgres;
#[cfg(feature = "redis")]
pub use self::redis::follow_redis;
use self::turns::{Beat, Heard, Next, Turns};

/// What was heard and waits; beyond it the database waits, or ends the connection.
const WAITING_MAX: usize = 10_000;

/// How long others may take to confirm, and how soon a lost connection is made again.
const PATIENCE: Duration = Duration::from_secs(1);

/// A connection on which a database tells of changes.
trait Feed {
    type Error: fmt::Display;

    /// Hears until the connection is lost.
    async fn hear(&self, heard: mpsc::Sender<Heard>) -> Result<(), Self::Error>;

    /// Tells all who listen.
    async fn tell(&self, beat: Beat) -> Result<(), Self::Error>;
}

/// Where followers of one feed find each other: another cluster, namespace or `feed` has other turns. Short enough for any name, and
/// the same in each version.
fn turns_of(mesh: &Mesh, namespace: &str, feed: &[u8]) -> String {
    let parts = [mesh.cluster().as_bytes(), namespace.as_bytes(), feed];
    // FNV-1a.
    let bytes = parts.iter().flat_map(|part| part.iter().copied().chain([0]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    format!("weft:{hash:016x}")
}

/// Invalidates what `feed` tells of, until the mesh was left.
async fn follow(feed: impl Feed, mesh: &Mesh, namespace: &str) {
    // A number that no other process has, by the standard library's randomness.
    let me = RandomState::new().build_hasher().finish();
    let following = async {
        loop {
            let (heard, waiting) = mpsc::channel(WAITING_MAX);
            let ended = tokio::select! {
                ended = feed.hear(heard) => ended.map_err(|error| error.to_string()),
                ended = take_turns(&feed, mesh, namespace, waiting, Turns::new(me)) => ended,
            };
            let why = ended.err().unwrap_or_else(|| "connection lost".to_owned());
            tracing::warn!(
                namespace,
                why,
                "not receiving database change notifications; reconnecting"
            );
            sleep(PATIENCE).await;
        }
    };
    tokio::select! {
        () = following => {}
        () = mesh.closed() => {}
    }
}

/// Publishes what is heard, when it is this process's turn, until the connection is lost or does not work.
async fn take_turns(
    feed: &impl Feed,
    mesh: &Mesh,
    namespace: &str,
    mut waiting: mpsc::Receiver<Heard>,
    mut turns: Turns,
) -> Result<(), String> {
    let began = Instant::now();
    let mut ticks = interval(turns::BEAT_EVERY / 4);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            heard = waiting.recv() => match heard {
                Some(heard) => turns.hear(heard, began.elapsed()),
                None => return Ok(()),
            },
            _ = ticks.tick() => {}
        }
        // Then it is their turn to be published.
        for _ in 0..turns::KEYS {
            let Ok(heard) = waiting.try_recv() else { break };
            turns.hear(heard, began.elapsed());
        }
        if waiting.is_empty() && turns.is_deaf(began.elapsed()) {
            return Err("the database did not deliver this follower's own heartbeat".to_owned());
        }
        while let Some(next) = turns.next(began.elapsed()) {
            let is_shared = match next {
                Next::Missed => publish(|| mesh.invalidate_all(namespace).soft()).await,
                Next::All => publish(|| mesh.invalidate_all(namespace)).await,
                Next::Keys(keys) => publish(|| mesh.invalidate_keys(namespace, &keys)).await,
                Next::Beat(beat) => {
                    feed.tell(beat).await.map_err(|error| error.to_string())?;
                    continue;
                }
            };
            turns.published(is_shared.map_err(|error| error.to_string())?);
        }
    }
}

/// Returns whether another peer has it too: what only this process knows would go with it.
async fn publish<'a, K: AsRef<[u8]> + Send + 'a>(
    invalidate: impl Fn() -> Invalidate<'a, K>,
) -> Result<bool, PublishError> {
    loop {
        match invalidate().acked(1).timeout(PATIENCE).await {
            Ok(_) => return Ok(true),
            Err(AckError::TooFewPeers { .. }) => return invalidate().await.map(|()| false),
            Err(AckError::Publish(error)) if error != PublishError::Backpressure => {
                return Err(error);
            }
            // Once more does no harm.
            Err(_) => sleep(PATIENCE / 10).await,
        }
    }
}
