//! Request/response RPC between peers, over unreliable packets.
//!
//! A request concerns one namespace and is dispatched to its cache. Requests and responses are
//! fragmented to fit packets. The requester periodically polls the responder, and the request fails
//! if the responder goes silent. The node's driver calls this service once per iteration, together
//! with the token service.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_cache::BootTime;
use weft_proto::error::DropReason;
use weft_proto::id::{Namespace, Origin, PeerId};
use weft_proto::limits::NAMESPACE_BYTES_MAX;
use weft_proto::node::Node;
use weft_proto::time::Instant;
use weft_proto::wire::bytes::{Reader, Write as _};

use crate::loading::any_load;
use crate::mailbox::{Request, TokenRequests, Who};
use crate::registry::Registry;

/// Questions and answers that are longer are not carried.
pub(super) const BYTES_MAX: usize = 1 << 20;
/// Nobody answers questions about the namespace here.
pub(super) const NOBODY: &[u8] = &[0];
/// Somebody would, but not this one now: the asker is to see for itself.
pub(super) const YOURSELF: &[u8] = &[1];

/// What is asked about this name is a token: every peer answers when it has reached that, or has waited for so long.
const TOKENS: &str = "weft.tokens";
const TOKEN_PATIENCE: Duration = Duration::from_secs(1);
pub(super) const REACHED: &[u8] = &[2];
/// A request with this name lists namespaces, separated by spaces. The response is [`REACHED`]
/// unless a replica of one of them may lack values. Peers of `b31bfee` respond with [`NOBODY`].
const REPLICAS: &str = "weft.replicas";

/// After so long without a word whoever waits asks again, and after so many times without any the other one counts as gone.
const AGAIN: Duration = Duration::from_millis(200);
const TRIES_MAX: u32 = 5;
/// For how long an answer is kept, in case that some of it gets lost.
const KEPT: Duration = Duration::from_secs(2);
/// Questions of others that are known at a time, and the bytes of all of them and of their answers. Beyond it the oldest answers
/// are forgotten, and then questions refused.
const HEARD_MAX: usize = 16_384;
const HEARD_BYTES_MAX: usize = 64 << 20;
/// Packets of an answer that are sent at a time, and bytes in each.
const PACKETS_AT_ONCE: usize = 16;
const PACKET_BYTES_MAX: usize = 4_096;
/// Kinds of messages; those below are the holders'.
const ASKS: u8 = 12;
const ANSWERS: u8 = 13;
const HAS: u8 = 14;
const UNKNOWN: u8 = 15;

/// What one peer says to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Says<'a> {
    /// A part of a question.
    Asks(Part<'a>),
    /// A part of its answer. Of an answer without any bytes: I'm at it.
    Answers(Part<'a>),
    /// So many bytes of the answer are here: go on.
    Has { number: u64, bytes: u32 },
    /// There is no such question.
    Unknown { number: u64 },
}

/// A part of a question or an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part<'a> {
    /// The asker's number for the question.
    number: u64,
    offset: u32,
    /// Bytes of all parts.
    whole: u32,
    bytes: &'a [u8],
}

impl Part<'_> {
    /// Of each message, with the namespace's name.
    const HEAD_BYTES: usize = 1 + NAMESPACE_BYTES_MAX + 1 + 8 + 4 + 4;

    fn put(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u32(self.offset);
        out.put_u32(self.whole);
        out.extend_from_slice(self.bytes);
    }

    /// The next part, if this one follows what is here.
    fn add_to(&self, got: &mut Vec<u8>) -> bool {
        let follows = got.len() == self.offset as usize && !self.bytes.is_empty();
        let fits = got.len() + self.bytes.len() <= self.whole as usize;
        let is_next = follows && fits && self.whole as usize <= BYTES_MAX;
        if is_next {
            got.extend_from_slice(self.bytes);
        }
        is_next
    }
}

