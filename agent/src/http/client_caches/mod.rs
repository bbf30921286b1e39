//! Keeps the caches of client processes coherent, such as those of the Node.js package.
//!
//! `docs/reference/client-protocol.md` specifies the protocol. A client follows one [`stream`] of
//! invalidations, whose pings say whether it may cache ([`standing`]), and publishes its own with
//! [`ClientCaches::confirm`]. Its open writes have [`intents`].

mod changes;
mod intents;
mod standing;
mod stream;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};
use weft::Mesh;
use weft::invalidation::AckError;

pub(super) use self::intents::Intents;
use self::standing::Standing;
pub(super) use self::stream::respond;
use super::error::ApiError;
use super::limits::{CACHE_STREAMS_MAX, DESCRIPTORS_PER_CONNECTION};

/// How long a confirmation waits for another peer, as a write does in the library.
const ACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it waits for the streams of this agent, as Python does for the workers of its host.
pub(super) const ROUND_TIMEOUT: Duration = Duration::from_millis(100);
/// The open files that streams leave to the mesh and the other connections. The usual limit of
/// 1,024 then still allows 256 streams.
const RESERVED_DESCRIPTORS: u64 = 512;

/// The state that all streams and confirmations of one interface share.
pub(super) struct ClientCaches {
    mesh: Mesh,
    pub(super) intents: Arc<Intents>,
    slots: Arc<Semaphore>,
    streams_max: usize,
    standing: Standing,
    /// A *round* asks the streams to send what the peer has applied. Each stream subscribes to the
    /// next round, and drops its receiver when it has complied.
    next_round: Mutex<watch::Sender<()>>,
    /// When the latest round began. Locked while it runs.
    round_began_at: tokio::sync::Mutex<Option<Instant>>,
}

impl ClientCaches {
    pub(super) fn new(mesh: Mesh) -> Self {
        let streams_max = streams_within(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX));
        Self {
            intents: Intents::new(mesh.clone()),
            mesh,
            slots: Arc::new(Semaphore::new(streams_max)),
            streams_max,
            standing: Standing::default(),
            next_round: Mutex::default(),
            round_began_at: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn open_streams(&self) -> usize {
        self.streams_max - self.slots.available_permits()
    }

    fn take_slot(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.slots).try_acquire_owned().map_err(|_| {
            let remedy = if self.streams_max < CACHE_STREAMS_MAX {
                "raise its limit on open files (ulimit -n)"
            } else {
                "run fewer workers, or give some of them a second agent"
            };
            ApiError::unavailable(format!(
                "this agent already serves its limit of {} client processes; {remedy}",
                self.streams_max
            ))
        })
    }

    /// Fails if an invalidation would stay on this host although others may need it.
    pub(super) async fn check_connected(&self) -> Result<(), ApiError> {
        let verdict = self.standing.verdict(&self.mesh).await;
        // The cause is a finding already.
        let refuse = |problem| Err(ApiError::unavailable(problem).unreported());
        verdict.problem.filter(|_| !verdict.may_publish).map_or(Ok(()), refuse)
    }

    /// Waits until everything that the peer has published would survive its crash, if it has another
    /// live member, and has been sent to the clients of this interface.
    pub(super) async fn confirm(&self) -> Result<(), AckError> {
        match self.mesh.acked(1).timeout(ACK_TIMEOUT).await {
            // A token is issued once the queued records have reached the watchers.
            Err(AckError::TooFewPeers { .. }) => drop(self.mesh.token().await?),
            acks => drop(acks?),
        }
        // A stream that takes longer misses the later rounds, until it has caught up.
        _ = timeout(ROUND_TIMEOUT, self.run_round()).await;
        Ok(())
    }

    /// Waits for a round that begins after this call. Concurrent callers share one.
    async fn run_round(&self) {
        let called_at = Some(Instant::now());
        let mut began_at = self.round_began_at.lock().await;
        if *began_at <= called_at {
            *began_at = Some(Instant::now());
            let round = std::mem::take(&mut *self.next_round());
            round.send_replace(());
            round.closed().await;
        }
    }

    fn next_round(&self) -> std::sync::MutexGuard<'_, watch::Sender<()>> {
        self.next_round.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns how many streams a limit on open files allows. A very low one is shared equally.
fn streams_within(descriptors: u64) -> usize {
    let spare = descriptors - RESERVED_DESCRIPTORS.min(descriptors / 2);
    let streams = usize::try_from(spare).unwrap_or(usize::MAX) / DESCRIPTORS_PER_CONNECTION;
    streams.min(CACHE_STREAMS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_leave_open_files_for_the_rest_of_the_agent() {
        assert_eq!([256, 1_024, 2_048, u64::MAX].map(streams_within), [64, 256, 512, 512]);
    }
}
