//! Simulated links between real gateways.
//!
//! A link terminates the encrypted connection of each gateway, so that it can inspect, delay and
//! lose single frames.

use std::collections::VecDeque;
use std::mem::{replace, take};
use std::time::Duration;

use super::broker::BrokerPath;
use super::{LINK_DELAY, NAMESPACE, World};
use crate::region::simulated::{FrameKind, RemoteEnd};
use crate::sim::options::PeerAt;

/// The fraction of links with a small buffer, behind which exporters build a backlog. A link reads
/// its buffer once per tick, unless it has stalled.
const NARROW_RATE: f64 = 0.5;
const NARROW_BUFFER_BYTES: usize = 128;

/// A connection between two gateways, each given by its region and process.
pub(super) struct Link {
    pub(super) ends: [(usize, PeerAt); 2],
    /// The frames from each end.
    pub(super) directions: [Direction; 2],
    remotes: [RemoteEnd; 2],
}

#[derive(Default)]
pub(super) struct Direction {
    /// Frames in flight, with their arrival times.
    pub(super) pipe: VecDeque<(Duration, Vec<u8>)>,
    /// No frame is read or arrives before this time.
    pub(super) stalled_until: Duration,
    /// The way that frames take before they enter `pipe`, in a run over a broker.
    broker: Option<BrokerPath>,
    /// Whether the receiver has subscribed without a cursor, and awaits its first flush.
    awaits_flush: bool,
}

impl Link {
    pub(super) fn joins(&self, one: usize, other: usize) -> bool {
        [[one, other], [other, one]].contains(&self.ends.map(|(region, _)| region))
    }

    /// Returns whether frames are on their way to `gateway`.
    pub(super) fn is_importing(&self, gateway: (usize, PeerAt)) -> bool {
        (0..2).any(|side| self.ends[side] == gateway && !self.directions[1 - side].pipe.is_empty())
    }
}

impl World {
    /// Connects random gateways of two regions, if they are running.
    pub(super) fn open_link(&mut self, one: usize, other: usize) {
        let ends = [one, other].map(|index| {
            let region = &self.regions[index];
            (index, *self.rng.pick(&region.named_peers[..region.gateways]))
        });
        self.connect(ends);
    }

    pub(super) fn connect(&mut self, ends: [(usize, PeerAt); 2]) {
        let [Some(one), Some(other)] = ends.map(|(index, peer)| self.regions[index].gateway(peer))
        else {
            return;
        };
        let names = ends.map(|(index, _)| self.regions[index].name.as_str());
        let is_narrow = self.regions[ends[0].0].config.has_narrow_links
            || !self.is_healed && self.rng.chance(NARROW_RATE);
        let buffer_bytes = if is_narrow { NARROW_BUFFER_BYTES } else { usize::MAX };
        let remotes = [(one, names[1]), (other, names[0])]
            .map(|(gateway, remote)| gateway.connect(remote, &self.still, buffer_bytes));
        let directions = [(); 2].map(|()| {
            let broker = self.broker.as_mut().map(|faults| faults.open(self.now, self.is_healed));
            Direction { broker, ..Direction::default() }
        });
        self.links.push(Link { ends, directions, remotes });
    }

    pub(super) fn drive_links(&mut self) {
        let mut links = take(&mut self.links);
        links.retain_mut(|link| (0..2).all(|side| self.forward(link, side).is_some()));
        self.links = links;
    }

    /// Moves the frames from one end towards the other. Returns `None` once the link has closed.
    fn forward(&mut self, link: &mut Link, side: usize) -> Option<()> {
        let ends = [link.ends[side], link.ends[1 - side]];
        let [from, to] = ends.map(|(index, _)| &self.regions[index]);
        let last = link.directions[side].pipe.back().map_or(self.now, |(arrival, _)| *arrival);
        let (mut arrival, stalled_until) = (last, link.directions[side].stalled_until);
        while self.now >= stalled_until
            && let Some(frame) = link.remotes[side].receive().ok()?
        {
            let kind = FrameKind::of(&frame, NAMESPACE);
            if let FrameKind::Subscribe { has_cursor } = kind {
                link.directions[1 - side].awaits_flush = !has_cursor;
            }
            let direction = &mut link.directions[side];
            let is_due = kind == FrameKind::Flush && replace(&mut direction.awaits_flush, false);
            if kind == FrameKind::Flush && !is_due && from.can_resume_any_cursor() {
                self.findings.push(format!("unnecessary flush of {} by {}", to.name, from.name));
            }
            if to.is_unlisted() {
                let path = if kind == FrameKind::AntiEntropy { "anti-entropy" } else { "a frame" };
                self.wiretap.inspect(path, &to.name, &frame);
            }
            // Frames that are sent together can arrive apart, as the packets of a segment do.
            arrival = arrival.max(self.now + self.rng.time(LINK_DELAY));
            match &mut direction.broker {
                Some(path) => path.push(&frame),
                None => direction.pipe.push_back((arrival, frame)),
            }
        }
        let Direction { pipe, broker, .. } = &mut link.directions[side];
        if let Some(path) = broker {
            let runs = [from.is_running(ends[0].1), to.is_running(ends[1].1)];
            path.advance(self.now, runs, stalled_until, pipe).then_some(())?;
        }
        while pipe.front().is_some_and(|(at, _)| (*at).max(stalled_until) <= self.now)
            && let Some((_, frame)) = pipe.pop_front()
        {
            link.remotes[1 - side].send(&frame).ok()?;
        }
        Some(())
    }
}
