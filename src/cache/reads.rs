//! Counts and traces the reads of caches that ask for it, without slowing down the others. In a
//! standalone mesh, reads also apply the repeats that are due.
//!
//! Every read already compares its key's length with a limit. A cache that observes reads lowers
//! that limit to zero, which diverts all of its reads to the branch for over-long keys.

use std::sync::atomic::Ordering::Relaxed;

use weft_proto::limits::KEY_BYTES_MAX;

use super::Shared;
use crate::trace::Span;
use crate::types::{KeyTooLong, check_key};

/// The initial value of `Shared::plain_read_below`, with which all valid keys take the fast path.
pub(super) const UNOBSERVED: usize = KEY_BYTES_MAX + 1;

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Checks the key of a read, and counts or traces the read if the cache does so.
    #[inline]
    pub(crate) fn begin_read(&self, key: &[u8]) -> Result<(), KeyTooLong> {
        // Relaxed: a read that races with `observe_reads` is merely not counted.
        if key.len() < self.plain_read_below.load(Relaxed) { Ok(()) } else { self.observe(key) }
    }

    pub(super) fn observe_reads(&self) {
        self.plain_read_below.store(0, Relaxed);
    }

    pub(super) fn observes_reads(&self) -> bool {
        self.plain_read_below.load(Relaxed) != UNOBSERVED
    }

    #[cold]
    fn observe(&self, key: &[u8]) -> Result<(), KeyTooLong> {
        check_key(key)?;
        if self.repeats.is_some() {
            self.registry.repeat_without_loop();
        }
        if let Some(usage) = self.tiering.usage.get() {
            usage.record_read(self.hash(key));
        }
        if self.config.trace_reads == Some(true) {
            Span::get(self.namespace.name.as_str(), || self.state(key).can_read());
        }
        Ok(())
    }
}
