//! Consistency check: finds cached values whose rows changed without an invalidation.
//!
//! A write in flight also causes a brief difference, so a difference counts only if it persists for
//! [`GRACE_PERIOD`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use weft::status::Figure;

use super::schedule::Schedule;
use super::{SaveError, StoredCache};
use crate::store::PAGE_BYTES_MAX;

/// The time allowed for a write to propagate from the store to all caches.
const GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The maximum number of keys compared in one store call. Value sizes are unknown until they are
/// read, so pages start with one key and grow only while the values are small.
const PAGE_KEYS_MAX: usize = 100;

/// The maximum number of pages whose differences await a second check.
const SUSPECTS_MAX: usize = 1_000;

/// A key whose difference has not been confirmed yet.
type Suspect = (Vec<u8>, Difference);

/// The way a cached entry differs from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Difference {
    /// The store has a different value.
    Changed,
    /// The cache has a value, but the store does not.
    Deleted,
    /// The store has a value, but the cache records the key as missing.
    Created,
}

/// The result of a consistency check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compared {
    /// The number of cache entries checked.
    pub entries: usize,
    /// The number of entries that differ from the store.
    pub differences: usize,
}

/// Cumulative counts of confirmed differences, by kind.
#[derive(Debug, Default)]
pub(super) struct Differences([AtomicU64; 3]);

impl Differences {
    pub(super) fn metrics(&self) -> [Figure; 3] {
        let [changed, deleted, created] = &self.0;
        let count = |count: &AtomicU64| count.load(Relaxed);
        [
            (
                "weft_store_changed_total",
                count(changed),
                "Cached values that a consistency check found changed in the store.",
            ),
            (
                "weft_store_deleted_total",
                count(deleted),
                "Cached values that a consistency check found deleted from the store.",
            ),
            (
                "weft_store_created_total",
                count(created),
                "Keys cached as missing that a consistency check found in the store.",
            ),
        ]
    }

    fn record(&self, difference: Difference) {
        let index = match difference {
            Difference::Changed => 0,
            Difference::Deleted => 1,
            Difference::Created => 2,
        };
        self.0[index].fetch_add(1, Relaxed);
    }
}

type EqualityFn<'a, V> = Box<dyn Fn(&V, &V) -> bool + Send + Sync + 'a>;
type Listener<'a> = Box<dyn FnMut(&[u8], Difference) + Send + 'a>;

/// Configures and runs a consistency check. Created by [`StoredCache::compare`].
#[must_use = "the check does not start until you await `run` or `every`"]
pub struct Comparison<'a, V: Clone + Send + Sync + 'static> {
    cache: &'a StoredCache<V>,
    is_same: EqualityFn<'a, V>,
    prefix: Vec<u8>,
    per_second: u32,
    heals: bool,
    listener: Option<Listener<'a>>,
}

impl<V: Clone + Send + Sync + 'static> StoredCache<V> {
    /// Prepares a consistency check, which compares this peer's cached entries with the store.
    ///
    /// It finds rows that were changed without an invalidation. Use [`every`](Comparison::every)
    /// to monitor a cache. A check does not count as a use of the entries.
    ///
    /// ```
    /// # use weft_store::{MemoryStore, StoredCache};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// # let users = StoredCache::builder(mesh.cache_builder("users"), MemoryStore::default(), weft::Raw).build()?;
    /// # users.put("ann", "Ann".to_owned()).await?;
    /// let compared = users.compare().heal().run().await?;
    /// println!("{} of {} values were wrong", compared.differences, compared.entries);
    /// # Ok(()) }
    /// ```
    ///
    /// A difference counts only if it is still present after one second, because a write in flight
    /// also causes one.
    #[doc(alias("verify", "consistency_check"))]
    pub fn compare(&self) -> Comparison<'_, V>
    where
        V: PartialEq,
    {
        self.compare_by(PartialEq::eq)
    }

    /// Like [`compare`](Self::compare), with a custom equality function.
    ///
    /// Use it to compare only some fields, or a digest.
    pub fn compare_by<'a>(
        &'a self,
        is_same: impl Fn(&V, &V) -> bool + Send + Sync + 'a,
    ) -> Comparison<'a, V> {
        let (prefix, per_second, heals, listener) = (Vec::new(), 1_000, false, None);
        let is_same = Box::new(is_same);
        Comparison { cache: self, is_same, prefix, per_second, heals, listener }
    }
}

