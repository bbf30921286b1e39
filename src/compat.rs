//! Names from earlier releases, kept so that existing programs still compile.
//!
//! All of them are hidden from the documentation. The `Held` names are plain aliases, and the rest
//! are deprecated. Fields and enum variants cannot be declared outside their types, so those are
//! declared there and filled in here. The `sim::storm` module is declared in `sim`.
//! `docs/reference/releases.md` lists the replacements.

#![expect(deprecated, reason = "this module implements the deprecated names")]

use crate::cache::{Cache, Reservation, Written};
use crate::mesh::{Mesh, MeshBuilder};
use crate::publish::{Call as _, EntryOptions, Portion};
pub use crate::replicated::{
    Replicated as Held, ReplicatedBuilder as HeldBuilder, ReplicatedError as HeldError,
    ReplicatedMaps as HeldMaps, ReplicatedMeta as HeldMeta, ReplicatedState as HeldState,
    ReplicatedWrite as HeldWrite,
};
use crate::types::{Codec, ConsistencyToken, PublishError};
pub use crate::view::ReplicatedMetrics as HeldFigures;
use crate::view::{Family, Metrics, StreamStatus};

#[doc(hidden)]
#[deprecated(note = "renamed to `ConsistencyToken`")]
pub type Token = ConsistencyToken;

#[doc(hidden)]
#[deprecated(note = "renamed to `EntryOptions`")]
pub type Keep = EntryOptions;

#[doc(hidden)]
#[deprecated(note = "no API uses this type; `monotonic_nanos` reads a monotonic clock")]
pub type BootTime = weft_cache::BootTime;

#[doc(hidden)]
impl Mesh {
    pub fn held<V>(&self, namespace: &str, codec: impl Codec<V>) -> HeldBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.replicated(namespace, codec)
    }

    #[deprecated(note = "use `Mesh::builder`")]
    pub fn eventual(cluster: impl Into<String>) -> MeshBuilder {
        Self::builder(cluster)
    }

    #[deprecated(note = "use `invalidate(namespace, key).try_now()`")]
    pub fn try_invalidate(
        &self,
        namespace: &str,
        key: impl AsRef<[u8]>,
    ) -> Result<(), PublishError> {
        self.invalidate(namespace, key).try_now()
    }
}

#[doc(hidden)]
impl<V: Clone + Send + Sync + 'static> Cache<V> {
    #[deprecated(
        note = "racy with concurrent writers: call `begin_write` before changing the source"
    )]
    pub fn insert(&self, key: impl AsRef<[u8]>, value: V) -> Result<(), PublishError> {
        self.insert_keeping(key, value, &EntryOptions::new())
    }

    #[deprecated(
        note = "racy with concurrent writers: use `begin_write` and `insert_with_options`"
    )]
    pub fn insert_keeping(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
        options: &EntryOptions,
    ) -> Result<(), PublishError> {
        options.check()?;
        into_result(self.begin_write(key).block()?.insert_with_options(value, options))
    }

    #[deprecated(note = "racy with concurrent writers: use `begin_write(key).try_now()`")]
    pub fn try_insert(&self, key: impl AsRef<[u8]>, value: V) -> Result<(), PublishError> {
        into_result(self.begin_write(key).attempt(Portion::Whole)?.insert(value))
    }

    #[deprecated(note = "racy with concurrent writers: use `begin_write`, then `Mesh::token`")]
    pub async fn insert_with_token(
        &self,
        key: impl AsRef<[u8]>,
        value: V,
    ) -> Result<ConsistencyToken, PublishError> {
        self.insert(key, value)?;
        // Invalidating no keys publishes nothing, and its token covers the write.
        self.invalidate_keys::<&str>([]).token().await
    }

    #[deprecated(note = "use `invalidate(key).token()`")]
    pub async fn invalidate_with_token(
        &self,
        key: impl AsRef<[u8]>,
    ) -> Result<ConsistencyToken, PublishError> {
        self.invalidate(key).token().await
    }

    #[deprecated(note = "use `invalidate(key).try_now()`")]
    pub fn try_invalidate(&self, key: impl AsRef<[u8]>) -> Result<(), PublishError> {
        self.invalidate(key).try_now()
    }

    #[deprecated(note = "use `invalidate_all().try_now()`")]
    pub fn try_invalidate_all(&self) -> Result<(), PublishError> {
        self.invalidate_all().try_now()
    }

    // The next three fail only for a key, tag or prefix that no stored value can have.

    #[deprecated(note = "use `invalidate(key).local()`")]
    pub fn invalidate_local(&self, key: impl AsRef<[u8]>) {
        let _ = self.invalidate(key).local();
    }

    #[deprecated(note = "use `invalidate_tag(tag).local()`")]
    pub fn invalidate_tag_local(&self, tag: impl AsRef<[u8]>) {
        let _ = self.invalidate_tag(tag).local();
    }

    #[deprecated(note = "use `invalidate_prefix(prefix).local()`")]
    pub fn invalidate_prefix_local(&self, prefix: impl AsRef<[u8]>) {
        let _ = self.invalidate_prefix(prefix).local();
    }
}

