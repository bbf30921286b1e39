//! Counts the records that cross each link, and those that may be repeats.

use std::sync::atomic::Ordering::Relaxed;

use weft_proto::id::Label;

use super::Inner;
use super::connection::Connection;
use crate::region::frame::Frame;
use crate::region::{has_value, is_invalidation};
use crate::region_traffic::RegionTraffic;

impl Inner {
    /// Returns the counters of `region`, if it is linked.
    pub(super) fn traffic(&self, region: &str) -> Option<RegionTraffic> {
        self.importer.registry.reports.region_traffic().get(region).copied()
    }

    pub(super) fn add_traffic(&self, region: &Label, traffic: RegionTraffic) {
        if let Some(sum) = self.importer.registry.reports.region_traffic().get_mut(region.as_str())
        {
            *sum += traffic;
        }
    }

    /// Counts the records in a frame from `region`.
    pub(super) fn count_received(&self, region: &Label, link: &Connection, frame: &Frame<'_>) {
        match frame {
            Frame::Records(records) => {
                let Some(kind) = records.record_kind() else { return };
                let count_if = |applies: bool| u64::from(applies) * records.count() as u64;
                let mut traffic = RegionTraffic {
                    invalidations_received: count_if(is_invalidation(kind)),
                    values_received: count_if(has_value(kind)),
                    ..RegionTraffic::default()
                };
                if link.is_replaying.load(Relaxed) {
                    traffic.possible_repeats =
                        traffic.invalidations_received + traffic.values_received;
                }
                self.add_traffic(region, traffic);
            }
            // This follows every record that the remote gateway had when the import resumed.
            Frame::Freshness { region: None, .. } => link.is_replaying.store(false, Relaxed),
            _ => {}
        }
    }
}
