//! Counters for metadata gossip, and their snapshot for metrics.

use std::sync::atomic::{AtomicU64, Ordering};

/// A thread-safe monotonic counter.
#[derive(Debug, Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, n: u64) {
        // Relaxed: the counter does not synchronize any other data.
        self.0.fetch_add(n, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        #[derive(Debug, Default)]
        pub(super) struct Counters { $(pub(super) $name: Counter),* }

        /// Cumulative counters and the current size of the directory.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub(crate) struct DirectoryStats {
            $($(#[$doc])* pub(crate) $name: u64,)*
            /// Nodes whose metadata is currently stored.
            pub(crate) nodes: u64,
            /// Total size of the stored metadata.
            pub(crate) fact_bytes: u64,
        }

        impl Counters {
            pub(super) fn read(&self, nodes: u64, fact_bytes: u64) -> DirectoryStats {
                DirectoryStats { $($name: self.$name.get(),)* nodes, fact_bytes }
            }
        }
    };
}

counters! {
    /// Sections processed.
    sections_in,
    /// Sections queued for sending.
    sections_out,
    /// Sections that are not valid fragments or are inconsistent with earlier ones.
    sections_malformed,
    /// Sections dropped because the inbox was full.
    inbox_dropped,
    /// Messages reassembled and passed to chitchat.
    messages_in,
    /// Messages sent by chitchat.
    messages_out,
    /// Messages that failed to decode or exceeded the decompression limit.
    messages_malformed,
    /// Reassembled messages dropped because chitchat's queue was full.
    messages_dropped,
    /// Messages not sent because the outbox was full.
    outbox_dropped,
    /// Messages not sent because they exceed the fragment limit, which means that the mesh has too
    /// many peers for the directory.
    outbox_too_long,
    /// Partial messages evicted in favor of newer ones.
    partials_evicted,
    /// Peers not contacted because the contact queue was full. Gossip discovers them later.
    contacts_refused,
    /// Restarts of chitchat's task after it failed or exceeded a size limit.
    restarts,
}

impl DirectoryStats {
    /// Returns the drop counts by reason.
    pub(crate) fn drops(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("malformed", self.sections_malformed + self.messages_malformed),
            ("inbox_full", self.inbox_dropped),
            ("behind", self.messages_dropped),
            ("unfinished", self.partials_evicted),
            ("outbox_full", self.outbox_dropped),
            ("too_long", self.outbox_too_long),
            ("contacts_full", self.contacts_refused),
        ]
    }
}
