//! Event-loop side of consistency tokens: issues tokens, and wakes readers once a token is reached.
//!
//! It also forwards acknowledgement requests to `ack_service` and peer RPCs to `questions`. The
//! node's driver, either the event loop or the simulator, calls it once per iteration.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tokio::sync::oneshot;
use weft_proto::event::Marks;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::stream::Advanced;
use weft_proto::time::{Instant, Now};
use weft_proto::wire::note::Priority;

use super::ack_waits::AckWaits;
use crate::mailbox::{ConsistencyToken, Request, TOKEN_MARKS_MAX, TokenRequests, Who};
use crate::ops::AckRequest;
use crate::registry::Registry;
use crate::rpc::Questions;
use weft_cache::BootTime;

/// Callers who wait for a token's records to arrive. Beyond it they are told that they are behind.
const WAITING_MAX: usize = 16_384;
/// Streams that moved within this time go into a token: what the writer may have seen, and others
/// may not have yet.
const SEEN_LATELY: Duration = Duration::from_secs(60);

/// Requests that can't be answered yet.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    /// Records taken from the queue since the start, by priority.
    taken: [u64; Priority::COUNT],
    /// The sequence numbers that they used: one for each key of a group, one for each fragment of a
    /// large write, and none for a refused write.
    numbered: u64,
    /// For each large write with unpublished fragments, the normal records taken before it.
    fragmented: VecDeque<u64>,
    /// By priority, each in their order.
    asked: [AskedInTurn; Priority::COUNT],
    acks: AckWaits,
    questions: Questions,
    marks: Vec<oneshot::Sender<Option<Marks>>>,
    /// Not looked at yet.
    arrived: Vec<Waiter>,
    /// Each under one mark that it lacks. Tokens are text from clients, so what they cost must not
    /// depend on how many wait, but on how many lack what has just been applied.
    waiting: BTreeMap<Place, Waiter>,
    deadlines: BTreeSet<(BootTime, Place)>,
    /// Tells apart those who lack the same. Also: how often anybody was looked at.
    places: u64,
}

/// Those who ask for what is queued with one priority, and before it. The first `ready` of them are answered
/// once what was taken is numbered.
#[derive(Debug, Default)]
struct AskedInTurn {
    all: Vec<(Mark, Asked)>,
    ready: usize,
}

impl AskedInTurn {
    fn mark_ready(&mut self, taken: &[u64; Priority::COUNT], numbered: u64) {
        while let Some((mark, _)) = self.all.get_mut(self.ready)
            && mark.queued.iter().zip(taken).all(|(queued, taken)| queued <= taken)
        {
            mark.numbered = numbered;
            self.ready += 1;
        }
    }
}

/// What was queued before somebody asked.
#[derive(Clone, Copy, Debug)]
struct Mark {
    /// How many records will have been taken then, by priority.
    queued: [u64; Priority::COUNT],
    /// How many numbers all had when that was so. Others may have gone ahead meanwhile.
    numbered: u64,
}

/// What is wanted once everything that was queued is numbered.
#[derive(Debug)]
enum Asked {
    Token(oneshot::Sender<ConsistencyToken>),
    WholeToken(oneshot::Sender<ConsistencyToken>),
    Acks(AckRequest),
}

/// The mark that a waiter lacks, and a number of its own.
type Place = (Origin, Seq, u64);

#[derive(Debug)]
struct Waiter {
    token: ConsistencyToken,
    deadline: BootTime,
    reached: Who,
}

impl Tokens {
    /// A record was taken from the queue, which gets so many numbers.
    pub(crate) fn took(&mut self, priority: Priority, numbers: usize) {
        self.taken[priority as usize] += 1;
        self.numbered += numbers as u64;
        self.mark_ready();
    }

    /// A write was taken from the queue that is published in fragments later. Requests that were
    /// made after it was queued wait for its last fragment.
    pub(crate) fn took_fragmented(&mut self, priority: Priority) {
        self.fragmented.push_back(self.taken[Priority::Normal as usize]);
        self.took(priority, 0);
    }

    /// A fragment of the oldest such write was published.
    pub(crate) fn published_fragment(&mut self, is_last: bool) {
        self.numbered += 1;
        if is_last {
            self.fragmented.pop_front();
            self.mark_ready();
        }
    }

    fn mark_ready(&mut self) {
        let mut published = self.taken;
        self.fragmented
            .front()
            .into_iter()
            .for_each(|&at| published[Priority::Normal as usize] = at);
        self.asked.iter_mut().for_each(|asked| asked.mark_ready(&published, self.numbered));
    }

    /// Whether nobody waits for anything.
    pub(crate) fn is_idle(&self) -> bool {
        self.asked.iter().all(|asked| asked.all.is_empty())
            && self.arrived.is_empty()
            && self.waiting.is_empty()
            && self.marks.is_empty()
            && self.acks.is_idle()
    }

