//! Wakes callers once this peer has applied the records that their consistency tokens name.

use std::collections::{BTreeMap, BTreeSet};

use weft_cache::BootTime;
use weft_proto::id::{Origin, Seq};
use weft_proto::node::Node;
use weft_proto::stream::Advanced;
use weft_proto::time::{Instant, Now};

use crate::mailbox::OnReached;
use crate::types::{ConsistencyToken, OVERFLOW};

/// The maximum number of waiters. Further callers fail with `Behind`.
const WAITING_MAX: usize = 16_384;

/// The stream position that a waiter needs, and a unique ID.
type WaiterKey = (Origin, Seq, u64);

struct Waiter {
    token: ConsistencyToken,
    started_at: Option<Instant>,
    deadline: BootTime,
    on_reached: OnReached,
}

/// The callers that are waiting for tokens.
#[derive(Default)]
pub(super) struct TokenWaits {
    /// Waiters that are due to be checked.
    unchecked: Vec<Waiter>,
    /// Waiters, each indexed by one position that has not been applied yet. Tokens are untrusted
    /// input, so the work must depend only on how many waiters an advance affects, not on their
    /// total.
    waiting: BTreeMap<WaiterKey, Waiter>,
    deadlines: BTreeSet<(BootTime, WaiterKey)>,
    /// The number of checks so far, which also provides the unique IDs.
    checks: u64,
}

impl TokenWaits {
    /// Adds a waiter, or drops it if [`WAITING_MAX`] are waiting already.
    pub(super) fn add(
        &mut self,
        token: ConsistencyToken,
        deadline: BootTime,
        on_reached: OnReached,
    ) {
        if self.waiting.len() + self.unchecked.len() < WAITING_MAX {
            self.unchecked.push(Waiter { token, started_at: None, deadline, on_reached });
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unchecked.is_empty() && self.waiting.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(first, _)| Instant::from_nanos(first.as_nanos()))
    }

    /// Completes the waiters whose tokens are reached, and drops those past their deadlines.
    pub(super) fn serve(&mut self, node: &mut Node, now: Now) {
        match node.take_advanced() {
            Advanced::Some(origins) => {
                for origin in origins {
                    self.recheck(origin, node.applied_of(origin));
                }
            }
            Advanced::All => {
                self.deadlines.clear();
                self.unchecked.extend(std::mem::take(&mut self.waiting).into_values());
            }
        }
        self.recheck(OVERFLOW.0, horizon_position(node));
        for waiter in std::mem::take(&mut self.unchecked) {
            self.check(node, waiter, now);
        }
        let boot_time = BootTime::from_nanos(now.at.as_nanos());
        while let Some(&(deadline, key)) = self.deadlines.first()
            && deadline <= boot_time
        {
            drop(self.remove(key));
        }
    }

    fn recheck(&mut self, origin: Origin, applied: Seq) {
        let reached_keys = (origin, Seq(0), 0)..=(origin, applied, u64::MAX);
        while let Some((&key, _)) = self.waiting.range(reached_keys.clone()).next() {
            let waiter = self.remove(key);
            self.unchecked.extend(waiter);
        }
    }

    /// Wakes the waiter if its token is reached, and otherwise indexes it by a missing position.
    fn check(&mut self, node: &Node, mut waiter: Waiter, now: Now) {
        self.checks += 1;
        let start = Seq(waiter.started_at.get_or_insert(now.at).as_nanos());
        let missing = waiter.token.positions().iter().find_map(|&position| match position {
            OVERFLOW => (horizon_position(node) < start).then_some((OVERFLOW.0, start)),
            // A forged position must not pass for a time, or it would be checked in every iteration.
            (origin, _) if origin == OVERFLOW.0 => Some(OVERFLOW),
            (origin, seq) => (node.applied_of(origin) < seq).then_some(position),
        });
        match missing {
            Some((origin, seq)) => {
                let key = (origin, seq, self.checks);
                self.deadlines.insert((waiter.deadline, key));
                self.waiting.insert(key, waiter);
            }
            None => (waiter.on_reached)(),
        }
    }

    fn remove(&mut self, key: WaiterKey) -> Option<Waiter> {
        let waiter = self.waiting.remove(&key)?;
        self.deadlines.remove(&(waiter.deadline, key));
        Some(waiter)
    }
}

/// Returns the horizon as a position, so that its waiters are indexed like those of a stream.
fn horizon_position(node: &Node) -> Seq {
    Seq(node.horizon().map_or(0, Instant::as_nanos))
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use weft_proto::event::NodeConfig;
    use weft_proto::id::{Boot, ClusterName, KeyHash, Namespace, PeerId, PeerName};
    use weft_proto::time::Wall;
    use weft_proto::wire::record::Record;

    use super::*;

    /// More waiters than legitimate clients would create.
    const FORGED: u64 = 10_000;

    fn node(now: Now) -> Node {
        let (cluster, name) = (ClusterName::new("test").unwrap(), PeerName::new("a").unwrap());
        Node::new(NodeConfig::new(cluster, name, ([127, 0, 0, 1], 1).into(), Boot(1)), now)
    }

    /// Publishes one record.
    fn publish(node: &mut Node, now: Now) {
        let users = Namespace::new("users").unwrap();
        node.publish(now, &Record::key(&users, KeyHash(7)));
        while node.poll_transmit(now, &mut Vec::new()).is_some() {}
        while node.poll_output().is_some() {}
    }

    #[test]
    fn unreachable_tokens_are_not_rechecked() {
        let at = |nanos| Now { at: Instant::from_nanos(nanos), wall: Wall::from_micros(1) };
        let mut node = node(at(1));
        let own = node.origin();
        let mut tokens = TokenWaits::default();
        let add_waiter = |tokens: &mut TokenWaits, positions: Vec<(Origin, Seq)>, deadline| {
            let (sender, is_reached) = oneshot::channel();
            let deadline = BootTime::from_nanos(deadline);
            let on_reached = Box::new(move || sender.send(()).unwrap());
            tokens.add(ConsistencyToken::new(positions), deadline, on_reached);
            is_reached
        };
        let mut forged: Vec<_> = (0..FORGED)
            .map(|number| {
                // Half of the tokens name an existing stream.
                let peer = if number % 2 == 0 { own.peer } else { PeerId(number) };
                let position = (Origin { peer, ..own }, Seq(u64::MAX));
                add_waiter(&mut tokens, vec![(own, Seq(0)), position], 1_000 + number)
            })
            .collect();
        let mut valid = add_waiter(&mut tokens, vec![(own, Seq(2)), (own, Seq(1))], 1_000_000);
        tokens.serve(&mut node, at(2));
        let checks_before = tokens.checks;
        for _ in 0..2 {
            assert!(valid.try_recv().is_err());
            publish(&mut node, at(3));
            tokens.serve(&mut node, at(3));
        }
        assert_eq!(valid.try_recv(), Ok(()));
        assert!(
            tokens.checks <= checks_before + 2,
            "waiters for other positions should not be rechecked"
        );

        assert_eq!(tokens.deadline(), Some(Instant::from_nanos(1_000)));
        tokens.serve(&mut node, at(1_000 + FORGED / 2 - 1));
        let is_behind = |receiver: &mut oneshot::Receiver<()>| {
            receiver.try_recv() == Err(oneshot::error::TryRecvError::Closed)
        };
        let behind = forged.iter_mut().map(is_behind).filter(|is_behind| *is_behind).count();
        assert_eq!(behind as u64, FORGED / 2);
        tokens.serve(&mut node, at(1_000 + FORGED));
        assert!(tokens.is_idle() && forged.iter_mut().all(is_behind));
    }
}
