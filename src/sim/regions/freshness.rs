//! Checks the cross-region watermarks that peers report.
//!
//! Every peer follows the horizon of each other region. It must not cache a version that was
//! overwritten there before that horizon.

use std::mem::replace;
use std::time::Duration;

use weft_cache::BootTime;

use super::{ITEMS, KEYS, World};
use crate::region::RegionHorizon;
use crate::sim::options::PeerAt;

/// A peer's horizon for another region, and its last value on the peer's clock and in virtual time.
#[derive(Default)]
pub(super) struct Watermark {
    horizon: Option<RegionHorizon>,
    local: Option<BootTime>,
    pub(super) time: Duration,
}

impl World {
    pub(super) fn check_watermarks(&mut self) {
        for index in 0..self.regions.len() {
            for peer in self.regions[index].named_peers.clone() {
                let others = (0..self.regions.len()).filter(|&other| other != index);
                others.for_each(|other| self.check_watermark(index, peer, other));
            }
        }
    }

    fn check_watermark(&mut self, index: usize, peer: PeerAt, other: usize) {
        let (name, region) = (self.regions[other].name.clone(), &mut self.regions[index]);
        let is_running = region.is_running(peer);
        let Some(regions) = region.services[peer.0].regions.get().filter(|_| is_running) else {
            return;
        };
        let watermark = &mut region.watermarks[peer.0][other];
        let start = || regions.horizon([name.as_str()]).expect("valid region name");
        let proven = watermark.horizon.get_or_insert_with(start).horizon.proven();
        if proven == BootTime::NEVER || watermark.local.replace(proven) == Some(proven) {
            return;
        }
        let age = region.sim.processes[peer.0].registry.time().now().saturating_since(proven);
        let true_watermark = self.now.saturating_sub(age);
        watermark.time = true_watermark;
        let writes = self
            .writes
            .iter()
            .rev()
            .filter(|write| write.region == other && write.time < true_watermark);
        // Only the last write of each key needs checking, since it is the strictest.
        let mut checked = [false; KEYS];
        for write in writes.filter(|write| !replace(&mut checked[write.key], true)) {
            let found = region.caches[peer.0].get(&ITEMS[write.key]);
            if let Some(old) = found.filter(|&found| found < write.version) {
                self.findings.push(format!(
                    "{} {peer:?} caches v{old} of item-{} with watermark {true_watermark:?}, but v{} was written at {:?}",
                    region.name, write.key, write.version, write.time
                ));
            }
        }
    }
}