    /// Takes new requests. `queued` is called after they were taken: everything that was queued
    /// before a request is counted in it.
    pub(crate) fn accept(
        &mut self,
        requests: &TokenRequests,
        queued: impl FnOnce() -> [usize; Priority::COUNT],
    ) {
        let requests = requests.take();
        if requests.is_empty() {
            return;
        }
        let queued = queued();
        let queued = std::array::from_fn(|at| self.taken[at] + queued[at] as u64);
        let mark = Mark { queued, numbered: 0 };
        for request in requests {
            match request {
                Request::Issue(answer) => {
                    self.asked[Priority::Normal as usize].all.push((mark, Asked::Token(answer)));
                }
                Request::IssueWhole(answer) => {
                    let asked = Asked::WholeToken(answer);
                    self.asked[Priority::Normal as usize].all.push((mark, asked));
                }
                Request::Marks(answer) => self.marks.push(answer),
                Request::Ask(ask) => self.questions.ask(ask),
                Request::Answer(of, answer) => self.questions.answer(of, answer),
                Request::Ack(request) => {
                    let mut mark = mark;
                    if request.priority == Priority::High {
                        mark.queued[Priority::Normal as usize] = 0;
                    }
                    self.asked[request.priority as usize].all.push((mark, Asked::Acks(request)));
                }
                Request::Reach { token, deadline, reached } => {
                    if self.waiting.len() + self.arrived.len() < WAITING_MAX {
                        self.arrived.push(Waiter { token, deadline, reached });
                    }
                }
            }
        }
        self.mark_ready();
    }

    /// Goes on with questions to other peers, and from them. To be called before packets are sent.
    pub(crate) fn drive_questions(&mut self, node: &mut Node, registry: &Registry, now: Instant) {
        self.questions.drive(node, registry, now);
    }

    /// A member says something. Returns false if that is not about questions.
    pub(crate) fn heard(
        &mut self,
        node: &mut Node,
        registry: &Registry,
        said: (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        self.questions.heard(node, registry, said, now)
    }

    /// Answers what can be answered. To be called when the node has numbered what it took, and its
    /// outputs were carried out.
    pub(crate) fn serve(&mut self, node: &mut Node, now: Now) {
        if self.asked.iter().any(|asked| asked.ready > 0) {
            let (mut token, mut whole) = (None, None);
            let ready = self.asked.iter_mut();
            let ready = ready.flat_map(|asked| asked.all.drain(..std::mem::take(&mut asked.ready)));
            for (mark, asked) in ready {
                match asked {
                    Asked::Token(answer) => {
                        let token = token.get_or_insert_with(|| token_of(node, now));
                        // The caller may have stopped waiting.
                        let _ = answer.send(token.clone());
                    }
                    Asked::WholeToken(answer) => {
                        let token = whole.get_or_insert_with(|| whole_token_of(node));
                        let _ = answer.send(token.clone());
                    }
                    Asked::Acks(request) => {
                        // The first ones of all may have gone into an earlier stream. Whoever waits for one
                        // of these is told by the end of its channel.
                        let own = node.origin();
                        let earlier = node.records_issued() - node.applied_of(own).0;
                        let seq = match request.record {
                            Some((boot, seq)) => (boot == own.boot.0).then_some(seq),
                            None => mark.numbered.checked_sub(earlier).map(Seq),
                        };
                        if let Some(seq) = seq.filter(|&seq| seq > Seq(0) || earlier == 0) {
                            self.acks.begin(node, now, seq, request);
                        }
                    }
                }
            }
        }
        for answer in self.marks.drain(..) {
            // The caller may have given up.
            let _ = answer.send(node.marks_to_resume());
        }
        self.acks.serve(node, now);
        match node.take_advanced() {
            Advanced::Some(origins) => {
                for origin in origins {
                    let applied = node.applied_of(origin);
                    let there = (origin, Seq(0), 0)..=(origin, applied, u64::MAX);
                    while let Some((&place, _)) = self.waiting.range(there.clone()).next() {
                        let waiter = self.remove(place);
                        self.arrived.extend(waiter);
                    }
                }
            }
            Advanced::All => {
                self.deadlines.clear();
                self.arrived.extend(std::mem::take(&mut self.waiting).into_values());
            }
        }
        for waiter in std::mem::take(&mut self.arrived) {
            self.look(node, waiter);
        }
        let moment = BootTime::from_nanos(now.at.as_nanos());
        while let Some(&(deadline, place)) = self.deadlines.first()
            && deadline <= moment
        {
            drop(self.remove(place));
        }
    }

    /// Tells a waiter that it is as far, or lets it wait for a mark that it lacks.
    fn look(&mut self, node: &Node, waiter: Waiter) {
        self.places += 1;
        let mut marks = waiter.token.marks().iter();
        match marks.find(|&&(origin, seq)| node.applied_of(origin) < seq) {
            Some(&(origin, seq)) => {
                let place = (origin, seq, self.places);
                self.deadlines.insert((waiter.deadline, place));
                self.waiting.insert(place, waiter);
            }
            None => waiter.reached.tell(),
        }
    }

    fn remove(&mut self, place: Place) -> Option<Waiter> {
        let waiter = self.waiting.remove(&place)?;
        self.deadlines.remove(&(waiter.deadline, place));
        Some(waiter)
    }

    /// When somebody's patience ends.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let token = self.deadlines.first().map(|(first, _)| Instant::from_nanos(first.as_nanos()));
        [token, self.acks.deadline(), self.questions.deadline()].into_iter().flatten().min()
    }
}

