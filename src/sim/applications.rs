//! What the applications of simulated peers call beside their caches: as [`Mesh`](crate::Mesh) has it, without one.

use std::path::Path;
use std::sync::Arc;

use super::options::PeerAt;
use super::process::Process;
use super::world::Sim;
use crate::coherence::{
    Acked, Codec, ConsistencyToken, Message, PublishError, Raw, Replicated, ReplicatedBuilder,
    ReplicatedError,
};

impl Sim {
    /// A namespace that a peer holds, as [`Mesh::replicated`](crate::Mesh::replicated) and `open` give it, but at once: it may
    /// have nothing yet.
    ///
    /// # Panics
    /// When the name is not valid.
    pub fn replicated(&mut self, at: PeerAt, name: &str, limit: usize) -> Replicated<Vec<u8>> {
        let open = |builder: ReplicatedBuilder<_>| builder.limit_bytes(limit).begin();
        self.hold(at, name, Raw, open).expect("a valid namespace")
    }

    /// The same, from a snapshot.
    ///
    /// # Errors
    /// When that can't be taken up.
    pub fn replicated_from(
        &mut self,
        at: PeerAt,
        name: &str,
        limit: usize,
        path: &Path,
    ) -> Result<Replicated<Vec<u8>>, ReplicatedError> {
        let open = |builder: ReplicatedBuilder<_>| builder.limit_bytes(limit).restore(path).begin();
        self.hold(at, name, Raw, open)
    }

    /// The same, set up and opened by `open`.
    pub(super) fn hold<V: Clone + Send + Sync + 'static, R>(
        &mut self,
        at: PeerAt,
        name: &str,
        codec: impl Codec<V>,
        open: impl FnOnce(ReplicatedBuilder<V>) -> R,
    ) -> R {
        let process = &self.processes[at.0];
        let (registry, publisher) = (Arc::clone(&process.registry), process.publisher.clone());
        let opened = open(ReplicatedBuilder::new(name, Arc::new(codec), registry, publisher));
        self.turn_soon(at);
        opened
    }

    /// A token for everything published at a peer before, as [`Mesh::token`](crate::Mesh::token).
    /// The future is done some time after the peer's next turn.
    pub fn token(
        &self,
        at: PeerAt,
    ) -> impl Future<Output = Result<ConsistencyToken, PublishError>> + Send + 'static {
        let requests = Arc::clone(self.processes[at.0].registry.token_requests());
        async move { requests.issue().await }
    }

    /// Publishes a message at a peer, as [`Mesh::publish`](crate::Mesh::publish).
    pub fn publish(
        &self,
        at: PeerAt,
        namespace: &str,
        key: impl AsRef<[u8]>,
        message: impl AsRef<[u8]>,
    ) -> Message<'_> {
        let Process { publisher, registry, .. } = &self.processes[at.0];
        Message::new(publisher, registry, namespace, key.as_ref(), message.as_ref())
    }

    /// Waits until so many others have applied everything published at a peer before, as
    /// [`Mesh::acked`](crate::Mesh::acked).
    pub fn acked(&self, at: PeerAt, peers: usize) -> Acked<'static> {
        Acked::new(&self.processes[at.0].registry, Some(peers))
    }
}