impl<'a, V: Clone + Send + Sync + 'static> Comparison<'a, V> {
    /// Restricts the check to keys that start with `prefix`.
    pub fn prefix(mut self, prefix: impl AsRef<[u8]>) -> Self {
        self.prefix = prefix.as_ref().to_vec();
        self
    }

    /// Sets the maximum number of values read from the store per second. Defaults to 1,000.
    ///
    /// Zero is treated as 1.
    pub fn per_second(mut self, values: u32) -> Self {
        self.per_second = values.max(1);
        self
    }

    /// Invalidates differing keys on all peers, so that the next fetch reloads them.
    ///
    /// By default, differences are only reported.
    #[doc(alias = "repair")]
    pub fn heal(mut self) -> Self {
        self.heals = true;
        self
    }

    /// Sets a callback that receives the key and kind of each difference.
    pub fn on_difference(mut self, listener: impl FnMut(&[u8], Difference) + Send + 'a) -> Self {
        self.listener = Some(Box::new(listener));
        self
    }

    /// Runs the check.
    ///
    /// # Errors
    ///
    /// Returns [`SaveError::Store`] if the store cannot be read, or [`SaveError::Publish`] if an
    /// invalidation cannot be published. Keys invalidated so far stay invalidated.
    pub async fn run(mut self) -> Result<Compared, SaveError> {
        self.run_counted().await
    }

    /// Runs the check now and then once per `interval`, until the future is dropped.
    ///
    /// A changed row is found by the next check that starts, and so within one interval plus the
    /// duration of a check. Differences and failed checks are logged and counted in the metrics.
    /// The timing is the same as for [`WarmUp::every`](crate::WarmUp::every).
    pub async fn every(mut self, interval: Duration) -> Infallible {
        let (mut schedule, namespace) = (Schedule::new(interval), self.cache.namespace());
        loop {
            match self.run_counted().await {
                Ok(Compared { differences: 0, .. }) => {}
                Ok(Compared { entries, differences }) => {
                    let healed = self.heals;
                    tracing::warn!(
                        namespace,
                        entries,
                        differences,
                        healed,
                        "cache differs from store"
                    );
                }
                Err(error) => tracing::warn!(namespace, %error, "consistency check failed"),
            }
            schedule.wait().await;
        }
    }

    async fn run_counted(&mut self) -> Result<Compared, SaveError> {
        let result = self.check_entries().await;
        self.cache.shared.counts.checks.record(&result);
        result
    }

    async fn check_entries(&mut self) -> Result<Compared, SaveError> {
        let (mut compared, mut entries) = (Compared::default(), self.cache.scan(&self.prefix));
        // Unconfirmed differences, with the time at which each page was checked.
        let mut suspects: VecDeque<(Instant, Vec<Suspect>)> = VecDeque::new();
        let (mut next_call, mut page_len) = (Instant::now(), 1);
        loop {
            let page: Vec<Vec<u8>> = entries.by_ref().take(page_len).map(|(key, _)| key).collect();
            let is_last = page.is_empty();
            while let Some((since, _)) = suspects.front() {
                let is_due = since.elapsed() >= GRACE_PERIOD;
                if !is_due && !is_last && suspects.len() < SUSPECTS_MAX {
                    break;
                }
                sleep_until(*since + GRACE_PERIOD).await;
                let (_, due) = suspects.pop_front().expect("invariant: the queue is not empty");
                sleep_until(next_call).await;
                next_call = self.next_call_time(due.len());
                compared.differences += self.confirm(&due).await?;
            }
            if is_last {
                return Ok(compared);
            }
            compared.entries += page.len();
            sleep_until(next_call).await;
            next_call = self.next_call_time(page.len());
            let (differing, largest) = differing(self.cache, &self.is_same, page).await?;
            page_len = (PAGE_BYTES_MAX / largest.max(1)).clamp(1, PAGE_KEYS_MAX.min(2 * page_len));
            if !differing.is_empty() {
                suspects.push_back((Instant::now(), differing));
            }
        }
    }

    /// Returns the earliest time of the next store call after reading `count` values.
    fn next_call_time(&self, count: usize) -> Instant {
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        Instant::now() + Duration::from_secs(count) / self.per_second
    }

    /// Checks `suspects` again, reports and optionally invalidates those that still differ, and
    /// returns their number.
    async fn confirm(&mut self, suspects: &[Suspect]) -> Result<usize, SaveError> {
        let keys = suspects.iter().map(|(key, _)| key.clone()).collect();
        let mut differences = 0;
        for suspect in differing(self.cache, &self.is_same, keys).await?.0 {
            if !suspects.contains(&suspect) {
                continue;
            }
            let (key, difference) = suspect;
            differences += 1;
            self.cache.shared.differences.record(difference);
            self.cache.report_violation();
            if let Some(listener) = &mut self.listener {
                listener(&key, difference);
            }
            if self.heals {
                self.cache.invalidate(key).await?;
            }
        }
        Ok(differences)
    }
}

/// Returns the cached keys that differ from the store, and the size of the largest stored value.
async fn differing<V: Clone + Send + Sync + 'static>(
    cache: &StoredCache<V>,
    is_same: &EqualityFn<'_, V>,
    keys: Vec<Vec<u8>>,
) -> Result<(Vec<Suspect>, usize), SaveError> {
    let (rows, queue) = (&cache.shared.rows, &cache.shared.writer.queue);
    let cached: Vec<_> = keys.iter().map(|key| cache.peek(key)).collect();
    let key_refs: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
    let stored = rows.client().get_many(&key_refs).await?;
    let largest = stored.iter().flatten().map(|row| row.bytes.len()).max().unwrap_or(0);
    let mut differing = Vec::new();
    for ((key, cached), stored) in keys.into_iter().zip(cached).zip(stored) {
        let Some(cached) = cached.filter(|_| queue.get(&key).is_none()) else { continue };
        let difference = match (cached, stored.and_then(|stored| rows.decode(&stored))) {
            (Some(cached), Some(stored)) if !is_same(&cached, &stored) => Difference::Changed,
            (Some(_), None) => Difference::Deleted,
            (None, Some(_)) => Difference::Created,
            _ => continue,
        };
        differing.push((key, difference));
    }
    Ok((differing, largest))
}

impl<V: Clone + Send + Sync + 'static> fmt::Debug for Comparison<'_, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Comparison").field("heals", &self.heals).finish_non_exhaustive()
    }
}