impl<'a> Says<'a> {
    fn bytes(&self, name: &str) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(name.len()).expect("invariant: a namespace's name"));
        out.extend_from_slice(name.as_bytes());
        match self {
            Self::Asks(part) => {
                out.put_u8(ASKS);
                part.put(&mut out);
            }
            Self::Answers(part) => {
                out.put_u8(ANSWERS);
                part.put(&mut out);
            }
            Self::Has { number, bytes } => {
                out.put_u8(HAS);
                out.put_u64(*number);
                out.put_u32(*bytes);
            }
            Self::Unknown { number } => {
                out.put_u8(UNKNOWN);
                out.put_u64(*number);
            }
        }
        out
    }

    /// Reads the name of a namespace, and what is said of it; `None` if it is said to holders.
    fn read(bytes: &'a [u8]) -> Result<Option<(Namespace, Self)>, DropReason> {
        let bad = DropReason::BadSection;
        let mut reader = Reader::new(bytes);
        let len = reader.u8()?;
        let name = std::str::from_utf8(reader.take(len.into())?).map_err(|_| bad)?;
        let name = Namespace::new(name).map_err(|_| bad)?;
        let kind = reader.u8()?;
        if kind < ASKS {
            return Ok(None);
        }
        let number = reader.u64()?;
        let says = match kind {
            ASKS | ANSWERS => {
                let (offset, whole) = (reader.u32()?, reader.u32()?);
                let part = Part { number, offset, whole, bytes: reader.rest() };
                if kind == ASKS { Self::Asks(part) } else { Self::Answers(part) }
            }
            HAS => Self::Has { number, bytes: reader.u32()? },
            UNKNOWN => Self::Unknown { number },
            _ => return Err(bad),
        };
        Ok(Some((name, says)))
    }
}

/// What any bytes may do as such a message: nothing, or it comes back as it was read.
pub(crate) fn any_question(bytes: &[u8]) {
    if let Ok(Some((name, says))) = Says::read(bytes) {
        if let Says::Asks(part) | Says::Answers(part) = says {
            any_load(part.bytes);
        }
        let again = says.bytes(name.as_str());
        assert_eq!(Says::read(&again), Ok(Some((name, says))), "its own bytes");
    }
}

/// A question for another peer.
#[derive(Debug)]
pub(crate) struct Ask {
    /// This peer may ask itself, too.
    pub(crate) to: PeerId,
    pub(crate) namespace: Namespace,
    pub(crate) question: Vec<u8>,
    /// Dropped when there can't be an answer any more.
    pub(crate) answer: oneshot::Sender<Vec<u8>>,
}

/// Which question of which process.
type Of = (Origin, u64);

/// A question of another peer, for the cache that it is about. Dropped without an answer, nobody answers it.
#[derive(Debug)]
pub(crate) struct Question {
    of: Of,
    pub(super) bytes: Vec<u8>,
    requests: Arc<TokenRequests>,
    is_answered: bool,
}

impl Question {
    /// What is asked.
    #[cfg(feature = "regions")]
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Who asks.
    pub(super) const fn asker(&self) -> PeerId {
        self.of.0.peer
    }

    pub(crate) fn answer(mut self, mut bytes: Vec<u8>) {
        if bytes.len() > BYTES_MAX {
            bytes = YOURSELF.to_vec();
        }
        self.is_answered = true;
        self.requests.ask(Request::Answer(self.of, bytes));
    }
}

/// Gives a cache a question. What nobody takes is dropped, and so answered.
fn ask_cache(registry: &Registry, name: &Namespace, of: Of, bytes: Vec<u8>) {
    let requests = Arc::clone(registry.token_requests());
    let question = Question { of, bytes, requests, is_answered: false };
    if name.as_str() == TOKENS {
        if let Some(token) = str::from_utf8(&question.bytes).ok().and_then(|text| text.parse().ok())
        {
            let deadline = Instant::from_nanos(registry.time().now().as_nanos()) + TOKEN_PATIENCE;
            let (deadline, reached) =
                (BootTime::from_nanos(deadline.as_nanos()), Who::Peer(question));
            registry.token_requests().ask(Request::Reach { token, deadline, reached });
        }
    } else if name.as_str() == REPLICAS {
        let names = String::from_utf8_lossy(&question.bytes);
        let is_recovering = registry.spaces().any_recovering(&names.split(' ').collect());
        question.answer(if is_recovering { YOURSELF } else { REACHED }.to_vec());
    } else if let Some(cache) = registry.cache_named(name.as_str()) {
        cache.asked(question);
    }
}

/// What a peer answers about a namespace; `None` if it says nothing.
#[cfg(feature = "regions")]
pub(crate) async fn ask(
    registry: &Registry,
    to: PeerId,
    namespace: &str,
    question: Vec<u8>,
) -> Option<Vec<u8>> {
    let (answer, answered) = oneshot::channel();
    let ask = Ask { to, namespace: Namespace::new(namespace).ok()?, question, answer };
    registry.token_requests().ask(Request::Ask(ask));
    weft_cache::sync::woken(answered).await.ok()
}

/// Whether a peer says, within a second or so, that it has applied all of a token.
#[cfg(feature = "regions")]
pub(crate) async fn has_reached(
    registry: &Registry,
    peer: PeerId,
    token: &crate::mailbox::ConsistencyToken,
) -> bool {
    ask(registry, peer, TOKENS, token.to_string().into()).await.as_deref() == Some(REACHED)
}

