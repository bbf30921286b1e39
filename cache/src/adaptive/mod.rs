//! Times to live that follow a key's read history: [`DynamicTtl`] and [`HotTtl`].
//!
//! Entries have no space for a history, and it must outlive them to be of use for the next value of
//! the key. It is therefore kept in a side table (`history`), which a store allocates when the
//! first such setting is installed.

mod history;
mod options;

use std::time::Duration;

use super::clock::{Tick, ticks};
use super::policy::POLICIES;
use crate::sync::atomic::AtomicU64;
use crate::sync::atomic::Ordering::Relaxed;
use history::{Gaps, History, Record, Windows};

pub use options::{AdaptiveTtl, DynamicTtl, HotTtl};

/// Words per policy: the kind of setting, and its parameters.
const WORDS: usize = 6;
const KIND_NONE: u64 = 0;
const KIND_DYNAMIC: u64 = 1;
const KIND_HOT: u64 = 2;

/// The effect of a hit on its entry, with the new lifetime as a fraction of the longest one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Adjustment {
    Keep,
    AtLeast(f64),
    AtMost(f64),
}

/// The adaptive settings of all policies of one store, and the read history of their keys.
pub(super) struct AdaptiveTtls {
    settings: Box<[[AtomicU64; WORDS]]>,
    history: History,
}

impl AdaptiveTtls {
    /// Creates the tables for a store that holds `capacity` entries.
    pub(super) fn new(capacity: usize) -> Self {
        let settings = (0..POLICIES).map(|_| Default::default()).collect();
        Self { settings, history: History::new(capacity) }
    }

    pub(super) fn set(&self, policy: u8, setting: Option<AdaptiveTtl>) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let words = match setting {
            None => return self.settings[usize::from(policy)][0].store(KIND_NONE, Relaxed),
            Some(AdaptiveTtl::Dynamic(DynamicTtl { min, max, gap, increment, decrement })) => {
                let [min, max, gap, up, down] = [min, max, gap, increment, decrement].map(nanos);
                [KIND_DYNAMIC, min, max, gap, up, down]
            }
            Some(AdaptiveTtl::Hot(HotTtl { ttl, threshold, window })) => {
                [KIND_HOT, threshold.into(), nanos(ttl), nanos(window), 0, 0]
            }
        };
        // Relaxed: a concurrent reader sees a mix of old and new parameters, and no combination
        // makes the arithmetic below panic. The longest lifetime has the same position in both
        // kinds, so a mix never exceeds the greater of the two.
        for (word, value) in self.settings[usize::from(policy)].iter().zip(words).rev() {
            word.store(value, Relaxed);
        }
    }

    pub(super) fn get(&self, policy: u8) -> Option<AdaptiveTtl> {
        let words = &self.settings[usize::from(policy)];
        let time = |index: usize| Duration::from_nanos(words[index].load(Relaxed));
        match words[0].load(Relaxed) {
            KIND_DYNAMIC => {
                let [min, max, gap, increment, decrement] = [1, 2, 3, 4, 5].map(time);
                Some(AdaptiveTtl::Dynamic(DynamicTtl { min, max, gap, increment, decrement }))
            }
            KIND_HOT => {
                let threshold = u32::try_from(words[1].load(Relaxed)).unwrap_or(u32::MAX);
                Some(AdaptiveTtl::Hot(HotTtl { ttl: time(2), threshold, window: time(3) }))
            }
            _ => None,
        }
    }

    /// Returns the time to live of a value that is stored now, and the longest one that hits can
    /// give it. `base` is the configured time to live. Returns `None` if the value does not adapt.
    pub(super) fn lifetimes(
        &self,
        (hash, policy): (u64, u8),
        base: Option<Duration>,
        now: Tick,
    ) -> Option<(Duration, Duration)> {
        match self.get(policy)? {
            AdaptiveTtl::Dynamic(dynamic) => {
                let known = self.history.find(hash, policy).record().and_then(Record::gaps);
                let ttl = known.map(|gaps| gaps.ttl).or(base).unwrap_or(dynamic.min);
                Some((dynamic.clamp(ttl), dynamic.max))
            }
            AdaptiveTtl::Hot(hot) => {
                let record = self.history.find(hash, policy).record();
                let is_hot = record.is_some_and(|record| self.is_hot(record, now));
                let base = base?.min(hot.ttl);
                Some((if is_hot { hot.ttl } else { base }, hot.ttl))
            }
        }
    }

    /// Records a load, which stands for the read that missed. Without it, a key that is read less
    /// often than it expires would never be seen, and its time to live would never shrink.
    pub(super) fn record_load(&self, (hash, policy): (u64, u8), base: Option<Duration>, now: Tick) {
        if let Some(AdaptiveTtl::Dynamic(dynamic)) = self.get(policy) {
            self.record_read((hash, policy), &dynamic, base.unwrap_or(dynamic.min), now);
        }
    }

    /// Records a hit on an entry whose lifetime is the fraction `current` of the longest one.
    pub(super) fn record_hit(
        &self,
        (hash, policy): (u64, u8),
        current: f64,
        now: Tick,
    ) -> Adjustment {
        match self.get(policy) {
            None => Adjustment::Keep,
            Some(AdaptiveTtl::Dynamic(dynamic)) => {
                let initial = dynamic.max.mul_f64(current);
                self.record_read((hash, policy), &dynamic, initial, now)
            }
            Some(AdaptiveTtl::Hot(hot)) => {
                let place = self.history.find(hash, policy);
                let windows = hot.count_hit(place.record().and_then(Record::windows), now);
                let record = Record::with_windows(policy, windows);
                place.store(record, |other| self.is_active(other, now));
                if hot.is_exceeded(windows, now) {
                    Adjustment::AtLeast(1.0)
                } else {
                    Adjustment::Keep
                }
            }
        }
    }

    /// Applies a read to a dynamic time to live, which starts at `initial` for an unknown key.
    fn record_read(
        &self,
        (hash, policy): (u64, u8),
        dynamic: &DynamicTtl,
        initial: Duration,
        now: Tick,
    ) -> Adjustment {
        let place = self.history.find(hash, policy);
        let old = place.record().and_then(Record::gaps);
        let gaps = dynamic.count_read(old, initial, now);
        place.store(Record::with_gaps(policy, gaps), |other| self.is_active(other, now));
        let fraction = gaps.ttl.div_duration_f64(dynamic.max);
        match old {
            None => Adjustment::Keep,
            Some(_) if gaps.is_frequent => Adjustment::AtLeast(fraction),
            Some(_) => Adjustment::AtMost(fraction),
        }
    }

    /// Returns the number of keys that exceed the threshold of their [`HotTtl`].
    pub(super) fn hot_keys(&self, now: Tick) -> u64 {
        if self.settings.iter().all(|words| words[0].load(Relaxed) != KIND_HOT) {
            return 0;
        }
        self.history.records().filter(|&record| self.is_hot(record, now)).count() as u64
    }

    fn is_hot(&self, record: Record, now: Tick) -> bool {
        matches!(
            (self.get(record.policy), record.windows()),
            (Some(AdaptiveTtl::Hot(hot)), Some(windows)) if hot.is_exceeded(windows, now)
        )
    }

    /// Returns `true` if the record's key is in frequent use, so that a scan must not displace it.
    fn is_active(&self, record: Record, now: Tick) -> bool {
        match record.gaps() {
            Some(gaps) => gaps.is_frequent && elapsed(gaps.read_at, now) <= gaps.ttl,
            None => self.is_hot(record, now),
        }
    }

    /// Returns the size of the history table.
    #[cfg(all(test, not(feature = "interleaved")))]
    pub(super) fn history_bytes(&self) -> usize {
        self.history.bytes()
    }
}

