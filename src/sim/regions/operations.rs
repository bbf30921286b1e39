//! Waits for `applied`, and the checker for their results.
//!
//! A result is false if a peer that it covers caches an invalidated version or lacks a written
//! value. Under the strict policy it also covers peers that the gateway has not discovered.

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use weft_proto::member::MemberState;

use super::*;
use crate::region::{covers_region, inquiry, is_inquiry};

/// The per-tick probability that a writer starts an inquiry on a link.
const ASKS: f64 = 0.01;
/// The fraction of inquiries that concern replicated values.
const ABOUT_VALUES: f64 = 0.3;

/// A request for the status of a cross-region write, in progress on a link.
pub(super) struct Inquired {
    /// The index of the write. The inquiry also covers all earlier writes of the same writer.
    write: usize,
    /// The replicated writes that the inquiry covers, if it concerns their namespace.
    sets: Option<Vec<usize>>,
    step: Step,
}

enum Step {
    /// Waiting for the exporting gateway to apply the write.
    Exporting(LocalBoxFuture<'static, Option<()>>),
    Exported,
    Crossing,
    /// Waiting for anti-entropy to recover lost values.
    Recovering(LocalBoxFuture<'static, ()>),
    /// Waiting for the peers' confirmations.
    Asking(LocalBoxFuture<'static, Option<Confirmed>>),
}

/// The peers that a response covers, and whether the stage is `applied`.
type Confirmed = (Vec<PeerAt>, bool);

const fn namespace(is_about_values: bool) -> &'static str {
    if is_about_values { replicated::NAMESPACE } else { NAMESPACE }
}

impl Inquired {
    /// Returns the frames that follow the write on the link, the first time that they are due.
    pub(super) fn take_frames(&mut self) -> Option<Frames> {
        matches!(self.step, Step::Exported).then(|| {
            self.step = Step::Crossing;
            inquiry()
        })
    }
}

impl World {
    pub(super) fn inquire(&mut self, link: &mut Link) {
        let Some(Inquired { write, sets, step }) = &mut link.inquired else {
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
            Step::Recovering(closed) => {
                if self.planted.lacks_ignored || closed.now_or_never().is_some() {
                    *step = Step::Asking(self.ask_peers(link.to, namespace(sets.is_some())));
                }
            }
            Step::Asking(asked) => {
                if let Some(confirmed) = asked.now_or_never() {
                    let (peers, is_applied) = confirmed.unwrap_or_default();
                    self.applied += usize::from(is_applied);
                    self.check_applied(*write, link.to.0, &peers);
                    // A restarted gateway's replica may not be synchronised yet.
                    let region = &self.regions[link.to.0];
                    let applications = region.names[region.gateways..].to_vec();
                    for at in peers.into_iter().filter(|at| applications.contains(at)) {
                        self.check_sets_applied(sets.as_deref().unwrap_or_default(), link.to.0, at);
                    }
                    link.inquired = None;
                }
                self.regions[link.to.0].sim.wake(link.to.1);
            }
        }
    }

    pub(super) fn begin_inquiry(&mut self, (from, exporter): (usize, PeerAt)) -> Option<Inquired> {
        let write = self.writes.iter().rposition(|write| write.region == from)?;
        let [writer, gateway] = [self.writes[write].by, exporter]
            .map(|at| Arc::clone(&self.regions[from].importers[at.0].registry));
        let step = Step::Exporting(Box::pin(async move {
            let token = writer.token_requests().issue().await.ok()?;
            let until =
                gateway.time().now().as_nanos() + u64::try_from(SPELLS.end.as_nanos()).ok()?;
            gateway.token_requests().reach(&token, BootTime::from_nanos(until)).await.ok()
        }));
        let is_about_values =
            self.inquires_about_values.unwrap_or_else(|| self.draw.chance(ABOUT_VALUES));
        let sets = is_about_values.then(|| self.completed_sets((from, self.writes[write].by)));
        Some(Inquired { write, sets, step })
    }

    /// Starts recovery if `frame` is the inquiry. All earlier frames have been imported by then.
    pub(super) fn hear_of_inquiry(link: &mut Link, frame: &[u8]) {
        let Some(inquired) = link.inquired.as_mut().filter(|_| is_inquiry(frame)) else { return };
        let (gaps, namespace) = (Arc::clone(&link.gaps), namespace(inquired.sets.is_some()));
        let mark = gaps.mark();
        let closed = async move { gaps.closed(Some(namespace), mark).await };
        inquired.step = Step::Recovering(Box::pin(closed));
    }

    /// Makes a gateway request confirmation from the members that it considers live, as a real one
    /// does.
    fn ask_peers(
        &self,
        (region, gateway): (usize, PeerAt),
        namespace: &'static str,
    ) -> LocalBoxFuture<'static, Option<Confirmed>> {
        let Region { sim, importers, names, gateways, life, .. } = &self.regions[region];
        let importer = importers[gateway.0].clone();
        let state_of = |at: PeerAt| {
            let mut members = sim.node(gateway).members();
            members.find(|(one, _)| one.origin() == sim.node(at).origin()).map(|(_, state)| state)
        };
        let asked = sim.live().filter(|&at| state_of(at).is_some_and(MemberState::is_live));
        let asked: Vec<_> = asked.map(|at| (at, sim.node(at).origin().peer)).collect();
        let is_overlooked = |at: &PeerAt| life.is_strict && state_of(*at).is_none();
        let overlooked: Vec<_> = names[*gateways..].iter().copied().filter(is_overlooked).collect();
        let is_covered = covers_region(&importer.registry);
        Box::pin(async move {
            is_covered.then_some(())?;
            let ids = asked.iter().map(|&(_, id)| id).collect();
            let late = importer.laggards(ids, Some(namespace)).await.ok()?;
            let confirmed = asked.iter().filter(|(_, id)| !late.contains(id)).map(|&(at, _)| at);
            let overlooked = overlooked.into_iter().filter(|_| late.is_empty());
            Some((confirmed.chain(overlooked).collect(), late.is_empty()))
        })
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
