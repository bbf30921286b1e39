//! Shortcuts for [`Mesh`](crate::Mesh) methods, which need neither a future nor a peer's services.

use std::path::Path;
use std::task::Waker;
use std::time::Duration;

use super::options::PeerAt;
use super::world::Sim;
use crate::extension::Extension;
use crate::ops::{Acked, Message};
use crate::replicated::{Replicated, ReplicatedBuilder, ReplicatedError, Retention};
use crate::types::{Codec, ConsistencyToken, PublishError, Raw};

impl Sim {
    /// Opens a replicated namespace at a peer, with a size limit of `limit` bytes.
    ///
    /// Unlike opening one through [`Mesh::replicated`](crate::Mesh::replicated), this does not wait
    /// for the replica to synchronise, so it may have no values yet.
    ///
    /// # Panics
    /// Panics if the namespace cannot be opened, for example because the name is invalid.
    pub fn replicated(&mut self, peer: PeerAt, name: &str, limit: usize) -> Replicated<Vec<u8>> {
        let open = |builder: ReplicatedBuilder<_>| builder.limit_bytes(limit).open_unsynced();
        self.open_replicated_with(peer, name, Raw, open)
            .expect("cannot open the replicated namespace")
    }

    /// Opens a replicated namespace like [`Sim::replicated`], restoring the snapshot at `path`.
    ///
    /// # Errors
    /// Returns [`ReplicatedError`] if the namespace cannot be opened or the snapshot restored.
    pub fn replicated_from(
        &mut self,
        peer: PeerAt,
        name: &str,
        limit: usize,
        path: &Path,
    ) -> Result<Replicated<Vec<u8>>, ReplicatedError> {
        let open = |builder: ReplicatedBuilder<_>| {
            builder.limit_bytes(limit).restore(path).open_unsynced()
        };
        self.open_replicated_with(peer, name, Raw, open)
    }

    /// Opens a replicated namespace at a peer. `open` configures the builder and opens it.
    pub(super) fn open_replicated_with<V: Clone + Send + Sync + 'static, R>(
        &mut self,
        peer: PeerAt,
        name: &str,
        codec: impl Codec<V>,
        open: impl FnOnce(ReplicatedBuilder<V>) -> R,
    ) -> R {
        let opened = open(self.processes[peer.0].mesh.replicated(name, codec));
        self.schedule_now(peer);
        opened
    }

    /// Sets how long, and how many, departed writers are remembered by the replicas of peers that
    /// start after this call. The defaults are one day and 4,096.
    #[doc(hidden)]
    pub const fn set_writer_retention(&mut self, age: Duration, writers: usize) {
        self.writer_retention = Retention { age, writers };
    }

    /// Returns the values of [`set_writer_retention`](Self::set_writer_retention).
    #[doc(hidden)]
    #[must_use]
    pub const fn writer_retention(&self) -> (Duration, usize) {
        (self.writer_retention.age, self.writer_retention.writers)
    }

    /// Returns the total number of writers in the causal contexts of a peer's replicas.
    #[doc(hidden)]
    #[must_use]
    pub fn context_writers(&self, peer: PeerAt) -> usize {
        self.processes[peer.0].station.peer.services.replicas.writer_count()
    }

    /// Opens an extension at a peer, like [`Mesh::extension`](crate::Mesh::extension).
    ///
    /// # Panics
    /// Panics if the name is invalid or in use, or if the peer has stopped.
    pub fn extension(&mut self, peer: PeerAt, name: &str, waker: Waker) -> Extension {
        let opened = self.processes[peer.0].mesh.extension(name, waker);
        self.wake(peer);
        opened.expect("cannot open the extension")
    }

    /// Requests a consistency token for everything a peer has published, like
    /// [`Mesh::token`](crate::Mesh::token).
    ///
    /// The future needs the peer's event loop to run, so advance virtual time between polls.
    pub fn token(
        &self,
        peer: PeerAt,
    ) -> impl Future<Output = Result<ConsistencyToken, PublishError>> + Send + 'static {
        let mesh = self.processes[peer.0].mesh.clone();
        async move { mesh.token().await }
    }

    /// Publishes a message from a peer, like [`Mesh::publish`](crate::Mesh::publish).
    pub fn publish(
        &self,
        peer: PeerAt,
        namespace: &str,
        key: impl AsRef<[u8]>,
        message: impl AsRef<[u8]>,
    ) -> Message<'_> {
        self.processes[peer.0].mesh.publish(namespace, key, message)
    }

    /// Waits until `peers` other peers have applied everything this peer has published, like
    /// [`Mesh::acked`](crate::Mesh::acked).
    pub fn acked(&self, peer: PeerAt, peers: usize) -> Acked<'static> {
        self.processes[peer.0].mesh.acked(peers)
    }
}
