//! The parameters of the adaptive times to live, and their validation.

use std::time::Duration;

/// The longest adaptive time to live. An entry's lifetime is scaled from its longest one, which
/// must therefore fit in the two years that a store's clock can represent.
const TTL_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);
const THRESHOLD_DEFAULT: u32 = 10;
const WINDOW_DEFAULT: Duration = Duration::from_secs(60);

/// A time to live that rises while a key is read often, and falls while it is read rarely.
///
/// A read within the [`gap`](Self::gap) of the key's previous read adds the
/// [`increment`](Self::increment), and a later read subtracts the [`decrement`](Self::decrement).
/// Hits and loads count as reads. The result applies to the cached value, within the maximum
/// from when it was stored, and to the following values of the key.
///
/// A key starts with the configured time to live, limited to the range, or else with the minimum.
/// Times have a resolution of about 20 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "this has no effect unless it is passed to a cache or a policy"]
pub struct DynamicTtl {
    pub(super) min: Duration,
    pub(super) max: Duration,
    pub(super) gap: Duration,
    pub(super) increment: Duration,
    pub(super) decrement: Duration,
}

impl DynamicTtl {
    /// Creates a time to live that stays between `min` and `max`.
    ///
    /// `min` must be greater than zero and at most `max`, which must be at most 365 days.
    pub const fn between(min: Duration, max: Duration) -> Self {
        Self { min, max, gap: min, increment: min, decrement: min }
    }

    /// Sets the longest time between two reads that lengthens the time to live. Must be greater
    /// than zero. Defaults to the minimum time to live.
    pub const fn gap(mut self, gap: Duration) -> Self {
        self.gap = gap;
        self
    }

    /// Sets the time that a read within the gap adds. Must be greater than zero. Defaults to the
    /// minimum time to live.
    pub const fn increment(mut self, increment: Duration) -> Self {
        self.increment = increment;
        self
    }

    /// Sets the time that a read after the gap subtracts. Defaults to the minimum time to live.
    pub const fn decrement(mut self, decrement: Duration) -> Self {
        self.decrement = decrement;
        self
    }
}

/// A longer time to live for *hot* keys: those with more hits than a threshold in a sliding window.
///
/// When a key becomes hot, its cached value gets the longer time to live, measured from when it was
/// stored. So do the values that are stored while it stays hot. Other values have the
/// configured time to live. A key cools down within two windows of its last hit.
///
/// Hits are counted in two consecutive windows, and those of the earlier one are assumed to be
/// evenly spread. Times have a resolution of about 20 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use = "this has no effect unless it is passed to a cache or a policy"]
pub struct HotTtl {
    pub(super) ttl: Duration,
    pub(super) threshold: u32,
    pub(super) window: Duration,
}

impl HotTtl {
    /// Gives hot keys the time to live `ttl`, which must be longer than that of the other keys and
    /// at most 365 days.
    pub const fn new(ttl: Duration) -> Self {
        Self { ttl, threshold: THRESHOLD_DEFAULT, window: WINDOW_DEFAULT }
    }

    /// Sets the number of hits per window that a key must exceed to be hot. Defaults to 10.
    pub const fn threshold(mut self, hits: u32) -> Self {
        self.threshold = hits;
        self
    }

    /// Sets the length of the window. Must be greater than zero. Defaults to one minute.
    pub const fn window(mut self, window: Duration) -> Self {
        self.window = window;
        self
    }
}

/// A time to live that depends on a key's read history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdaptiveTtl {
    /// Follows the time between reads.
    Dynamic(DynamicTtl),
    /// Follows the number of hits in a window.
    Hot(HotTtl),
}

impl AdaptiveTtl {
    /// Validates the parameters. `base` is the configured time to live of the same keys, and
    /// `has_extension` is whether a time to idle or a growth factor was set alongside.
    ///
    /// # Errors
    /// Returns a description of the first invalid parameter.
    pub fn check(&self, base: Option<Duration>, has_extension: bool) -> Result<(), &'static str> {
        Err(match *self {
            _ if has_extension => {
                "dynamic_ttl and hot_ttl cannot be combined with time_to_idle or time_to_live_grows"
            }
            Self::Dynamic(DynamicTtl { min, max, gap, increment, .. }) => match () {
                () if min.is_zero() => "the dynamic_ttl minimum must be greater than zero",
                () if min > max => "the dynamic_ttl minimum must not exceed its maximum",
                () if max > TTL_MAX => "the dynamic_ttl maximum must be at most 365 days",
                () if gap.is_zero() => "the dynamic_ttl gap must be greater than zero",
                () if increment.is_zero() => "the dynamic_ttl increment must be greater than zero",
                () => return Ok(()),
            },
            Self::Hot(HotTtl { ttl, window, .. }) => match base {
                None => "hot_ttl needs a time_to_live for the keys that are not hot",
                Some(base) if ttl <= base => "hot_ttl must be longer than time_to_live",
                Some(_) if ttl > TTL_MAX => "hot_ttl must be at most 365 days",
                Some(_) if window.is_zero() => "the hot_ttl window must be greater than zero",
                Some(_) => return Ok(()),
            },
        })
    }
}
