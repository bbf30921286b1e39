//! The methods of [`Mesh`] that open a service. Those of regions are in `region`.

use std::sync::Arc;
use std::task::Waker;

use crate::extension::{Extension, ExtensionError};
use crate::mesh::Mesh;
use crate::replicated::{Checkpoint, ReplicaTable, ReplicatedBuilder, ReplicatedError};
#[cfg(feature = "strong")]
use crate::strong::{Client, Election, Lock, Metrics, StrongBuilder};
use crate::types::Codec;

impl Mesh {
    /// Returns a builder for a [replicated](crate::Replicated) namespace.
    ///
    /// Every peer that opens the namespace keeps a full in-memory replica, and there is no backing
    /// store. All peers must use the same `codec`.
    pub fn replicated<V>(&self, namespace: &str, codec: impl Codec<V>) -> ReplicatedBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        let (table, publisher) = (Arc::clone(self.replicas()), self.parts().1.clone());
        ReplicatedBuilder::new(namespace, Arc::new(codec), table, publisher)
            .written_in(self.region())
    }

    /// Captures the values of open replicated namespaces at one moment, to save them in snapshot
    /// files while writes continue. Returns one result for each name, in order.
    ///
    /// The moment is between this peer's batches, and between the groups of any extension. If a
    /// replica is recovering missed writes, the call waits for up to 30 seconds, and then logs a
    /// warning and captures the values as they are. It also works after [`leave`](Self::leave).
    ///
    /// ```no_run
    /// # async fn example(mesh: weft::Mesh) -> Result<(), Box<dyn std::error::Error>> {
    /// let carts = mesh.checkpoint(&["carts"]).await.remove(0)?;
    /// tokio::task::spawn_blocking(move || carts.write_to("/var/lib/shop/carts")).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// - [`ReplicatedError::Unavailable`] if the namespace is not open and synchronised, or its
    ///   previous checkpoint still exists.
    /// - [`ReplicatedError::Over`] if the mesh has failed, or stopped in the middle of a batch.
    pub async fn checkpoint(
        &self,
        namespaces: &[&str],
    ) -> Vec<Result<Checkpoint, ReplicatedError>> {
        Checkpoint::request(self.replicas(), self.parts().1, namespaces).await
    }

    /// Opens an [extension](crate::extension), which connects to those of the same name on other
    /// peers.
    ///
    /// The event loop calls `waker` when [`Extension::poll`] has something new, so the waker must
    /// not block.
    ///
    /// # Errors
    ///
    /// Returns an [`ExtensionError`] if the mesh is standalone or has stopped, or if the name is
    /// invalid or in use.
    pub fn extension(&self, name: &str, waker: Waker) -> Result<Extension, ExtensionError> {
        let (registry, publisher) = self.parts();
        if self.is_standalone() {
            return Err(ExtensionError::Standalone);
        }
        Extension::open(name, &waker, (&self.services().extensions, registry), publisher.clone())
    }

    /// Returns why this peer refuses to serve replicated namespaces, with the remedy, or `None` if
    /// it serves them.
    ///
    /// A peer refuses until [`min_members`](crate::MeshBuilder::min_members) have been live, and
    /// while it has never met another peer but has evidence of peers that do not admit it, such as
    /// a seed with another key. Opening a namespace then waits, and calls on one that is already
    /// open fail with [`ReplicatedError::Unavailable`].
    #[must_use]
    pub fn replica_refusal(&self) -> Option<String> {
        self.parts().0.reports.refusal.load().as_deref().map(ToString::to_string)
    }

    pub(crate) fn replicas(&self) -> &Arc<ReplicaTable> {
        &self.services().replicas
    }
}

#[cfg(feature = "strong")]
impl Mesh {
    /// Returns a builder for a namespace of [linearizable values](crate::strong::Strong).
    ///
    /// The mesh needs [voters](crate::MeshBuilder::voters), unless it is standalone. The group
    /// stores only bytes, so all readers need a `codec` that can decode what the writers encode.
    pub fn strong<V>(&self, namespace: &str, codec: impl Codec<V>) -> StrongBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.strong_host().client().strong(namespace, codec)
    }

    /// Returns a request for the [distributed lock](Lock) `name`, which has 1 to 1,024 bytes.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.strong_host().client().lock(name)
    }

    /// Returns the [election](Election) `name`, which has 1 to 1,024 bytes.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        self.strong_host().client().election(name)
    }

    /// Returns this peer's client of the strong-mode group, for status, backups and raw requests.
    ///
    /// On a peer that is not a voter, the first use of strong mode starts the thread `weft-strong`.
    #[must_use]
    pub fn strong_client(&self) -> Client {
        self.strong_host().client().clone()
    }

    /// Returns this peer's strong-mode counters, or `None` if it is not a voter and has not used
    /// strong mode.
    #[must_use]
    pub fn strong_metrics(&self) -> Option<Metrics> {
        self.strong_host().metrics()
    }
}