/// Converts the outcome of a write to the result that `insert` returns.
const fn into_result(written: Written) -> Result<(), PublishError> {
    match written {
        Written::Stored | Written::Overtaken | Written::NoLease | Written::Clogged => Ok(()),
        Written::TooHeavy { weight, max } => Err(PublishError::TooHeavy { weight, max }),
        Written::TooManyTags { tags, max } => Err(PublishError::TooManyTags { tags, max }),
        Written::TagLength { len, max } => Err(PublishError::TagLength { len, max }),
        Written::Unpublished => Err(PublishError::Closed),
    }
}

#[doc(hidden)]
impl<V: Clone + Send + Sync + 'static> Reservation<V> {
    #[deprecated(note = "renamed to `fill_with_options`")]
    pub fn fill_keeping(self, value: V, options: &EntryOptions) -> bool {
        self.fill_with_options(value, options)
    }
}

impl StreamStatus {
    pub(crate) const fn fill_deprecated_fields(&mut self) {
        self.sealed = self.ended;
    }
}

impl Metrics {
    pub(crate) fn with_deprecated_fields(mut self) -> Self {
        (self.packets_in, self.packets_out) = (self.packets.received, self.packets.sent);
        self.packet_bytes_in = self.packet_bytes.received;
        self.packet_bytes_out = self.packet_bytes.sent;
        self.receive_calls = self.socket_calls.received;
        self.send_calls = self.socket_calls.sent;
        let inbox_full = self.directory_drops.iter().find(|(reason, _)| *reason == "inbox_full");
        self.directory_sections_dropped = inbox_full.map_or(0, |(_, count)| *count);
        self
    }

    /// Returns the renamed metrics under their earlier names, given the `current` families.
    pub(crate) fn deprecated_families(&self, current: &[Family]) -> Vec<Family> {
        let alias = |family: &Family| match family.name {
            "weft_cache_writes_total" => Some(Family {
                name: "weft_cache_inserts_total",
                help: "Deprecated alias of weft_cache_writes_total.",
                ..family.clone()
            }),
            "weft_directory_dropped_total" => Some(Family {
                name: "weft_directory_sections_dropped_total",
                help: "Deprecated alias of weft_directory_dropped_total for the reason inbox_full.",
                samples: vec![(Vec::new(), self.directory_sections_dropped as f64)],
                ..family.clone()
            }),
            _ => None,
        };
        current.iter().filter_map(alias).collect()
    }
}

#[cfg(feature = "sim")]
mod simulator {
    use std::path::Path;

    use crate::replicated::{Replicated as Held, ReplicatedError as HeldError};
    use crate::sim::{PeerAt, Sim};

    #[doc(hidden)]
    impl Sim {
        pub fn held(&mut self, at: PeerAt, name: &str, limit: usize) -> Held<Vec<u8>> {
            self.replicated(at, name, limit)
        }

        pub fn held_from(
            &mut self,
            at: PeerAt,
            name: &str,
            limit: usize,
            path: &Path,
        ) -> Result<Held<Vec<u8>>, HeldError> {
            self.replicated_from(at, name, limit, path)
        }

        #[deprecated(note = "use `links_mut().multicast` or `cut`")]
        pub fn deafen(&mut self, host: usize, deaf: bool) {
            self.block_multicast(host, deaf);
        }

        #[deprecated(note = "use `slow_down` to make a socket buffer overflow")]
        pub fn set_socket_buffer(&mut self, at: PeerAt, bytes: usize) {
            self.resize_socket_buffer(at, bytes);
        }
    }
}
