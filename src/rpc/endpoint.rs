//! The event loop's side of RPC: fragmentation, retransmission and duplicate suppression.
//!
//! The requester periodically polls the responder, and the request fails if the responder goes
//! silent.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use weft_proto::id::{Namespace, Origin, PeerId};
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::handlers::Handlers;
use super::message::{Part, Says};
use super::{BYTES_MAX, YOURSELF};
use crate::mailbox::{Ask, Of};

/// The interval between polls or retransmissions. After `RETRIES_MAX` of them without a reply, the
/// responder is considered gone.
const AGAIN: Duration = Duration::from_millis(200);
const TRIES_MAX: u32 = 5;
/// How long a response is retained for retransmission.
const KEPT: Duration = Duration::from_secs(2);
/// Limits on the number of incoming requests, and on their total size including responses. Beyond
/// them, the oldest responses are evicted first, and then new requests are declined.
const HEARD_MAX: usize = 16_384;
const HEARD_BYTES_MAX: usize = 64 << 20;
/// The number of response fragments sent per poll, and the maximum size of each.
const PACKETS_AT_ONCE: usize = 16;
const PACKET_BYTES_MAX: usize = 4_096;

/// An outgoing request that is waiting for its response.
#[derive(Debug)]
struct Asked {
    ask: Ask,
    got: Vec<u8>,
    /// Whether the responder has replied since the last poll or retransmission.
    is_heard: bool,
    /// Whether the responder is known to have the request.
    is_known: bool,
    tries: u32,
    /// The response offset in the latest poll, from which the responder sends its next burst.
    asked_up_to: usize,
    due: Instant,
}

/// The state of an incoming request.
#[derive(Debug)]
enum Heard {
    /// The request has been received in part.
    Coming(Vec<u8>),
    /// A handler is processing the request, which has this many bytes.
    Asked(usize),
    Answered(Vec<u8>),
}

impl Heard {
    fn bytes(&self) -> usize {
        match self {
            Self::Coming(bytes) | Self::Answered(bytes) => bytes.len(),
            Self::Asked(bytes) => *bytes,
        }
    }
}

/// The incoming and outgoing RPCs in flight on one peer.
#[derive(Debug, Default)]
pub(crate) struct Questions {
    new: Vec<Ask>,
    answers: Vec<(Of, Vec<u8>)>,
    asked: BTreeMap<u64, Asked>,
    /// The last request ID assigned.
    last: u64,
    /// The retry timers of outgoing requests.
    due: BTreeSet<(Instant, u64)>,
    heard: BTreeMap<Of, (Namespace, Heard)>,
    heard_bytes: usize,
    /// Completed and partly received requests with their eviction times, oldest first.
    kept: VecDeque<(Instant, Of)>,
}

impl Questions {
    pub(crate) fn ask(&mut self, ask: Ask) {
        self.new.push(ask);
    }

    pub(crate) fn answer(&mut self, of: Of, answer: Vec<u8>) {
        self.answers.push((of, answer));
    }

    /// Sends new requests and responses, and runs timers. Call this before sending packets.
    pub(crate) fn drive(&mut self, node: &mut Node, handlers: &Handlers, now: Instant) {
        let own = node.origin();
        for ask in std::mem::take(&mut self.new) {
            self.last = self.last.max(first_number(node)) + 1;
            let due = now + AGAIN;
            if ask.to == own.peer {
                let (of, bytes) = ((own, self.last), ask.question.clone());
                handlers.dispatch(&ask.namespace, of, bytes);
            } else {
                say_question(node, self.last, &ask);
                self.due.insert((due, self.last));
            }
            let (got, is_heard, is_known, tries, asked_up_to) = (Vec::new(), false, false, 0, 0);
            let asked = Asked { ask, got, is_heard, is_known, tries, asked_up_to, due };
            self.asked.insert(self.last, asked);
        }
        for (of, answer) in std::mem::take(&mut self.answers) {
            if of.0 == own {
                if let Some(asked) = self.asked.remove(&of.1) {
                    let _ = asked.ask.answer.send(answer);
                }
                continue;
            }
            let Some((name, heard)) = self.heard.get_mut(&of) else { continue };
            say_answer(node, of, name, &answer, 0);
            self.heard_bytes = self.heard_bytes - heard.bytes() + answer.len();
            *heard = Heard::Answered(answer);
            self.kept.push_back((now + KEPT, of));
        }
        while let Some(&(until, of)) = self.kept.front()
            && (until <= now || self.heard_bytes > HEARD_BYTES_MAX)
        {
            self.kept.pop_front();
            self.forget(of);
        }
        while let Some(&(due, number)) = self.due.first()
            && due <= now
        {
            self.due.remove(&(due, number));
            self.ask_again(node, number, now);
        }
    }

