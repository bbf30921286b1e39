//! Decides which heartbeats count, and so which other followers this one can rely on.
//!
//! A heartbeat ends in a hash of its sender's identity and last check. It counts only if both of
//! these hold. Otherwise the receiver soon publishes by itself.
//!
//! - The sender is a live member of this mesh. Two meshes can have one name and one database, as
//!   can the sides of a partition.
//! - Its last check had the same result as this follower's. A follower finds DDL by comparing two
//!   of its own checks, so a new one depends on the publisher to have found what came before.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use weft::{Member, Mesh};

use crate::follow::ChannelName;
use crate::follow::election::Heartbeat;

/// The default has no mesh, and is for sending probes.
#[derive(Default)]
pub(super) struct Witness {
    mesh: Option<Mesh>,
    /// A hash of the last check. One task uses it, so any ordering will do.
    state: AtomicU64,
}

impl Witness {
    pub(super) fn new(mesh: &Mesh) -> Self {
        Self { mesh: Some(mesh.clone()), ..Self::default() }
    }

    /// Records the result of a check.
    pub(super) fn observe<'a>(&self, state: impl IntoIterator<Item = &'a String>) {
        let state = state.into_iter().fold(ChannelName::EMPTY, ChannelName::with);
        self.state.store(state.hash, Relaxed);
    }

    /// Returns the payload for a heartbeat or probe.
    pub(super) fn mark(&self, text: &str) -> String {
        let own = self.members().find(|member| member.is_self);
        format!("{text} {}", own.map(|own| self.mark_of(&own)).unwrap_or_default())
    }

    /// Returns the text of a probe, or of a heartbeat that counts.
    pub(super) fn accept<'a>(&self, payload: &'a str) -> Option<&'a str> {
        let (text, mark) = payload.rsplit_once(' ')?;
        let is_sender = |member: Member| member.state.is_live() && self.mark_of(&member) == mark;
        (Heartbeat::decode(text).is_none() || self.members().any(is_sender)).then_some(text)
    }

    fn members(&self) -> impl Iterator<Item = Member> {
        self.mesh.iter().flat_map(Mesh::members)
    }

    fn mark_of(&self, Member { name, boot, addr, .. }: &Member) -> String {
        let state = self.state.load(Relaxed);
        format!("{:x}", ChannelName::EMPTY.with(format!("{name} {boot} {addr} {state}")).hash)
    }
}
