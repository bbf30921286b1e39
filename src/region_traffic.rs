//! Counters of the records that a gateway exchanges with one linked region.

use std::ops::AddAssign;

/// The records that crossed the links to one region since the gateway's peer started.
///
/// Relayed records count for the neighbouring region that they were sent to or received from.
/// Messages, leases and anti-entropy are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[cfg_attr(any(feature = "serde", feature = "regions"), derive(serde::Serialize))]
#[cfg_attr(feature = "regions", derive(serde::Deserialize))]
#[non_exhaustive]
pub struct RegionTraffic {
    // Gateways send this type to their peers in a positional encoding, so keep the order.
    /// Invalidations sent. One that overtakes a backlog is sent, and counted, twice.
    pub invalidations_sent: u64,
    /// Invalidations received.
    pub invalidations_received: u64,
    /// Pushed values and replicated writes sent, including deletions.
    pub values_sent: u64,
    /// Pushed values and replicated writes received, including deletions.
    pub values_received: u64,
    /// Invalidations and values received between resuming from a cursor and catching up.
    ///
    /// An earlier import may have delivered them already, so this is an upper bound on the
    /// duplicates after a takeover, a reconnection or a route change.
    pub possible_repeats: u64,
}

impl RegionTraffic {
    /// Returns the name, help text and value of each metric.
    pub(crate) const fn metrics(&self) -> [(&'static str, &'static str, u64); 5] {
        [
            (
                "weft_region_invalidations_sent_total",
                "Invalidations sent to a linked region.",
                self.invalidations_sent,
            ),
            (
                "weft_region_invalidations_received_total",
                "Invalidations received from a linked region.",
                self.invalidations_received,
            ),
            (
                "weft_region_values_sent_total",
                "Pushed values and replicated writes sent to a linked region.",
                self.values_sent,
            ),
            (
                "weft_region_values_received_total",
                "Pushed values and replicated writes received from a linked region.",
                self.values_received,
            ),
            (
                "weft_region_possible_repeats_total",
                "Records received while catching up, which an earlier import may have delivered.",
                self.possible_repeats,
            ),
        ]
    }
}

impl AddAssign for RegionTraffic {
    fn add_assign(&mut self, other: Self) {
        let add = |sum: &mut u64, count| *sum = sum.saturating_add(count);
        add(&mut self.invalidations_sent, other.invalidations_sent);
        add(&mut self.invalidations_received, other.invalidations_received);
        add(&mut self.values_sent, other.values_sent);
        add(&mut self.values_received, other.values_received);
        add(&mut self.possible_repeats, other.possible_repeats);
    }
}
