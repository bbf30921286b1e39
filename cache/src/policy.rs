//! Key policies: expiry settings that override the cache's defaults for some keys.
//!
//! The caller maps keys to policy numbers, and each entry records its number. A [`KeyPolicy`] is
//! applied once, when the entry is stored. [`Times`] are looked up on each use, so changing them
//! also affects existing entries.

use std::time::Duration;

use super::clock::ticks;
use super::raw::{NoMemory, Zeroed};
use crate::sync::atomic::Ordering::Relaxed;
use crate::sync::atomic::{AtomicBool, AtomicU64};

/// Number of policies per store. Policy 0 holds the store's own settings.
pub(super) const POLICIES: usize = 1 << u8::BITS;
const WORDS_PER_POLICY: usize = 2;

/// Policy settings applied when an entry is stored. `None` selects the store's setting.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct KeyPolicy {
    /// Policy number, or 0 if the key has no policy.
    pub number: u8,
    /// Time to live.
    pub ttl: Option<Duration>,
    /// Upper limit of an adaptive time to live.
    pub ttl_max: Option<Duration>,
    /// Largest fraction of the time to live, from 0 to 1, that is subtracted at random.
    pub jitter: Option<f32>,
    /// Whether the entry may be the only copy, and so has no default time to live.
    pub is_local: bool,
}

/// Policy settings that also apply to existing entries.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Times {
    /// Time to idle: how long an entry is kept without being read.
    pub idle: Option<Duration>,
    /// How long after expiry an entry may be served as stale.
    pub grace: Option<Duration>,
    /// Factor by which each hit multiplies the entry's lifetime.
    pub growth: Option<f32>,
    /// Fraction of the time to live after which the entry should be reloaded.
    pub refresh_ahead: Option<f32>,
}

/// The [`Times`] of all policies, packed into two atomic words each.
pub(super) struct Policies {
    words: Zeroed<AtomicU64>,
    /// The store's settings, used for fields that a policy leaves unset.
    defaults: Times,
    /// Whether any policy has ever had a grace period.
    any_grace: AtomicBool,
    /// Whether a hit has ever had work to do: extending an entry's expiry, or being observed.
    any_extension: AtomicBool,
    /// Whether the store has ever had an adaptive TTL or an entry from another region.
    any_observation: AtomicBool,
}

/// Packs two optional values into one word, encoding `None` as 0.
fn pack(low: Option<u32>, high: Option<u32>) -> u64 {
    u64::from(low.unwrap_or(0)) | u64::from(high.unwrap_or(0)) << u32::BITS
}

impl Policies {
    pub(super) fn new(defaults: Times) -> Result<Self, NoMemory> {
        let words = Zeroed::new(POLICIES * WORDS_PER_POLICY)?;
        let [any_grace, any_extension, any_observation] = [false; 3].map(AtomicBool::new);
        let policies = Self { words, defaults, any_grace, any_extension, any_observation };
        policies.set(0, &defaults);
        Ok(policies)
    }

    pub(super) fn set(&self, number: u8, times: &Times) {
        let Times { idle, grace, growth, refresh_ahead } = times;
        // An adaptive TTL overrides the default time to idle.
        let default_idle = self.defaults.idle.filter(|_| growth.is_none());
        let (idle, grace) = (idle.or(default_idle), grace.or(self.defaults.grace));
        let growth = growth.or(self.defaults.growth);
        // Round up to one tick, because 0 means unset.
        let to_ticks = |time: &Duration| ticks(*time).max(1);
        let grace = grace.filter(|grace| !grace.is_zero());
        let index = usize::from(number) * WORDS_PER_POLICY;
        // Relaxed: a reader that runs between the two stores sees a mix of old and new settings.
        self.words[index]
            .store(pack(idle.as_ref().map(to_ticks), grace.as_ref().map(to_ticks)), Relaxed);
        let factors = pack(growth.map(f32::to_bits), refresh_ahead.map(f32::to_bits));
        self.words[index + 1].store(factors, Relaxed);
        self.any_grace.fetch_or(grace.is_some(), Relaxed);
        self.any_extension.fetch_or(idle.is_some() || growth.is_some(), Relaxed);
    }

    /// Returns the time to idle in ticks, or 0 if there is none.
    #[inline]
    pub(super) fn idle(&self, number: u8) -> u32 {
        // Truncation selects the lower half.
        self.words[usize::from(number) * WORDS_PER_POLICY].load(Relaxed) as u32
    }

    /// Returns the grace period in ticks, or 0 if there is none.
    pub(super) fn grace(&self, number: u8) -> u32 {
        (self.words[usize::from(number) * WORDS_PER_POLICY].load(Relaxed) >> u32::BITS) as u32
    }

    /// Returns `true` if any entry may be served after it has expired.
    pub(super) fn have_grace(&self) -> bool {
        self.any_grace.load(Relaxed)
    }

    /// Returns `true` if a hit may extend an entry's expiry, or is [observed](Self::observe_hits).
    #[inline]
    pub(super) fn act_on_hit(&self) -> bool {
        self.any_extension.load(Relaxed)
    }

    /// Sends all later hits on entries that have an expiry through the store's slow path.
    pub(super) fn observe_hits(&self) {
        // Test first, because every hit reads these flags.
        for flag in [&self.any_observation, &self.any_extension] {
            if !flag.load(Relaxed) {
                flag.store(true, Relaxed);
            }
        }
    }

    #[inline]
    pub(super) fn are_hits_observed(&self) -> bool {
        self.any_observation.load(Relaxed)
    }

    /// Returns the growth factor of the adaptive TTL, or 0 if there is none.
    pub(super) fn growth(&self, number: u8) -> f32 {
        f32::from_bits(self.words[usize::from(number) * WORDS_PER_POLICY + 1].load(Relaxed) as u32)
    }

    pub(super) fn refresh_ahead(&self, number: u8) -> Option<f32> {
        let bits = (self.words[usize::from(number) * WORDS_PER_POLICY + 1].load(Relaxed)
            >> u32::BITS) as u32;
        (bits != 0).then(|| f32::from_bits(bits))
    }
}
