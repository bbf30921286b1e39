//! Simulated links between regions.
//!
//! A link runs the production exporter and importer, joined by an in-order pipe that delays frames
//! and can stall or break.

use super::*;
use crate::bugs::Bug;

/// The exporter's view of its peer's record log.
struct LogReader<'a> {
    region: &'a Region,
    peer: PeerAt,
    order: &'a mut Sequencer,
    unpacker: &'a mut Unpacker,
    /// Whether log reads are currently delayed.
    is_delayed: bool,
    /// See [`Region::can_resume_any_cursor`].
    can_resume: bool,
}

impl Source for LogReader<'_> {
    fn next(&mut self) -> Option<Chunk> {
        let Region { sim, flushes, .. } = self.region;
        loop {
            if let Some(part) = self.order.next_chunk() {
                let is_unnecessary = self.can_resume && !matches!(part, Chunk::Batch(..));
                assert!(!is_unnecessary, "unnecessary flush of another region: {part:?}");
                return Some(part);
            }
            if self.is_delayed {
                return None;
            }
            let request = self.order.poll_request()?;
            let (node, now) = (sim.node(self.peer), sim.time_at(self.peer));
            self.order.handle_page(read_page(
                node,
                now,
                self.unpacker,
                &flushes[self.peer.0],
                request,
            ));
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

impl Link {
    /// Returns whether `importer` has frames from this link that it has yet to publish.
    pub(super) fn is_importing(&self, importer: (usize, PeerAt)) -> bool {
        self.to == importer && (self.task.is_some() || !self.pipe.is_empty())
    }
}

impl World {
    /// Opens a link between random gateways of two regions, which also forwards records from
    /// `others`.
    pub(super) fn open_link(&mut self, from: usize, to: usize, others: Vec<usize>) {
        let [exporter, importer] = [from, to].map(|region| {
            let state = &self.regions[region];
            let peer = *self.rng.pick(&state.named_peers[..state.gateways]);
            state.is_running(peer).then_some((region, peer))
        });
        let (Some(from), Some(to)) = (exporter, importer) else { return };
        let importer = self.regions[to.0].importers[to.1.0].clone();
        let region = self.neighbour(from.0, &others);
        let task: ImportTask = Box::pin(async move { Ok(importer.resume_cursor(&region).await) });
        let (pipe, task, freshness_request, freshness_response) =
            (VecDeque::new(), Some(task), None, None);
        self.links.push(Link {
            from,
            to,
            others,
            exports: None,
            pipe,
            broker: self.broker.as_mut().map(|faults| faults.open(self.now, self.is_healed)),
            task,
            log_delayed_until: Duration::ZERO,
            stalled_until: Duration::ZERO,
            freshness_request,
            freshness_response,
            gaps: Arc::default(),
            anti_entropy: AntiEntropy::default(),
            inquiry: None,
        });
    }

    pub(super) fn neighbour(&self, from: usize, others: &[usize]) -> Neighbour {
        let name = |region: usize| self.regions[region].name.clone();
        Neighbour { region: name(from), relayed: others.iter().map(|&other| name(other)).collect() }
    }

    pub(super) fn drive_links(&mut self) {
        let mut links = take(&mut self.links);
        links.retain_mut(|link| {
            let is_alive =
                |(region, peer): (usize, PeerAt)| self.regions[region].sim.is_alive(peer);
            is_alive(link.from) && is_alive(link.to) && self.drive_link(link)
        });
        self.links = links;
    }

    /// Advances both ends of a link. Returns false if the link has failed.
    fn drive_link(&mut self, link: &mut Link) -> bool {
        let is_running = |(region, peer): (usize, PeerAt)| self.regions[region].is_running(peer);
        let (exporter_runs, importer_runs) = (is_running(link.from), is_running(link.to));
        if let Some(path) = &mut link.broker {
            let runs = [exporter_runs, importer_runs];
            if !path.advance(self.now, runs, link.stalled_until, &mut link.pipe) {
                return false;
            }
        }
        if importer_runs && !self.import(link) {
            return false;
        }
        if exporter_runs {
            self.export(link, importer_runs);
        }
        if exporter_runs && importer_runs && link.exports.is_some() {
            self.drive_anti_entropy(link);
            self.drive_inquiry(link);
        }
        true
    }

    /// Imports the frames that have arrived. Returns false if the importer fails.
    fn import(&mut self, link: &mut Link) -> bool {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        loop {
            if let Some(task) = &mut link.task {
                let polled = task.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                self.regions[to].sim.wake(importer);
                let std::task::Poll::Ready(result) = polled else { break };
                link.task = None;
                let Ok(result) = result else { return false };
                if link.exports.is_none() {
                    let carried = &self.regions[from].importers[exporter.0].carried;
                    let cursor = result.and_then(|text| carried.parse_cursor(&text));
                    if cursor.is_some() {
                        self.regions[to].importers[importer.0].resume(&link.gaps);
                    }
                    let hasher =
                        self.regions[from].importers[exporter.0].publisher.hasher().clone();
                    let others = self.neighbour(from, &link.others).relayed;
                    let others = others.iter().map(ToString::to_string).collect();
                    let spaces = self.regions[from].importers[exporter.0].replicas.clone();
                    let mut exports = Exporter::new(
                        spaces,
                        self.regions[to].name.clone(),
                        others,
                        cursor.is_none(),
                    );
                    exports.bugs = self.planted.bugs();
                    exports.bugs.add(Bug::ValuesTransit, self.regions[from].config.values_transit);
                    let filter = cursor.into_iter().fold(WatchFilter::all(), WatchFilter::after);
                    let order = Sequencer::new(filter, &hasher);
                    link.exports = Some((order, Unpacker::new(hasher), exports));
                }
            }
            let has_arrived = |(arrival_time, _): &(Duration, _)| {
                (*arrival_time).max(link.stalled_until) <= self.now
            };
            if !link.pipe.front().is_some_and(has_arrived) {
                break;
            }
            let Some((_, frame)) = link.pipe.pop_front() else { break };
            Self::on_inquiry_frame(link, &frame);
            let importer_handle = self.regions[to].importers[importer.0].clone();
            let (neighbour, gaps) = (self.neighbour(from, &link.others), Arc::clone(&link.gaps));
            link.task = Some(Box::pin(async move {
                let result = importer_handle.import_bytes(&neighbour, &gaps, &frame).await;
                result.map(|_| None).map_err(|error| error.to_string())
            }));
        }
        true
    }

    /// Exports new records and answers freshness requests.
    fn export(&mut self, link: &mut Link, importer_runs: bool) {
        let ((from, exporter), (to, importer)) = (link.from, link.to);
        let Some((order, unpacker, exports)) = &mut link.exports else { return };
        // Report a lag, so that all new records are read from the log.
        order.handle_broadcast(WatchBatch::Lagged(1));
        let region = &self.regions[from];
        let carried = Arc::clone(&region.importers[exporter.0].carried);
        if self.rng.chance(LOG_DELAY_RATE) {
            link.log_delayed_until = self.now + self.rng.time(LOG_DELAY);
        }
        let is_delayed = self.now < link.log_delayed_until;
        if is_delayed && order.cursor().is_none() {
            return; // nothing is sent until the log has supplied the starting cursor
        }
        let mut frames = Frames::default();
        for note in region.notes.iter().filter(|_| is_delayed) {
            if let Note::Applied(peer, arrival) = note
                && *peer == exporter
            {
                let batch = unpacker.unpack(region.sim.node(exporter), arrival, 0, true);
                exports
                    .encode_high_priority(&carried, &batch, &mut frames)
                    .expect("batch fits in a frame");
            }
        }
        let can_resume = region.can_resume_any_cursor();
        let mut source =
            LogReader { region, peer: exporter, order, unpacker, is_delayed, can_resume };
        if let Some(frames) = link.inquiry.as_mut().and_then(Inquiry::take_frames) {
            exports.push_barrier(&mut source, frames);
        }
        let may_request =
            importer_runs && link.freshness_request.is_none() && link.freshness_response.is_none();
        if may_request && self.rng.chance(self.rate_per_tick(FRESHNESS_REQUEST_RATE)) {
            let requested_at = self.regions[to].importers[importer.0].registry.time().now();
            link.freshness_request =
                Some((self.now + self.rng.time(LINK_DELAY), requested_at.as_nanos()));
        }
        if let Some((_, requested_at)) =
            link.freshness_request.take_if(|(arrival_time, _)| *arrival_time <= self.now)
        {
            let registry = Arc::clone(&region.importers[exporter.0].registry);
            let min_members = region.config.min_members;
            let age = async move { local_age(&registry, min_members).await.ok().flatten() };
            link.freshness_response = Some((requested_at, Box::pin(age)));
        }
        if let Some((requested_at, age)) = &mut link.freshness_response {
            let polled = age.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            if let std::task::Poll::Ready(age) = polled {
                if let Some(age) = age {
                    let age = u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
                    exports.push_barrier(
                        &mut source,
                        freshness_frame(&carried, (*requested_at, age), None),
                    );
                    let now = region.importers[exporter.0].registry.time().now();
                    for &other in &link.others {
                        let (watermark, _) = region.watermarks[exporter.0][other];
                        if watermark > BootTime::ZERO {
                            let age = now.saturating_since(watermark).as_nanos();
                            let age = u64::try_from(age).unwrap_or(u64::MAX);
                            let name = self.regions[other].name.as_str();
                            exports.push_barrier(
                                &mut source,
                                freshness_frame(&carried, (*requested_at, age), Some(name)),
                            );
                        }
                    }
                }
                link.freshness_response = None;
            }
        }
        let result = exports.encode(&carried, self.now, &mut source, &mut frames);
        assert!(result.is_ok(), "{result:?}");
        let last = link.pipe.back().map_or(self.now, |(arrival_time, _)| *arrival_time);
        let arrival_time = last.max(self.now + self.rng.time(LINK_DELAY));
        for frame in split_frames(frames) {
            if self.regions[to].is_unlisted() {
                self.wiretap.inspect("a frame", &self.regions[to].name, &frame);
            }
            match &mut link.broker {
                Some(path) => path.push(&frame),
                None => link.pipe.push_back((arrival_time, frame)),
            }
        }
    }
}
