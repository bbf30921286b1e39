//! Announcements: invalidations that precede a commit, for other peers to repeat if its writer dies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use thiserror::Error;
use weft_proto::wire::note::Priority;

use super::Shared;
use super::handle::Cache;
use super::open_write::{Keys, OpenWrite};
use crate::bugs::StalenessBug;
use crate::log;
use crate::ops::{AckError, Acked, Refusal};
use crate::publish::{Call, CapacityWait, Outgoing, Portion, Publishing};
use crate::registry::Record;
use crate::types::PublishError;

/// Several retransmissions, but short enough to spend inside a transaction.
const TIMEOUT: Duration = Duration::from_secs(1);
/// An announcement that is younger than the delay divided by this needs no second record, which
/// would cost reloads. Even on the fastest clock, a repeat is a hundredth later than its delay.
const REUSE_DIVISOR: u32 = 120;

/// An error returned by [`Write::announce`](crate::Write::announce). The write stays open.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AnnounceError {
    /// The cache has no [`repeat_after`](crate::CacheBuilder::repeat_after). Nothing was published.
    #[error(
        "cannot announce a write without `repeat_after`; set it on this cache in every process"
    )]
    NeedsRepeat,
    /// No peer acknowledged the announcement. If the caller commits anyway and dies before the
    /// write ends, other peers may keep the old value.
    #[error("no peer acknowledged the announcement of a write: {0}")]
    Unacknowledged(AckError),
}

/// Queues a write's record, if there is one, without applying it here, where it would overtake the
/// write.
struct Publish<'a, V: Clone + Send + Sync + 'static, K: Keys<V>>(
    &'a OpenWrite<V, K>,
    Option<Outgoing>,
);

impl<V: Clone + Send + Sync + 'static, K: Keys<V>> Call for Publish<'_, V, K> {
    type Done = ();

    fn attempt(&mut self, _: Portion) -> Result<(), PublishError> {
        let Self(OpenWrite { shared, announced_at, .. }, Some(record)) = self else {
            return Ok(());
        };
        if let Some(mut slots) = shared.publisher.try_reserve(record.keys(), Priority::Normal)? {
            announced_at.store(shared.registry.time().now().as_nanos(), Relaxed);
            slots.push(record.clone());
        }
        Ok(())
    }

    fn wait_for_capacity(&self) -> Option<CapacityWait> {
        self.0.shared.publisher.wait_for_capacity()
    }
}

impl<V: Clone + Send + Sync + 'static, K: Keys<V>> OpenWrite<V, K> {
    /// Starts an announcement, and returns its record.
    fn announcement(&self) -> Outgoing {
        let mut record = self.record();
        // This peer needs the repeat too, if the write hangs after its commit.
        Record::with_queued(&record, |record| {
            record.translate(&**self.shared, |it| _ = self.shared.repeat_later(false, it));
        });
        Arc::make_mut(record.note.get_or_insert_default()).urgent = true;
        record
    }

    pub(super) async fn announce(&self) -> Result<(), AnnounceError> {
        let delay = self.shared.repeats.as_ref().ok_or(AnnounceError::NeedsRepeat)?.delay;
        if self.slot.is_none() {
            return Ok(());
        }
        let (at, now) = (self.announced_at.load(Relaxed), self.shared.registry.time().now());
        let age = Duration::from_nanos(now.as_nanos().saturating_sub(at));
        let record = (at == 0 || age > delay / REUSE_DIVISOR).then(|| self.announcement());
        self.shared.acknowledged(Box::pin(Publishing::new(Publish(self, record)))).await
    }

    /// Announces the write without waiting for capacity or an acknowledgement.
    #[cold]
    pub(super) fn announce_now(&self) {
        let record = self.slot.as_ref().map(|_| self.announcement());
        if let Err(error) = Publish(self, record).attempt(Portion::Whole) {
            self.shared.count_unacknowledged(&error.into());
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    async fn acknowledged(
        &self,
        publish: BoxFuture<'_, Result<(), PublishError>>,
    ) -> Result<(), AnnounceError> {
        if StalenessBug::AnnouncesWithoutAck.is_injected() {
            return publish.await.or(Ok(()));
        }
        let acked = Acked::new(&self.registry, Some(1)).total_timeout(TIMEOUT).publish_regardless();
        let acked = acked.with_publish(publish, Refusal::default(), None, Priority::Normal);
        let Err(error) = acked.await else { return Ok(()) };
        let is_alone = matches!(error, AckError::TooFewPeers { .. })
            && self.registry.mailbox().members.load().iter().all(|it| it.is_own);
        // A peer that has never met another may be the first, or may be cut off from its seeds.
        let discovered = self.registry.discovered.load();
        if !is_alone || discovered.last_met_at.is_none() && !discovered.silent_seeds.is_empty() {
            self.count_unacknowledged(&error);
        }
        if is_alone { Ok(()) } else { Err(AnnounceError::Unacknowledged(error)) }
    }

    fn count_unacknowledged(&self, error: &AckError) {
        let Some(repeats) = &self.repeats else { return };
        let failures = repeats.failed_announcements.fetch_add(1, Relaxed) + 1;
        if failures.is_power_of_two() {
            let (namespace, error) = (self.namespace.name.clone(), error.clone());
            log::warn!(
                %namespace,
                %error,
                failures,
                "no peer acknowledged an announcement; if this process dies during such a write, \
                 other caches may keep the old value"
            );
        }
    }
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Returns whether the cache has [`announce_writes`](crate::CacheBuilder::announce_writes).
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn announces_writes(&self) -> bool {
        self.shared.config.announce_writes.is_some()
    }
}
