//! Links over a simulated broker, which loses, repeats, reorders and stalls messages.
//!
//! The exporter's frames pass through the two ends of a production pipe. Independently of the pipe,
//! this module checks that the importer reads a prefix of what was written, that no more than a
//! window is unread, and that an end notices silence. It panics on a violation.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use super::LINK_DELAY;
use crate::bugs::PipeBug;
use crate::region::{End, Pipe, PipeId, PipeMessage, WINDOW_BYTES};
use crate::sim::rng::Draw;

const EXPORTER: usize = 0;
const IMPORTER: usize = 1;
/// The documented limit on silence.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The extra delay of a reordered or repeated message.
const EXTRA_DELAY: Range<Duration> = Duration::from_millis(1)..Duration::from_secs(1);
/// The per-tick probability that the importer stops reading, and for how long.
const BUSY_RATE: f64 = 0.001;
const BUSY: Range<Duration> = Duration::from_millis(10)..Duration::from_secs(2);

/// The probabilities of a message's faults.
#[derive(Clone, Copy, Default)]
struct Rates {
    loss: f64,
    duplication: f64,
    reordering: f64,
    /// The sender's queue is full.
    refusal: f64,
}

/// The broker of one run. It has its own generator, so a seed draws the same regions without it.
pub(super) struct BrokerFaults {
    rng: Draw,
    rates: Rates,
    bug: Option<PipeBug>,
}

impl BrokerFaults {
    pub(super) fn new(seed: u64, bug: Option<PipeBug>) -> Self {
        let mut rng = Draw::new(seed).fork();
        let rates = Rates {
            loss: *rng.pick(&[0.0, 0.005, 0.05]),
            duplication: *rng.pick(&[0.0, 0.3]),
            reordering: *rng.pick(&[0.0, 0.005, 0.05]),
            refusal: *rng.pick(&[0.0, 0.2]),
        };
        Self { rng, rates, bug }
    }

    /// Opens a pipe from either side. Small windows make the workload run out of credit.
    pub(super) fn open(&mut self, now: Duration, is_healed: bool) -> BrokerPath {
        let mut rng = self.rng.fork();
        let (rates, window) = if is_healed {
            (Rates::default(), WINDOW_BYTES)
        } else {
            (self.rates, *rng.pick(&[256, 4_096, WINDOW_BYTES]))
        };
        let dialler = rng.below(2);
        let mut path = BrokerPath {
            ends: [None, None],
            network: Network::new(rng, rates),
            window,
            is_healed,
            bug: self.bug,
            heard_at: [now; 2],
            busy_until: now,
            stream: Vec::new(),
            sent: 0,
            read: 0,
            partial: Vec::new(),
        };
        path.create_end(dialler, None, now);
        path
    }
}

/// The messages in flight to each end.
struct Network {
    rng: Draw,
    rates: Rates,
    /// By arrival time and order of sending.
    in_flight: [BTreeMap<(Duration, u64), Vec<u8>>; 2],
    /// The arrival time of the last message that kept its order.
    last_arrival: [Duration; 2],
    messages: u64,
}

impl Network {
    fn new(rng: Draw, rates: Rates) -> Self {
        let (in_flight, last_arrival) = Default::default();
        Self { rng, rates, in_flight, last_arrival, messages: 0 }
    }

    /// Returns `false` if the message is refused.
    fn send(&mut self, now: Duration, to: usize, message: PipeMessage<'_>) -> bool {
        let Self { rng, rates, .. } = self;
        if rng.chance(rates.refusal) {
            return false;
        }
        let in_order = self.last_arrival[to].max(now + rng.time(LINK_DELAY));
        self.last_arrival[to] = in_order;
        let late = in_order + rng.time(EXTRA_DELAY);
        let arrival = if rng.chance(rates.reordering) { late } else { in_order };
        let original = (!rng.chance(rates.loss)).then_some(arrival);
        for arrival in original.into_iter().chain(rng.chance(rates.duplication).then_some(late)) {
            self.messages += 1;
            self.in_flight[to].insert((arrival, self.messages), message.encode());
        }
        true
    }

    fn receive(&mut self, now: Duration, to: usize) -> Option<Vec<u8>> {
        let first = self.in_flight[to].first_entry()?;
        (first.key().0 <= now).then(|| first.remove())
    }
}