    /// Returns the time of the next retry.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(due, _)| due)
    }

    fn forget(&mut self, of: Of) {
        // The request may have been received again and be with its handler.
        if let Some((_, heard)) = self.heard.get(&of)
            && !matches!(heard, Heard::Asked(_))
        {
            self.heard_bytes -= heard.bytes();
            self.heard.remove(&of);
        }
    }

    fn ask_again(&mut self, node: &mut Node, number: u64, now: Instant) {
        let Some(asked) = self.asked.get_mut(&number) else { return };
        asked.tries = if asked.is_heard { 0 } else { asked.tries + 1 };
        asked.is_heard = false;
        // The caller has given up, or the responder is unreachable.
        if asked.ask.answer.is_closed() || asked.tries > TRIES_MAX {
            self.asked.remove(&number);
            return;
        }
        if asked.is_known {
            asked.go_on(node, number);
        } else {
            say_question(node, number, &asked.ask);
        }
        asked.due = now + AGAIN;
        self.due.insert((asked.due, number));
    }

    /// Handles a message from a member. Returns `false` if it is not an RPC message.
    pub(crate) fn heard(
        &mut self,
        node: &mut Node,
        handlers: &Handlers,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        let (name, says) = match Says::read(bytes) {
            Ok(Some(says)) => says,
            Ok(None) => return false,
            Err(_) => return true,
        };
        match says {
            Says::Asks(part) => self.hear_question(node, handlers, (from, name, part), now),
            Says::Answers(part) => self.hear_answer(node, from, part),
            Says::Has { number, bytes } => match self.heard.get(&(from, number)) {
                Some((_, heard)) => say_more(node, (from, number), &name, heard, bytes),
                None => say(node, from.peer, &name, &Says::Unknown { number }),
            },
            Says::Unknown { number } => {
                if let Some(asked) = self.asked.get_mut(&number)
                    && asked.ask.to == from.peer
                {
                    (asked.is_known, asked.asked_up_to) = (false, 0);
                    asked.got.clear();
                }
            }
        }
        true
    }

    fn hear_question(
        &mut self,
        node: &mut Node,
        handlers: &Handlers,
        (from, name, part): (Origin, Namespace, Part<'_>),
        now: Instant,
    ) {
        let of = (from, part.number);
        if !self.heard.contains_key(&of) {
            while self.heard.len() >= HEARD_MAX
                && let Some((_, oldest)) = self.kept.pop_front()
            {
                self.forget(oldest);
            }
            if self.heard.len() >= HEARD_MAX || part.whole as usize > BYTES_MAX {
                return say_answer(node, of, &name, YOURSELF, 0);
            }
            if part.offset > 0 || !part.add_to(&mut Vec::new()) {
                return; // the requester will retransmit the first fragment
            }
            self.heard.insert(of, (name.clone(), Heard::Coming(Vec::new())));
            self.kept.push_back((now + KEPT, of));
        }
        let Some((_, heard)) = self.heard.get_mut(&of) else { return };
        let Heard::Coming(got) = heard else { return say_more(node, of, &name, heard, 0) };
        if part.add_to(got) {
            self.heard_bytes += part.bytes.len();
        }
        if got.is_empty() || got.len() < part.whole as usize {
            return;
        }
        let bytes = std::mem::take(got);
        *heard = Heard::Asked(bytes.len());
        handlers.dispatch(&name, of, bytes);
    }

    fn hear_answer(&mut self, node: &mut Node, from: Origin, part: Part<'_>) {
        let Some(asked) = self.asked.get_mut(&part.number) else { return };
        if asked.ask.to != from.peer {
            return;
        }
        (asked.is_heard, asked.is_known) = (true, true);
        if !part.add_to(&mut asked.got) {
            return;
        }
        if asked.got.len() < part.whole as usize {
            if asked.got.len() >= asked.asked_up_to + PACKETS_AT_ONCE * part.bytes.len() {
                asked.go_on(node, part.number);
            }
            return;
        }
        if let Some(asked) = self.asked.remove(&part.number) {
            self.due.remove(&(asked.due, part.number));
            // The caller may have given up.
            let _ = asked.ask.answer.send(asked.got);
        }
    }
}

