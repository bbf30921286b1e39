//! Waits for `applied`, and the checker for their results.
//!
//! A result is false if a peer that it covers caches an invalidated version or lacks a written
//! value. It covers all peers except those that it names as down, and gateways that are joining.

use std::mem::take;
use std::time::Duration;

use futures_util::FutureExt as _;

use super::{ITEMS, NAMESPACE, World, Write, replicated};
use crate::region::{Progress, Stage};
use crate::runtime::Task;
use crate::sim::options::PeerAt;

/// The per-tick probability that a writer starts to wait for a given region.
const INQUIRY_RATE: f64 = 0.01;
/// The fraction of inquiries that concern replicated values.
const REPLICATED_RATE: f64 = 0.3;
const TIMEOUT: Duration = Duration::from_secs(3);

/// A writer's wait until another region has applied its writes.
pub(super) struct Inquiry {
    /// The index of the write. The inquiry also covers all earlier writes of the same writer.
    write: usize,
    /// The replicated writes that the inquiry covers, if it concerns their namespace.
    sets: Option<Vec<usize>>,
    to: usize,
    peers: Vec<PeerAt>,
    task: Task<Option<Progress>>,
}

impl World {
    /// Checks the waits that have ended, and starts new ones.
    pub(super) fn drive_inquiries(&mut self) {
        for mut inquiry in take(&mut self.inquiries) {
            match (&mut inquiry.task).now_or_never() {
                None => self.inquiries.push(inquiry),
                Some(Some(Some(progress))) => self.check_inquiry(inquiry, &progress),
                Some(_) => {}
            }
        }
        for from in 0..self.regions.len() {
            for to in (0..self.regions.len()).filter(|&to| to != from) {
                let is_same = |it: &Inquiry| (self.writes[it.write].region, it.to) == (from, to);
                if !self.inquiries.iter().any(is_same)
                    && (self.is_healed || self.rng.chance(INQUIRY_RATE))
                {
                    let inquiry = self.begin_inquiry(from, to);
                    self.inquiries.extend(inquiry);
                }
            }
        }
    }

    fn begin_inquiry(&mut self, from: usize, to: usize) -> Option<Inquiry> {
        let write = self.writes.iter().rposition(|write| write.region == from)?;
        let (writer, target) = (self.writes[write].writer, &self.regions[to]);
        let regions = self.regions[from].services[writer.0].regions.get()?.clone();
        let is_replicated =
            self.inquire_replicated.unwrap_or_else(|| self.rng.chance(REPLICATED_RATE));
        let sets = is_replicated.then(|| self.completed_sets((from, writer)));
        let (gateways, applications) = target.named_peers.split_at(target.gateways);
        let is_known = |peer: &&PeerAt| {
            let origin = target.sim.node(**peer).origin();
            gateways.iter().all(|&gateway| target.sim.live_view(gateway).contains(&origin))
        };
        // A restarted gateway's replica may not be synchronised yet.
        let gateways = gateways.iter().filter(is_known).filter(|_| !is_replicated);
        let (peers, name) =
            (gateways.chain(applications).copied().collect(), target.name.to_string());
        let task = self.regions[from].sim.processes[writer.0].mesh.runtime().spawn(async move {
            let namespace = if is_replicated { replicated::NAMESPACE } else { NAMESPACE };
            let wait = regions.wait(Stage::Applied).in_regions([&name]).namespace(namespace);
            wait.timeout(TIMEOUT).await.ok()?.regions.remove(&name)
        });
        Some(Inquiry { write, sets, to, peers, task })
    }

    fn check_inquiry(&mut self, inquiry: Inquiry, progress: &Progress) {
        let Inquiry { write, sets, to, mut peers, .. } = inquiry;
        let sim = &self.regions[to].sim;
        peers.retain(|&peer| {
            sim.is_alive(peer)
                && !progress.down.iter().any(|name| name == sim.processes[peer.0].mesh.name())
        });
        self.applied += 1;
        match sets {
            Some(sets) => {
                peers.into_iter().for_each(|peer| self.check_sets_applied(&sets, to, peer))
            }
            None => self.check_applied(write, to, &peers),
        }
    }

    fn check_applied(&mut self, last: usize, region: usize, peers: &[PeerAt]) {
        let (region, writer) = (&self.regions[region], &self.writes[last]);
        let is_covered =
            |write: &&Write| (write.region, write.writer) == (writer.region, writer.writer);
        for &Write { key, version, .. } in self.writes[..=last].iter().filter(is_covered) {
            for peer in peers {
                if let Some(old) =
                    region.caches[peer.0].get(&ITEMS[key]).filter(|&old| old < version)
                {
                    let name = &region.name;
                    self.findings.push(format!(
                        "{name} {peer:?} reported v{version} of item-{key} as applied but caches v{old}"
                    ));
                }
            }
        }
    }
}