/// This peer's newest number, and what it has applied of streams that moved lately.
fn token_of(node: &Node, now: Now) -> ConsistencyToken {
    let own = node.origin();
    let since = now.at - SEEN_LATELY;
    let mut seen: Vec<_> = node.moved_lately(since).filter(|(_, mark)| mark.0 != own).collect();
    // The latest to move first: the others have had the most time to arrive everywhere.
    seen.sort_by_key(|&(at, _)| std::cmp::Reverse(at));
    let seen = seen.into_iter().map(|(_, mark)| mark);
    let all = std::iter::once((own, node.applied_of(own))).chain(seen);
    ConsistencyToken::new(all.filter(|(_, seq)| seq.0 > 0).take(TOKEN_MARKS_MAX))
}

/// What the caches here reflect. What is forgotten is applied wherever anybody lives.
fn whole_token_of(node: &Node) -> ConsistencyToken {
    ConsistencyToken::whole(node.greatest_applied().collect())
}

#[cfg(test)]
mod tests {
    use weft_proto::event::NodeConfig;
    use weft_proto::id::{Boot, ClusterName, KeyHash, Namespace, PeerId, PeerName};
    use weft_proto::time::Wall;
    use weft_proto::wire::record::Record;

    use super::*;

    /// More than anybody honest.
    const FORGED: u64 = 10_000;

    fn node(now: Now) -> Node {
        let (cluster, name) = (ClusterName::new("test").unwrap(), PeerName::new("a").unwrap());
        Node::new(NodeConfig::new(cluster, name, ([127, 0, 0, 1], 1).into(), Boot(1)), now)
    }

    /// Issues one record.
    fn publish(node: &mut Node, now: Now) {
        let users = Namespace::new("users").unwrap();
        node.publish(now, &Record::key(&users, KeyHash(7)));
        while node.poll_transmit(now, &mut Vec::new()).is_some() {}
        while node.poll_output().is_some() {}
    }

    #[test]
    fn tokens_that_never_come_true_are_not_looked_at_again() {
        let at = |nanos| Now { at: Instant::from_nanos(nanos), wall: Wall::from_micros(1) };
        let mut node = node(at(1));
        let own = node.origin();
        let (requests, mut tokens) = (TokenRequests::new(), Tokens::default());
        requests.open(Box::new(|| {}));
        let ask = |tokens: &mut Tokens, marks: Vec<(Origin, Seq)>, deadline| {
            let (reached, is_reached) = oneshot::channel();
            let deadline = BootTime::from_nanos(deadline);
            assert!(requests.ask(Request::Reach {
                token: ConsistencyToken::new(marks),
                deadline,
                reached: Who::Caller(reached)
            }));
            tokens.accept(&requests, || [0, 0]);
            is_reached
        };
        let mut forged: Vec<_> = (0..FORGED)
            .map(|number| {
                // Some name streams that are there, some do not.
                let peer = if number % 2 == 0 { own.peer } else { PeerId(number) };
                let mark = (Origin { peer, ..own }, Seq(u64::MAX));
                ask(&mut tokens, vec![(own, Seq(0)), mark], 1_000 + number)
            })
            .collect();
        let mut honest = ask(&mut tokens, vec![(own, Seq(2)), (own, Seq(1))], 1_000_000);
        tokens.serve(&mut node, at(2));
        let looks = tokens.places;
        for _ in 0..2 {
            assert!(honest.try_recv().is_err());
            publish(&mut node, at(3));
            tokens.serve(&mut node, at(3));
        }
        assert_eq!(honest.try_recv(), Ok(()));
        assert!(tokens.places <= looks + 2, "who lacks something else is left alone");

        assert_eq!(tokens.deadline(), Some(Instant::from_nanos(1_000)));
        tokens.serve(&mut node, at(1_000 + FORGED / 2 - 1));
        let is_behind = |waits: &mut oneshot::Receiver<()>| {
            waits.try_recv() == Err(oneshot::error::TryRecvError::Closed)
        };
        let behind = forged.iter_mut().map(is_behind).filter(|is_behind| *is_behind).count();
        assert_eq!(behind as u64, FORGED / 2);
        tokens.serve(&mut node, at(1_000 + FORGED));
        assert!(tokens.is_idle() && forged.iter_mut().all(is_behind));
    }
}
