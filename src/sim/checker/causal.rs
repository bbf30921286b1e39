//! Checks a causal namespace against the true happens-before relation of its writes.
//!
//! The model is a graph of operations, built only from the calls that the workload makes and the
//! values that it reads. A value is the number of the operation that wrote it. Clocks are compared
//! with the graph and never contribute to it.
//!
//! The graph has two relations. An operation *follows* the writes that its caller saw, and those
//! that they follow. It *may follow* earlier operations of its own replica as well, and anything
//! that was visible during an attempt that was later retried. Clocks must express all of the first
//! relation, and nothing outside the second.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

/// The documented limit on the entries of a clock. A clock of this size may have been pruned.
const CLOCK_ENTRIES_MAX: usize = 32;
/// `after` ignores clock entries that are more than a day ahead of the replica. The entries that it
/// accepts can move the write's own time towards those, so the checker allows for half of that.
const LEAD_MAX: Duration = Duration::from_secs(12 * 3_600);

/// The number of an operation, which is also the value that it writes.
pub(in crate::sim) type OpId = usize;
/// The number of one opening of the namespace by one process.
pub(in crate::sim) type ReplicaId = usize;
pub(in crate::sim) type Ops = BTreeSet<OpId>;
/// A vector clock: the counter of each actor.
pub(in crate::sim) type Clock = BTreeMap<u64, u64>;

/// A sibling, as a replica shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Shown {
    pub(in crate::sim) id: OpId,
    pub(in crate::sim) clock: Clock,
    pub(in crate::sim) written_at: SystemTime,
}

/// The effect of an operation on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Effect {
    Set,
    /// Sets a value with a time to live, or with that of the values that it replaces.
    SetExpiring,
    Delete,
    /// Deletes every key of the namespace.
    Clear,
}

#[derive(Debug)]
struct Op {
    replica: ReplicaId,
    key: usize,
    effect: Effect,
    /// The writes whose clock was passed to `after`, or `None` for a plain operation.
    read: Option<Ops>,
    /// The part of `follows` that it removes without relying on clocks: the writes that its
    /// caller saw, and what those at its own replica replace. `None` until the first attempt.
    replaces: Option<Ops>,
    follows: Ops,
    may_follow: Ops,
    is_complete: bool,
    /// The write as it was first shown.
    shown: Option<Shown>,
}

#[derive(Debug, Default)]
struct Key {
    ops: Vec<OpId>,
    /// The writes that some operation saw, and may therefore have removed.
    seen: Ops,
    /// Whether a clock may have lost entries, by pruning or because they were too far ahead.
    is_inexact: bool,
}

#[derive(Debug, Default)]
struct Replica {
    /// For each key, the siblings last shown while synchronised, and the replica's later writes.
    current: BTreeMap<usize, Ops>,
    /// The operations that took effect here. They must last as long as the replica does.
    applied: Ops,
    /// The writes that it has stopped showing, or that one of its calls has named in `after`.
    gone: Ops,
    /// Whether a key went from fewer than two siblings to more.
    has_gained_sibling: bool,
}

/// The model of one namespace, across all meshes. Checks return the first violation as an error.
#[derive(Debug, Default)]
pub(in crate::sim) struct CausalChecker {
    ops: Vec<Op>,
    keys: BTreeMap<usize, Key>,
    replicas: BTreeMap<ReplicaId, Replica>,
}

/// Returns whether no counter of `one` exceeds that of `other`.
fn is_covered(one: &Clock, other: &Clock) -> bool {
    one.iter().all(|(actor, counter)| other.get(actor).unwrap_or(&0) >= counter)
}

impl CausalChecker {
    /// Records a call and returns its number.
    pub(in crate::sim) fn begin(
        &mut self,
        (replica, key): (ReplicaId, usize),
        effect: Effect,
        read: Option<Ops>,
    ) -> OpId {
        let id = self.ops.len();
        self.ops.push(Op {
            replica,
            key,
            effect,
            read,
            replaces: None,
            follows: Ops::new(),
            may_follow: Ops::new(),
            is_complete: false,
            shown: None,
        });
        self.keys.entry(key).or_default().ops.push(id);
        id
    }

