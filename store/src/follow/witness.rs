//! Decides which heartbeats count, and so which other followers this one can rely on.
//!
//! A heartbeat ends in a hash of its sender's identity and last check. It counts only if both of
//! these hold. Otherwise the receiver soon publishes by itself.
//!
//! - The sender is a live member of this mesh. Two meshes can have one name and one database, as
//!   can the sides of a partition.
//! - Its last check had the same result as this follower's. A source finds DDL by comparing two
//!   of its own checks, so a new follower depends on the publisher for what came before.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft::Mesh;
use weft::status::Member;

use super::ChannelName;
use super::election::Heartbeat;

/// The position of the hash among a heartbeat's fields.
const MARK_FIELD: usize = 4;

pub(super) struct Witness<'a> {
    mesh: &'a Mesh,
    /// One task uses it, so any ordering will do.
    state: AtomicU64,
}

impl<'a> Witness<'a> {
    pub(super) const fn new(mesh: &'a Mesh) -> Self {
        Self { mesh, state: AtomicU64::new(0) }
    }

    /// Records the [state](super::feed::Control::state) after a check.
    pub(super) fn observe(&self, state: u64) {
        self.state.store(state, Relaxed);
    }

    /// Returns the text to send for `heartbeat`.
    pub(super) fn mark(&self, heartbeat: Heartbeat) -> String {
        let own = self.mesh.members().into_iter().find(|member| member.is_self);
        heartbeat.encode() + &own.map(|own| format!(" {}", self.mark_of(&own))).unwrap_or_default()
    }

    /// Returns whether a heartbeat counts. Those of standalone meshes have no hash, and always do.
    pub(super) fn counts(&self, text: &str) -> bool {
        text.split(' ').nth(MARK_FIELD).is_none_or(|mark| {
            self.mesh.members().iter().any(|it| it.state.is_live() && self.mark_of(it) == mark)
        })
    }

    fn mark_of(&self, Member { name, boot, addr, .. }: &Member) -> String {
        let state = self.state.load(Relaxed);
        ChannelName::EMPTY.with(format!("{name} {boot} {addr} {state}")).hash.to_string()
    }
}
