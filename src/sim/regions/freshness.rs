//! Checks the cross-region watermarks that peers report.
//!
//! Peers continually query their gateways for the freshness of other regions. A peer must not cache
//! a version that was overwritten in another region before its watermark for that region.

use std::mem::{replace, take};
use std::sync::Arc;

use futures_util::FutureExt as _;
use weft_cache::BootTime;

use super::{ITEMS, KEYS, LOADS, Question, World};
use crate::sim::options::PeerAt;

/// The per-tick probability that a peer of a region queries a gateway.
const ASKS: f64 = 0.02;

impl World {
    /// Starts and advances freshness queries, then checks every peer's watermarks.
    pub(super) fn ask(&mut self) {
        let (pace, count) = (self.pace(ASKS), self.regions.len());
        for (number, region) in self.regions.iter().enumerate() {
            let any = [*self.draw.pick(&region.names)];
            for &peer in if self.is_calm { &region.names[..] } else { &any } {
                let gateway = *self.draw.pick(&region.names[..region.gateways]);
                let other = (number + 1 + self.draw.below(count - 1)) % count;
                if region.runs(peer) && self.draw.chance(pace) {
                    let asked = region.importers[peer.0].registry.time().now();
                    let (region, until) = (number, self.now + self.draw.time(LOADS));
                    self.questions.push(Question {
                        region,
                        other,
                        peer,
                        gateway,
                        asked,
                        until,
                        answer: None,
                    });
                }
            }
        }
        let mut questions = take(&mut self.questions);
        questions.retain_mut(|question| self.go_on_asking(question));
        self.questions = questions;
        for number in 0..count {
            for at in self.regions[number].names.clone() {
                (0..count).for_each(|other| self.check_claim(number, at, other));
            }
        }
    }

    /// Advances a query. Returns false once it has finished.
    ///
    /// Responses cross partitions, because a small packet may get through where records are lost.
    fn go_on_asking(&mut self, question: &mut Question) -> bool {
        let &mut Question { peer, gateway, other, asked, .. } = question;
        let region = &self.regions[question.region];
        if question.until > self.now || region.sim.is_paused(peer) || region.sim.is_paused(gateway)
        {
            return true;
        }
        let is_new = question.answer.is_none();
        let answer = question.answer.get_or_insert_with(|| {
            let told = region.importers[gateway.0].freshness(self.regions[other].name.as_str());
            let told = told.filter(|_| region.sim.is_alive(gateway));
            let registry = Arc::clone(&region.importers[peer.0].registry);
            let is_hasty = self.planted.hasty;
            Box::pin(async move {
                let told = told?;
                (is_hasty || told.reach(&registry).await.is_some()).then(|| told.age())
            })
        });
        let region = &mut self.regions[question.region];
        let Some(age) = answer.now_or_never() else {
            if is_new {
                region.sim.wake(peer);
            }
            return true;
        };
        if let Some(age) = age {
            let heard = region.importers[peer.0].registry.time().now();
            region.claims[peer.0][other].hear((asked, heard), age);
        }
        false
    }

    fn check_claim(&mut self, number: usize, at: PeerAt, other: usize) {
        let region = &mut self.regions[number];
        if !region.runs(at) {
            return;
        }
        let registry = &region.importers[at.0].registry;
        let own = if self.planted.hasty {
            BootTime::from_nanos(u64::MAX)
        } else {
            registry.horizon().proven()
        };
        let Some(moment) = region.claims[at.0][other].proven(own) else { return };
        let known = self.now.saturating_sub(registry.time().now().saturating_since(moment));
        let before = &mut region.known[at.0][other];
        *before = (moment.max(before.0), known.max(before.1));
        let writes =
            self.writes.iter().rev().filter(|write| write.region == other && write.at < known);
        // Only the last write of each key needs checking, since it is the strictest.
        let mut looked_at = [false; KEYS];
        for write in writes.filter(|write| !replace(&mut looked_at[write.key], true)) {
            let found = region.caches[at.0].get(&ITEMS[write.key]);
            if let Some(old) = found.filter(|&found| found < write.version) {
                self.findings.push(format!(
                    "{} {at:?} caches v{old} of item-{} with watermark {known:?}, but v{} was written at {:?}",
                    region.name, write.key, write.version, write.at
                ));
            }
        }
    }
}