/// The pipe of one link, and the checker's record of it.
pub(super) struct BrokerPath {
    /// The accepting end exists once the request to open it has arrived.
    ends: [Option<Pipe>; 2],
    network: Network,
    window: usize,
    is_healed: bool,
    bug: Option<PipeBug>,
    /// When a message last arrived at each end.
    heard_at: [Duration; 2],
    busy_until: Duration,
    /// All exported frames with length prefixes, and how many bytes have been sent and read.
    stream: Vec<u8>,
    sent: usize,
    read: usize,
    /// The bytes read since the last complete frame.
    partial: Vec<u8>,
}

impl BrokerPath {
    /// Queues an exported frame.
    pub(super) fn push(&mut self, frame: &[u8]) {
        self.stream.extend(frame.len().to_be_bytes());
        self.stream.extend_from_slice(frame);
    }

    /// Advances the ends whose processes run, and appends the frames that the importer reads to
    /// `frames`. Returns `false` once the importer knows that the pipe has ended, or will never
    /// learn of the pipe.
    pub(super) fn advance(
        &mut self,
        now: Duration,
        runs: [bool; 2],
        stalled_until: Duration,
        frames: &mut VecDeque<(Duration, Vec<u8>)>,
    ) -> bool {
        for side in [EXPORTER, IMPORTER].into_iter().filter(|&side| runs[side]) {
            while now >= stalled_until
                && let Some(body) = self.network.receive(now, side)
            {
                self.deliver(now, side, &body);
            }
            if side == EXPORTER {
                self.write(now);
            } else {
                self.read(now, frames);
            }
            let Some(pipe) = &mut self.ends[side] else { continue };
            pipe.handle_timeout(now);
            if let Some(message) = pipe.poll_control(now) {
                self.network.send(now, 1 - side, message);
            }
            let is_silent = now > self.heard_at[side] + SILENCE_MAX;
            assert!(!is_silent || pipe.end().is_some(), "a silent pipe is still open");
            assert_ne!(pipe.end(), Some(End::Overrun), "the sender exceeded its credit");
            assert!(!self.is_healed || pipe.end().is_none(), "a pipe ended without a fault");
        }
        let end = self.ends[IMPORTER].as_ref().or_else(|| self.ends[EXPORTER].as_ref());
        end.is_some_and(|pipe| pipe.end().is_none()) || !frames.is_empty()
    }

    fn create_end(&mut self, side: usize, remote: Option<PipeId>, now: Duration) {
        let mut pipe = Pipe::new(PipeId::MIN.saturating_add(side as u64), remote, self.window, now);
        pipe.bug = self.bug;
        self.ends[side] = Some(pipe);
    }

    fn deliver(&mut self, now: Duration, side: usize, body: &[u8]) {
        let message = PipeMessage::decode(body).expect("a message decodes");
        self.heard_at[side] = now;
        if let Some(pipe) = &mut self.ends[side] {
            pipe.handle_message(now, message);
        } else if let PipeMessage::Open { from } = message {
            self.create_end(side, Some(from), now);
        }
    }

    fn write(&mut self, now: Duration) {
        let Some(pipe) = &mut self.ends[EXPORTER] else { return };
        while let len @ 1.. = pipe.write(now, &self.stream[self.sent..], |message| {
            self.network.send(now, IMPORTER, message)
        }) {
            self.sent += len;
        }
        assert!(self.sent <= self.read + self.window, "the sender exceeded its credit");
    }

    fn read(&mut self, now: Duration, frames: &mut VecDeque<(Duration, Vec<u8>)>) {
        if !self.is_healed && self.network.rng.chance(BUSY_RATE) {
            self.busy_until = now + self.network.rng.time(BUSY);
        }
        let Some(pipe) = self.ends[IMPORTER].as_mut().filter(|_| now >= self.busy_until) else {
            return;
        };
        let mut buffer = [0; 1_000];
        while let len @ 1.. = pipe.read(&mut buffer) {
            let is_next = self.stream[self.read..self.sent].starts_with(&buffer[..len]);
            assert!(is_next, "the bytes read differ from the bytes written");
            self.read += len;
            self.partial.extend_from_slice(&buffer[..len]);
        }
        while let Some((len, rest)) = self.partial.split_first_chunk()
            && let Some((frame, rest)) = rest.split_at_checked(usize::from_be_bytes(*len))
        {
            frames.push_back((now, frame.to_vec()));
            self.partial = rest.to_vec();
        }
    }
}
