//! Simulated links between regions.
//!
//! A link runs the production exporter and importer, joined by an in-order pipe that delays frames
//! and can stall or break.

use super::operations::Inquired;
use super::*;

/// The exporter's view of its peer's record log.
struct Reader<'a> {
    region: &'a Region,
    at: PeerAt,
    order: &'a mut Order,
    unpacker: &'a mut Unpacker,
    /// Whether log reads are currently delayed.
    is_late: bool,
    /// See [`Region::can_resume_any_cursor`].
    has_all: bool,
}

impl Source for Reader<'_> {
    fn next(&mut self) -> Option<Part> {
        let Region { sim, flushes, .. } = self.region;
        loop {
            if let Some(part) = self.order.next_part() {
                let is_needless = self.has_all && !matches!(part, Part::Batch(..));
                assert!(!is_needless, "unnecessary flush of another region: {part:?}");
                return Some(part);
            }
            if self.is_late {
                return None;
            }
            let question = self.order.question()?;
            let (node, now) = (sim.node(self.at), sim.time_at(self.at));
            self.order.answer(read(node, now, self.unpacker, &flushes[self.at.0], question));
        }
    }

    fn cursor(&self) -> String {
        self.order.cursor().map(ToString::to_string).unwrap_or_default()
    }

    fn catch_up(&mut self) -> usize {
        self.order.catch_up()
    }

    fn caught_up(&self) -> usize {
        self.order.caught_up()
    }
}

/// A one-way link from an exporting gateway to an importing one.
pub(super) struct Link {
    pub(super) from: (usize, PeerAt),
    pub(super) to: (usize, PeerAt),
    /// The third regions whose records are also forwarded.
    pub(super) others: Vec<usize>,
    /// The export state, created once the importer has reported its resume position.
    pub(super) exports: Option<(Order, Unpacker, Exporter)>,
    /// Frames in flight, with their arrival times.
    pub(super) pipe: VecDeque<(Duration, Vec<u8>)>,
    pub(super) task: Option<Task>,
    pub(super) late_until: Duration,
    /// No frame arrives before this time.
    pub(super) stalls_until: Duration,
    /// A freshness request in flight: its arrival time, and the importer's clock when it was sent.
    pub(super) said: Option<(Duration, u64)>,
    /// A freshness request that the exporter is answering.
    pub(super) vouches: Option<(u64, Vouch)>,
    pub(super) gaps: Arc<Gaps>,
    pub(super) compares: Compares,
    pub(super) inquired: Option<Inquired>,
}

impl Link {
    /// Returns whether `importer` has frames from this link that it has yet to publish.
    pub(super) fn is_taking_in(&self, importer: (usize, PeerAt)) -> bool {
        self.to == importer && (self.task.is_some() || !self.pipe.is_empty())
    }
}

impl World {
    /// Opens a link between random gateways of two regions, which also forwards records from
    /// `others`.
    pub(super) fn begin(&mut self, from: usize, to: usize, others: Vec<usize>) {
        let [one, other] = [from, to].map(|region| {
            let region_of = &self.regions[region];
            let at = *self.draw.pick(&region_of.names[..region_of.gateways]);
            region_of.runs(at).then_some((region, at))
        });
        let (Some(from), Some(to)) = (one, other) else { return };
        let importer = self.regions[to.0].importers[to.1.0].clone();
        let region = self.neighbour(from.0, &others);
        let task: Task = Box::pin(async move { Ok(importer.position(&region).await) });
        let (pipe, task, said, vouches) = (VecDeque::new(), Some(task), None, None);
        self.links.push(Link {
            from,
            to,
            others,
            exports: None,
            pipe,
            task,
            late_until: Duration::ZERO,
            stalls_until: Duration::ZERO,
            said,
            vouches,
            gaps: Arc::default(),
            compares: Compares::default(),
            inquired: None,
        });
    }

    pub(super) fn neighbour(&self, from: usize, others: &[usize]) -> Neighbour {
        let name = |region: usize| self.regions[region].name.clone();
        Neighbour { region: name(from), others: others.iter().map(|&other| name(other)).collect() }
    }

    pub(super) fn carry(&mut self) {
        let mut links = take(&mut self.links);
        links.retain_mut(|link| {
            let is_alive = |(region, at): (usize, PeerAt)| self.regions[region].sim.is_alive(at);
            is_alive(link.from) && is_alive(link.to) && self.go_on(link)
        });
        self.links = links;
    }

    /// Advances both ends of a link. Returns false if the link has failed.
    fn go_on(&mut self, link: &mut Link) -> bool {
        let runs = |(region, at): (usize, PeerAt)| self.regions[region].runs(at);
        let (exporter_runs, importer_runs) = (runs(link.from), runs(link.to));
        if importer_runs && !self.take_in(link) {
            return false;
        }
        if exporter_runs {
            self.say(link, importer_runs);
        }
        if exporter_runs && importer_runs && link.exports.is_some() {
            self.compare_values(link);
            self.inquire(link);
        }
        true
    }