impl Asked {
    /// Polls for the rest of the response.
    fn go_on(&mut self, node: &mut Node, number: u64) {
        self.asked_up_to = self.got.len();
        let bytes = u32::try_from(self.got.len()).expect("invariant: at most BYTES_MAX");
        say(node, self.ask.to, &self.ask.namespace, &Says::Has { number, bytes });
    }
}

/// Returns the random base of this process's request IDs, which leaves the top bit free for growth.
///
/// Responses are addressed by peer name, so one meant for a previous process can arrive here. If
/// its ID matched, it could be taken for the value of an unrelated key.
fn first_number(node: &Node) -> u64 {
    let random = node.config().sender.first_chunk().expect("invariant: a sender ID has 16 bytes");
    u64::from_le_bytes(*random) >> 1
}

/// Sends a message, unreliably.
fn say(node: &mut Node, to: PeerId, name: &Namespace, says: &Says<'_>) {
    node.send_holding(to, &says.bytes(name.as_str()));
}

/// Splits `payload` into fragments, starting at offset `from`.
fn parts<'a>(
    node: &Node,
    to: PeerId,
    number: u64,
    text: &'a [u8],
    from: usize,
) -> impl Iterator<Item = Part<'a>> + use<'a> {
    let most = node.holding_bytes_max(to).saturating_sub(Part::HEAD_BYTES);
    let most = most.clamp(1, PACKET_BYTES_MAX);
    let in_32 = |len: usize| u32::try_from(len).expect("invariant: at most BYTES_MAX");
    let whole = in_32(text.len());
    let chunks = text.get(from..).unwrap_or_default().chunks(most).enumerate();
    chunks.map(move |(at, bytes)| Part { number, offset: in_32(from + at * most), whole, bytes })
}

fn say_question(node: &mut Node, number: u64, ask: &Ask) {
    for part in parts(node, ask.to, number, &ask.question, 0) {
        say(node, ask.to, &ask.namespace, &Says::Asks(part));
    }
}

fn say_answer(node: &mut Node, of: Of, name: &Namespace, answer: &[u8], from: usize) {
    for part in parts(node, of.0.peer, of.1, answer, from).take(PACKETS_AT_ONCE) {
        say(node, of.0.peer, name, &Says::Answers(part));
    }
}

/// Sends the next fragments of the response, or an empty one if the response is not ready.
fn say_more(node: &mut Node, of: Of, name: &Namespace, heard: &Heard, from: u32) {
    if let Heard::Answered(answer) = heard {
        return say_answer(node, of, name, answer, from as usize);
    }
    let at_it = Part { number: of.1, offset: 0, whole: 0, bytes: &[] };
    say(node, of.0.peer, name, &Says::Answers(at_it));
}