impl DynamicTtl {
    fn clamp(&self, ttl: Duration) -> Duration {
        ttl.max(self.min).min(self.max)
    }

    /// Returns a key's history after a read.
    fn count_read(&self, old: Option<Gaps>, initial: Duration, now: Tick) -> Gaps {
        let Some(old) = old else {
            return Gaps { read_at: now, ttl: self.clamp(initial), is_frequent: false };
        };
        let is_frequent = elapsed(old.read_at, now) <= self.gap;
        let ttl = if is_frequent {
            old.ttl.saturating_add(self.increment)
        } else {
            old.ttl.saturating_sub(self.decrement)
        };
        Gaps { read_at: now.max(old.read_at), ttl: self.clamp(ttl), is_frequent }
    }
}

impl HotTtl {
    /// Returns a key's history after a hit.
    fn count_hit(&self, old: Option<Windows>, now: Tick) -> Windows {
        let first = Windows { start: now, current: 0, previous: 0 };
        let windows = old.map_or(first, |old| self.advance(old, now));
        // Counting stops just above the threshold, so the readers of a hot key write nothing.
        let current = windows.current.min(self.threshold).saturating_add(1);
        Windows { current, ..windows }
    }

    /// Moves the windows forward until the current one contains `now`.
    fn advance(&self, old: Windows, now: Tick) -> Windows {
        let length = self.window_ticks();
        match now.0.saturating_sub(old.start.0) / length {
            0 => old,
            1 => Windows { start: Tick(old.start.0 + length), current: 0, previous: old.current },
            _ => Windows { start: now, current: 0, previous: 0 },
        }
    }

    /// Returns `true` if the key has had more hits than the threshold in the last window.
    ///
    /// This is a sliding-window counter, which assumes that the previous window's hits were evenly
    /// spread. A count that stopped above the threshold may stand for any number of hits, so it is
    /// not discounted.
    fn is_exceeded(&self, windows: Windows, now: Tick) -> bool {
        let Windows { start, current, previous } = self.advance(windows, now);
        let length = self.window_ticks();
        let overlap = length.saturating_sub(now.0.saturating_sub(start.0));
        let earlier = u64::from(previous) * u64::from(overlap) / u64::from(length);
        previous > self.threshold || u64::from(current) + earlier > u64::from(self.threshold)
    }

    fn window_ticks(&self) -> u32 {
        ticks(self.window).max(1)
    }
}

fn elapsed(since: Tick, now: Tick) -> Duration {
    Duration::from_nanos(now.nanos().saturating_sub(since.nanos()))
}
