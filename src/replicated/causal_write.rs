//! Computes a write to a causal namespace: the siblings that it replaces, its actor and its clock.

use weft_proto::clock::vector::VectorClock;

use super::causal::{self, CausalWrite};
use super::crdt::ShareUpdate;
use super::entry::Entry;
use super::error::ReplicatedError;
use super::receipt::{KeyId, actor_of};
use crate::bugs::CausalBug;

/// The most actors that one process uses, and so the most siblings that it can add to a key.
///
/// An actor's write replaces its previous one. Clients that write concurrently through one process
/// therefore need an actor each, until a write after a fresh read replaces their siblings.
const ACTORS_MAX: usize = 32;

/// A write or deletion of one key.
pub(super) struct CausalChange {
    /// The encoded value, or `None` for a deletion.
    pub(super) value: Option<Vec<u8>>,
    /// The writes that the caller has seen, or `None` for all that this replica has.
    pub(super) seen: Option<VectorClock>,
}

impl CausalChange {
    /// Returns the update of the key's `current` entries. `writer` is this process's first actor.
    pub(super) fn compute(
        &self,
        (key, current): (KeyId, &[Entry]),
        writer: u64,
        region: Option<&str>,
    ) -> Result<ShareUpdate, ReplicatedError> {
        let seen = self.seen.as_ref();
        let is_seen = |write: &CausalWrite<'_>| seen.is_none_or(|seen| write.is_covered_by(seen));
        let stored: Vec<_> = current.iter().map(CausalWrite::of).collect();
        let absent = seen.map_or(Ok(Vec::new()), |seen| key.verify(seen, &stored))?;
        let absent = if CausalBug::IgnoresReceipts.is_injected() { Vec::new() } else { absent };
        let (parents, kept): (Vec<_>, Vec<_>) = stored.into_iter().partition(is_seen);
        let replaced = parents.iter().map(|parent| parent.entry.clone()).collect();
        let removal = ShareUpdate { absent, ..ShareUpdate::new(None, replaced) };
        let Some(value) = &self.value else { return Ok(removal) };
        let mut actors = (0..).map(|offset| actor_of(writer.wrapping_add(offset))).take(ACTORS_MAX);
        let actor = actors
            .find(|&actor| kept.iter().all(|write| write.dot().0 != actor))
            .ok_or(ReplicatedError::TooManySiblings { max: ACTORS_MAX })?;
        let parents =
            if CausalBug::ClaimsUnseen.is_injected() { [parents, kept].concat() } else { parents };
        let share = causal::encode(actor, (&parents, seen), region, value);
        Ok(ShareUpdate { writer: Some(actor), value: Some(share), ..removal })
    }
}
