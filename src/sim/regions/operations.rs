//! Writers that ask who has applied their write in another region, and what is true of the answer.
//!
//! In: the last write of a region. Out: a finding for each peer that is said to have applied it, and has an older value.

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use super::*;
use crate::region::{inquiry, is_inquiry};

/// In each tick, for each link: the chance that a writer asks.
const ASKS: f64 = 0.01;

/// An inquiry on a link.
pub(super) struct Inquired {
    /// The place of the write. It is about all earlier ones of that writer too.
    write: usize,
    step: Step,
}

enum Step {
    /// Until the gateway that exports has the write.
    Exporting(LocalBoxFuture<'static, Option<()>>),
    Exported,
    Crossing,
    /// Until it is known which peers have it.
    Asking(LocalBoxFuture<'static, Option<Vec<PeerAt>>>),
}

impl Inquired {
    /// What is to follow the write on the link, once.
    pub(super) fn take_frames(&mut self) -> Option<Frames> {
        matches!(self.step, Step::Exported).then(|| {
            self.step = Step::Crossing;
            inquiry()
        })
    }
}

impl World {
    pub(super) fn inquire(&mut self, link: &mut Link) {
        let Some(Inquired { write, step }) = &mut link.inquired else {
            link.inquired = self.draw.chance(ASKS).then(|| self.begin_inquiry(link.from)).flatten();
            return;
        };
        match step {
            Step::Exporting(reached) => match reached.now_or_never() {
                Some(Some(())) => *step = Step::Exported,
                Some(None) => link.inquired = None,
                None => {}
            },
            Step::Exported | Step::Crossing => {}
            Step::Asking(asked) => {
                if let Some(peers) = asked.now_or_never() {
                    self.check_applied(*write, link.to.0, &peers.unwrap_or_default());
                    link.inquired = None;
                }
                self.regions[link.to.0].sim.wake(link.to.1);
            }
        }
    }

    fn begin_inquiry(&self, (from, exporter): (usize, PeerAt)) -> Option<Inquired> {
        let write = self.writes.iter().rposition(|write| write.region == from)?;
        let [writer, gateway] = [self.writes[write].by, exporter]
            .map(|at| Arc::clone(&self.regions[from].importers[at.0].registry));
        let step = Step::Exporting(Box::pin(async move {
            let token = writer.token_requests().issue().await.ok()?;
            let until =
                gateway.time().now().as_nanos() + u64::try_from(SPELLS.end.as_nanos()).ok()?;
            gateway.token_requests().reach(&token, BootTime::from_nanos(until)).await.ok()
        }));
        Some(Inquired { write, step })
    }

    /// A frame has arrived, and all before it are taken in.
    pub(super) fn hear_of_inquiry(&self, link: &mut Link, frame: &[u8]) {
        let Some(inquired) = link.inquired.as_mut().filter(|_| is_inquiry(frame)) else { return };
        let region = &self.regions[link.to.0];
        let importer = region.importers[link.to.1.0].clone();
        let peers: Vec<_> =
            region.sim.live().map(|at| (at, region.sim.node(at).origin().peer)).collect();
        inquired.step = Step::Asking(Box::pin(async move {
            let late = importer.laggards(peers.iter().map(|&(_, id)| id).collect()).await.ok()?;
            Some(peers.iter().filter(|(_, id)| !late.contains(id)).map(|&(at, _)| at).collect())
        }));
    }

    fn check_applied(&mut self, last: usize, region: usize, peers: &[PeerAt]) {
        let (region, writer) = (&self.regions[region], &self.writes[last]);
        let is_covered = |write: &&Write| (write.region, write.by) == (writer.region, writer.by);
        for &Write { key, version, .. } in self.writes[..=last].iter().filter(is_covered) {
            for at in peers.iter().filter(|&&at| region.sim.is_alive(at)) {
                if let Some(old) = region.caches[at.0].get(&ITEMS[key]).filter(|&old| old < version)
                {
                    let name = &region.name;
                    self.findings.push(format!(
                        "{name} {at:?} reported v{version} of item-{key} as applied but caches v{old}"
                    ));
                }
            }
        }
    }
}