    /// Imports the frames that have arrived. Returns false if the importer fails.
    fn take_in(&mut self, link: &mut Link) -> bool {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        loop {
            if let Some(task) = &mut link.task {
                let polled = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                self.regions[to].sim.wake(importer);
                let std::task::Poll::Ready(done) = polled else { break };
                link.task = None;
                let Ok(done) = done else { return false };
                if link.exports.is_none() {
                    let carried = &self.regions[from].importers[exporter.0].carried;
                    let cursor = done.and_then(|text| carried.read_mark(&text));
                    if cursor.is_some() {
                        self.regions[to].importers[importer.0].resume(&link.gaps);
                    }
                    let hasher =
                        self.regions[from].importers[exporter.0].publisher.hasher().clone();
                    let others = self.neighbour(from, &link.others).others;
                    let others = others.iter().map(ToString::to_string).collect();
                    let spaces = self.regions[from].importers[exporter.0].spaces.clone();
                    let mut exports = Exporter::new(
                        spaces,
                        self.regions[to].name.clone(),
                        others,
                        cursor.is_none(),
                    );
                    exports.planted = self.planted;
                    let filter = cursor.into_iter().fold(WatchFilter::all(), WatchFilter::after);
                    let order = Order::new(filter, &hasher);
                    link.exports = Some((order, Unpacker::new(hasher), exports));
                }
            }
            let is_next = |(at, _): &(Duration, _)| (*at).max(link.stalls_until) <= self.now;
            if !link.pipe.front().is_some_and(is_next) {
                break;
            }
            let Some((_, frame)) = link.pipe.pop_front() else { break };
            Self::hear_of_inquiry(link, &frame);
            let into = self.regions[to].importers[importer.0].clone();
            let (neighbour, gaps) = (self.neighbour(from, &link.others), Arc::clone(&link.gaps));
            link.task = Some(Box::pin(async move {
                let taken = into.take_bytes(&neighbour, &gaps, &frame).await;
                taken.map(|_| None).map_err(|error| error.to_string())
            }));
        }
        true
    }

    /// Exports new records and answers freshness requests.
    fn say(&mut self, link: &mut Link, importer_runs: bool) {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        let Some((order, unpacker, exports)) = &mut link.exports else { return };
        // Report a lag, so that all new records are read from the log.
        order.take(WatchBatch::Lagged(1));
        let region = &self.regions[from];
        let carried = Arc::clone(&region.importers[exporter.0].carried);
        if self.draw.chance(LATE) {
            link.late_until = self.now + self.draw.time(SPELLS);
        }
        let is_late = self.now < link.late_until;
        if is_late && order.cursor().is_none() {
            return; // nothing is sent until the log has supplied the starting cursor
        }
        let mut frames = Frames::default();
        for note in region.notes.iter().filter(|_| is_late) {
            if let Note::Applied(at, arrival) = note
                && *at == exporter
            {
                let batch = unpacker.unpack(region.sim.node(exporter), arrival, 0, true);
                exports.say_ahead(&carried, &batch, &mut frames).expect("batch fits in a frame");
            }
        }
        let has_all = region.has_all();
        let mut source = Reader { region, at: exporter, order, unpacker, is_late, has_all };
        if let Some(frames) = link.inquired.as_mut().and_then(Inquired::take_frames) {
            exports.promise(&mut source, frames);
        }
        let may_say = importer_runs && link.said.is_none() && link.vouches.is_none();
        if may_say && self.draw.chance(self.pace(SAYS)) {
            let said = self.regions[to].importers[importer.0].registry.time().now();
            link.said = Some((self.now + self.draw.time(DELAYS), said.as_nanos()));
        }
        if let Some((_, said)) = link.said.take_if(|(at, _)| *at <= self.now) {
            let registry = Arc::clone(&region.importers[exporter.0].registry);
            let age = async move { age_here(&registry).await.ok().flatten() };
            link.vouches = Some((said, Box::pin(age)));
        }
        if let Some((said, age)) = &mut link.vouches {
            let polled = age.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if let std::task::Poll::Ready(age) = polled {
                if let Some(age) = age {
                    let age = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
                    exports.promise(&mut source, fresh(&carried, (*said, age), None));
                    let now = region.importers[exporter.0].registry.time().now();
                    for &other in &link.others {
                        let (known, _) = region.known[exporter.0][other];
                        if known > BootTime::ZERO {
                            let age = now.saturating_since(known).as_nanos();
                            let age = u64::try_from(age).unwrap_or(u64::MAX);
                            let name = self.regions[other].name.as_str();
                            exports.promise(&mut source, fresh(&carried, (*said, age), Some(name)));
                        }
                    }
                }
                link.vouches = None;
            }
        }
        let said = exports.say(&carried, self.now, &mut source, &mut frames);
        assert!(said.is_ok(), "{said:?}");
        let last = link.pipe.back().map_or(self.now, |(at, _)| *at);
        let arrives = last.max(self.now + self.draw.time(DELAYS));
        link.pipe.extend(in_frames(frames).map(|frame| (arrives, frame)));
    }
}