/// Returns whether a peer's replicas of `namespaces` reflect all records that it has applied.
///
/// They may not if it flushed records that it could not recover, until anti-entropy has run.
#[cfg(feature = "regions")]
pub(crate) async fn has_values(registry: &Registry, peer: PeerId, namespaces: &[&str]) -> bool {
    if namespaces.is_empty() {
        return true;
    }
    let answer = ask(registry, peer, REPLICAS, namespaces.join(" ").into()).await;
    matches!(answer.as_deref(), Some(REACHED | NOBODY))
}

impl Drop for Question {
    fn drop(&mut self) {
        if !self.is_answered {
            self.requests.ask(Request::Answer(self.of, NOBODY.to_vec()));
        }
    }
}

/// A question of this process that waits for its answer.
#[derive(Debug)]
struct Asked {
    ask: Ask,
    got: Vec<u8>,
    /// The other one has said something since it was last asked.
    is_heard: bool,
    /// It is at it, or has answered in part.
    is_known: bool,
    tries: u32,
    /// Up to where the other one may send parts of the answer.
    asked_up_to: usize,
    due: Instant,
}

/// A question of another peer.
#[derive(Debug)]
enum Heard {
    /// Some of it has arrived.
    Coming(Vec<u8>),
    /// The cache has it, with so many bytes.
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

/// All questions that are under way at a peer.
#[derive(Debug, Default)]
pub(super) struct Questions {
    new: Vec<Ask>,
    answers: Vec<(Of, Vec<u8>)>,
    asked: BTreeMap<u64, Asked>,
    /// The number of the last one, and when each is to be asked again.
    last: u64,
    due: BTreeSet<(Instant, u64)>,
    heard: BTreeMap<Of, (Namespace, Heard)>,
    heard_bytes: usize,
    /// Those that are answered, or came in part, and until when they are kept, in that order.
    kept: VecDeque<(Instant, Of)>,
}

impl Questions {
    pub(super) fn ask(&mut self, ask: Ask) {
        self.new.push(ask);
    }

    pub(super) fn answer(&mut self, of: Of, answer: Vec<u8>) {
        self.answers.push((of, answer));
    }

    /// Says what there is to say. To be called before packets are sent.
    pub(super) fn drive(&mut self, node: &mut Node, registry: &Registry, now: Instant) {
        let own = node.origin();
        for ask in std::mem::take(&mut self.new) {
            self.last = self.last.max(first_number(node)) + 1;
            let due = now + AGAIN;
            if ask.to == own.peer {
                let (of, bytes) = ((own, self.last), ask.question.clone());
                ask_cache(registry, &ask.namespace, of, bytes);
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

    /// When somebody is to be asked again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due.first().map(|&(due, _)| due)
    }

    fn forget(&mut self, of: Of) {
        // It may have come anew, and be under way.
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
        // Nobody waits any more, or nobody is there.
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

    /// A member says something. Returns false if that is not about questions.
    pub(super) fn heard(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        let (name, says) = match Says::read(bytes) {
            Ok(Some(says)) => says,
            Ok(None) => return false,
            Err(_) => return true,
        };
        match says {
            Says::Asks(part) => self.hear_question(node, registry, (from, name, part), now),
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
        registry: &Registry,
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
                return; // the first part comes again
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
        ask_cache(registry, &name, of, bytes);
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
    /// Asks for the rest of the answer.
    fn go_on(&mut self, node: &mut Node, number: u64) {
        self.asked_up_to = self.got.len();
        let bytes = u32::try_from(self.got.len()).expect("invariant: at most BYTES_MAX");
        say(node, self.ask.to, &self.ask.namespace, &Says::Has { number, bytes });
    }
}

/// Where the numbers of this process's questions begin: at random, with room above. Answers go to a peer's name, so one for an earlier
/// process can arrive here, and it may be the value of any other key.
fn first_number(node: &Node) -> u64 {
    let random = node.config().sender.first_chunk().expect("invariant: it has 16 bytes");
    u64::from_le_bytes(*random) >> 1
}

/// It may get lost, as any packet.
fn say(node: &mut Node, to: PeerId, name: &Namespace, says: &Says<'_>) {
    node.send_holding(to, &says.bytes(name.as_str()));
}

/// Some text in parts, from one of its bytes on.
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

/// The next parts of an answer, or that there is none yet.
fn say_more(node: &mut Node, of: Of, name: &Namespace, heard: &Heard, from: u32) {
    if let Heard::Answered(answer) = heard {
        return say_answer(node, of, name, answer, from as usize);
    }
    let at_it = Part { number: of.1, offset: 0, whole: 0, bytes: &[] };
    say(node, of.0.peer, name, &Says::Answers(at_it));
}