    /// Records that a call ran without completing while its replica showed `visible`. Any one of
    /// a call's attempts may be the one that takes effect.
    pub(in crate::sim) fn attempt(&mut self, id: OpId, visible: &Ops) {
        let op = &self.ops[id];
        let saw = op.read.as_ref().unwrap_or(visible);
        let mut replaces = self.with_ancestors(&(saw & visible), |op| op.replaces.as_ref());
        replaces.extend(saw);
        let mut follows = self.with_ancestors(saw, |op| Some(&op.follows));
        if let Some(earlier) = &op.replaces {
            (replaces, follows) = (&replaces & earlier, &follows & &op.follows);
        }
        let is_earlier_here = |other: &OpId| {
            let other = &self.ops[*other];
            other.replica == op.replica && (other.is_complete || other.shown.is_some())
        };
        let own = self.keys[&op.key].ops.iter().copied().filter(is_earlier_here);
        let may_follow =
            self.with_ancestors(&own.chain(saw.clone()).collect(), |op| Some(&op.may_follow));
        self.keys.entry(op.key).or_default().seen.extend(saw);
        let op = &mut self.ops[id];
        (op.replaces, op.follows) = (Some(replaces), follows);
        op.may_follow.extend(may_follow);
    }

    /// Records that a call succeeded.
    pub(in crate::sim) fn complete(&mut self, id: OpId) {
        let op = &mut self.ops[id];
        op.is_complete = true;
        let replica = self.replicas.entry(op.replica).or_default();
        replica.applied.insert(id);
        replica.gone.extend(op.read.iter().flatten());
        if op.effect == Effect::Set {
            replica.current.entry(op.key).or_default().insert(id);
        }
    }

    /// Records that a replica is gone, along with any writes that only it had.
    pub(in crate::sim) fn close(&mut self, replica: ReplicaId) {
        self.replicas.remove(&replica);
    }

    /// Checks the clocks of the siblings that any replica shows for `key`.
    pub(in crate::sim) fn check_siblings(
        &mut self,
        key: usize,
        siblings: &[Shown],
    ) -> Result<(), String> {
        siblings.iter().try_for_each(|sibling| self.check_clock(key, sibling))?;
        for (index, one) in siblings.iter().enumerate() {
            for other in &siblings[index + 1..] {
                let ids = [one.id, other.id];
                if is_covered(&one.clock, &other.clock) || is_covered(&other.clock, &one.clock) {
                    return Err(format!("dominated sibling: {ids:?} have ordered clocks"));
                }
                if one.written_at > other.written_at {
                    return Err(format!("unsorted siblings: {ids:?} are not oldest first"));
                }
            }
        }
        Ok(())
    }

    /// Checks that a synchronised replica, which now shows `visible`, has lost no write of `key`.
    pub(in crate::sim) fn check_retained(
        &mut self,
        (replica, key): (ReplicaId, usize),
        visible: &Ops,
    ) -> Result<(), String> {
        let state = self.replicas.entry(replica).or_default();
        state.applied.extend(visible);
        let before = state.current.insert(key, visible.clone());
        let had_one = before.as_ref().is_some_and(|before| before.len() < 2);
        state.has_gained_sibling |= had_one && visible.len() > 1;
        if let Some(id) = visible.intersection(&state.gone).next() {
            return Err(format!("returned write: {id} was already gone from this replica"));
        }
        let before = before.unwrap_or_default();
        state.gone.extend(before.difference(visible));
        for &id in before.difference(visible) {
            if !self.keys[&key].seen.contains(&id) && self.ops[id].effect != Effect::SetExpiring {
                return Err(format!("lost write: no operation saw {id}, but {visible:?} is left"));
            }
            let is_successor = |other: &OpId| self.ops[*other].may_follow.contains(&id);
            if self.are_clocks_kept(key) && !visible.iter().any(is_successor) {
                return Err(format!("lost write: {id} has no successor among {visible:?}"));
            }
        }
        Ok(())
    }

    /// Checks that the converged siblings of `key` include no write that was superseded on a
    /// replica that is still open.
    pub(in crate::sim) fn check_superseded(&self, key: usize, last: &Ops) -> Result<(), String> {
        let Some(state) = self.keys.get(&key) else { return Ok(()) };
        let survives = |id: &&OpId| self.replicas.values().any(|open| open.applied.contains(id));
        // What a lost write had replaced is known only to the clocks of its successors.
        let are_clocks_kept = self.are_clocks_kept(key);
        for &id in state.ops.iter().filter(survives) {
            let op = &self.ops[id];
            let gone = if are_clocks_kept { Some(&op.follows) } else { op.replaces.as_ref() };
            if let Some(old) = gone.and_then(|gone| gone.intersection(last).next()) {
                let effect = op.effect;
                return Err(format!("superseded write: {old} remains after {id}, a {effect:?}"));
            }
        }
        Ok(())
    }

