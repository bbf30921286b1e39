//! Waits for `applied`, and the checker for their results.
//!
//! A result is false if a peer that it covers caches an invalidated version or lacks a written
//! value. Under the strict policy it also covers peers that the gateway has not discovered.

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use weft_proto::member::MemberState;

use super::*;
use crate::region::{covers_region, is_status_request, status_request_frame};

/// The per-tick probability that a writer starts an inquiry on a link.
const INQUIRY_RATE: f64 = 0.01;
/// The fraction of inquiries that concern replicated values.
const REPLICATED_RATE: f64 = 0.3;

/// A request for the status of a cross-region write, in progress on a link.
pub(super) struct Inquiry {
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
    InTransit,
    /// Waiting for anti-entropy to recover lost values.
    Recovering(LocalBoxFuture<'static, ()>),
    /// Waiting for the peers' confirmations.
    Confirming(LocalBoxFuture<'static, Option<Confirmed>>),
}

/// The peers that a response covers, and whether the stage is `applied`.
type Confirmed = (Vec<PeerAt>, bool);

const fn namespace(is_replicated: bool) -> &'static str {
    if is_replicated { replicated::NAMESPACE } else { NAMESPACE }
}

impl Inquiry {
    /// Returns the frames that follow the write on the link, the first time that they are due.
    pub(super) fn take_frames(&mut self) -> Option<Frames> {
        matches!(self.step, Step::Exported).then(|| {
            self.step = Step::InTransit;
            status_request_frame()
        })
    }
}

impl World {
    pub(super) fn drive_inquiry(&mut self, link: &mut Link) {
        let Some(Inquiry { write, sets, step }) = &mut link.inquiry else {
            link.inquiry =
                self.rng.chance(INQUIRY_RATE).then(|| self.begin_inquiry(link.from)).flatten();
            return;
        };
        match step {
            Step::Exporting(reached) => match reached.now_or_never() {
                Some(Some(())) => *step = Step::Exported,
                Some(None) => link.inquiry = None,
                None => {}
            },
            Step::Exported | Step::InTransit => {}
            Step::Recovering(closed) => {
                if self.planted.lacks_ignored || closed.now_or_never().is_some() {
                    *step = Step::Confirming(
                        self.request_confirmations(link.to, namespace(sets.is_some())),
                    );
                }
            }
            Step::Confirming(response) => {
                if let Some(confirmed) = response.now_or_never() {
                    let (peers, is_applied) = confirmed.unwrap_or_default();
                    self.applied += usize::from(is_applied);
                    self.check_applied(*write, link.to.0, &peers);
                    // A restarted gateway's replica may not be synchronised yet.
                    let region = &self.regions[link.to.0];
                    let applications = region.named_peers[region.gateways..].to_vec();
                    for peer in peers.into_iter().filter(|peer| applications.contains(peer)) {
                        self.check_sets_applied(
                            sets.as_deref().unwrap_or_default(),
                            link.to.0,
                            peer,
                        );
                    }
                    link.inquiry = None;
                }
                self.regions[link.to.0].sim.wake(link.to.1);
            }
        }
    }

    pub(super) fn begin_inquiry(&mut self, (from, exporter): (usize, PeerAt)) -> Option<Inquiry> {
        let write = self.writes.iter().rposition(|write| write.region == from)?;
        let [writer, gateway] = [self.writes[write].writer, exporter]
            .map(|peer| Arc::clone(&self.regions[from].importers[peer.0].registry));
        let step = Step::Exporting(Box::pin(async move {
            let token = writer.mailbox().issue().await.ok()?;
            let until =
                gateway.time().now().as_nanos() + u64::try_from(LOG_DELAY.end.as_nanos()).ok()?;
            gateway.mailbox().reach(&token, BootTime::from_nanos(until)).await.ok()
        }));
        let is_replicated =
            self.inquire_replicated.unwrap_or_else(|| self.rng.chance(REPLICATED_RATE));
        let sets = is_replicated.then(|| self.completed_sets((from, self.writes[write].writer)));
        Some(Inquiry { write, sets, step })
    }

    /// Starts recovery if `frame` is the inquiry. All earlier frames have been imported by then.
    pub(super) fn on_inquiry_frame(link: &mut Link, frame: &[u8]) {
        let Some(inquiry) = link.inquiry.as_mut().filter(|_| is_status_request(frame)) else {
            return;
        };
        let (gaps, namespace) = (Arc::clone(&link.gaps), namespace(inquiry.sets.is_some()));
        let mark = gaps.mark();
        let closed = async move { gaps.closed(Some(namespace), mark).await };
        inquiry.step = Step::Recovering(Box::pin(closed));
    }

    /// Makes a gateway request confirmation from the members that it considers live, as a real one
    /// does.
    fn request_confirmations(
        &self,
        (region, gateway): (usize, PeerAt),
        namespace: &'static str,
    ) -> LocalBoxFuture<'static, Option<Confirmed>> {
        let Region { sim, importers, named_peers: names, gateways, config: life, .. } =
            &self.regions[region];
        let importer = importers[gateway.0].clone();
        let state_of = |peer: PeerAt| {
            let mut members = sim.node(gateway).members();
            members
                .find(|(member, _)| member.origin() == sim.node(peer).origin())
                .map(|(_, state)| state)
        };
        let members = sim.live().filter(|&peer| state_of(peer).is_some_and(MemberState::is_live));
        let members: Vec<_> = members.map(|peer| (peer, sim.node(peer).origin().peer)).collect();
        let is_overlooked = |peer: &PeerAt| life.is_strict && state_of(*peer).is_none();
        let overlooked: Vec<_> = names[*gateways..].iter().copied().filter(is_overlooked).collect();
        let is_covered = covers_region(&importer.registry, life.min_members);
        Box::pin(async move {
            is_covered.then_some(())?;
            let ids = members.iter().map(|&(_, id)| id).collect();
            let laggards = importer.laggards(ids, Some(namespace)).await.ok()?;
            let confirmed =
                members.iter().filter(|(_, id)| !laggards.contains(id)).map(|&(peer, _)| peer);
            let overlooked = overlooked.into_iter().filter(|_| laggards.is_empty());
            Some((confirmed.chain(overlooked).collect(), laggards.is_empty()))
        })
    }

    fn check_applied(&mut self, last: usize, region: usize, peers: &[PeerAt]) {
        let (region, writer) = (&self.regions[region], &self.writes[last]);
        let is_covered =
            |write: &&Write| (write.region, write.writer) == (writer.region, writer.writer);
        for &Write { key, version, .. } in self.writes[..=last].iter().filter(is_covered) {
            for peer in peers.iter().filter(|&&peer| region.sim.is_alive(peer)) {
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