    /// Checks the number of conflicts that a replica has counted.
    pub(in crate::sim) fn check_conflicts(
        &self,
        replica: ReplicaId,
        conflicts: u64,
    ) -> Result<(), String> {
        let is_chain = |key: &Key| {
            let follows = |pair: &[OpId]| self.ops[pair[1]].follows.contains(&pair[0]);
            !key.is_inexact && key.ops.windows(2).all(follows)
        };
        if conflicts > 0 && self.keys.values().all(is_chain) {
            return Err(format!("false conflict: counted {conflicts} without concurrent writes"));
        }
        if conflicts == 0 && self.replicas.get(&replica).is_some_and(|it| it.has_gained_sibling) {
            return Err("missed conflict: a key gained a sibling, but none is counted".to_owned());
        }
        Ok(())
    }

    /// Returns the latest operation on `key`.
    pub(in crate::sim) fn latest(&self, key: usize) -> Option<OpId> {
        self.keys.get(&key)?.ops.last().copied()
    }

    /// Returns the number of writes whose clock reached the limit.
    pub(in crate::sim) fn full_clocks(&self) -> usize {
        let shown = self.ops.iter().filter_map(|op| op.shown.as_ref());
        shown.filter(|shown| shown.clock.len() == CLOCK_ENTRIES_MAX).count()
    }

    /// Returns whether no clock of `key` can have been removed or have lost an entry.
    fn are_clocks_kept(&self, key: usize) -> bool {
        let Key { ops, is_inexact, .. } = &self.keys[&key];
        !is_inexact && ops.iter().all(|&id| self.ops[id].effect == Effect::Set)
    }

    /// Returns `ids` and their ancestors in a relation that is already transitive.
    fn with_ancestors(&self, ids: &Ops, ancestors: impl Fn(&Op) -> Option<&Ops>) -> Ops {
        let mut all = Ops::new();
        // Starting with the latest skips most of the others.
        for &id in ids.iter().rev() {
            if all.insert(id) {
                all.append(&mut ancestors(&self.ops[id]).cloned().unwrap_or_default());
            }
        }
        all
    }

    /// Compares a write's clock with those of all other writes of its key, when it is first shown.
    fn check_clock(&mut self, key: usize, shown: &Shown) -> Result<(), String> {
        let Shown { id, ref clock, written_at } = *shown;
        let is_write = |op: &&mut Op| matches!(op.effect, Effect::Set | Effect::SetExpiring);
        let Some(op) = self.ops.get_mut(id).filter(is_write).filter(|op| op.key == key) else {
            return Err(format!("unknown value: {id} was never written to this key"));
        };
        match &op.shown {
            Some(known) if known == shown => return Ok(()),
            Some(known) => return Err(format!("changed write: {known:?} became {shown:?}")),
            None => op.shown = Some(shown.clone()),
        }
        if clock.len() > CLOCK_ENTRIES_MAX {
            return Err(format!("unbounded clock: {id} has {} entries", clock.len()));
        }
        let mut read = self.ops[id].read.iter().flatten().flat_map(|&read| &self.ops[read].shown);
        let is_far_behind = read.any(|read| read.written_at > written_at + LEAD_MAX);
        self.keys.entry(key).or_default().is_inexact |=
            is_far_behind || clock.len() == CLOCK_ENTRIES_MAX;
        let Key { ops, is_inexact, .. } = &self.keys[&key];
        let others = ops.iter().filter(|&&other| other != id);
        others.flat_map(|&other| &self.ops[other].shown).try_for_each(|other| {
            self.check_order(other, shown, !is_inexact)?;
            self.check_order(shown, other, !is_inexact)
        })
    }

    /// Checks what the clocks of two writes say about `first` happening before `second`.
    fn check_order(&self, first: &Shown, second: &Shown, is_exact: bool) -> Result<(), String> {
        let Op { follows, may_follow, read, .. } = &self.ops[second.id];
        let problem = if is_covered(&first.clock, &second.clock) {
            (!may_follow.contains(&first.id)).then_some("false order")
        } else {
            (is_exact && follows.contains(&first.id)).then_some("missing order")
        };
        problem.map_or(Ok(()), |problem| {
            Err(format!("{problem}: {first:?} and {second:?}, written after reading {read:?}"))
        })
    }
}
