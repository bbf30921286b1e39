//! The intent of a write: other peers invalidate its keys if the writer dies before it ends.

use super::open_write::{Keys, OpenWrite};
use crate::bugs::StalenessBug;
use crate::mailbox::Intent;
use crate::ops::{AnnounceError, SilentPeers, acknowledged};

impl<V: Clone + Send + Sync + 'static, K: Keys<V>> OpenWrite<V, K> {
    fn is_shared(&self) -> bool {
        self.slot.is_some() && self.shared.publisher.has_queue()
    }

    /// Returns `true` if the write publishes an intent as it begins.
    #[inline]
    pub(super) fn needs_intent(&self) -> bool {
        self.is_shared()
            && self.shared.config.write_intents != Some(false)
            && !StalenessBug::BeginsUnannounced.is_injected()
    }

    /// Publishes the write's record as an intent, unless it has one.
    pub(super) fn open_intent(&self) -> Option<&Intent> {
        let open = || Intent::open(self.shared.registry.mailbox(), vec![self.record()]);
        self.intent.get_or_init(open).as_ref()
    }

    pub(super) async fn announce(&self) -> Result<(), AnnounceError> {
        if !self.is_shared() {
            return Ok(());
        }
        self.intent.get().into_iter().flatten().for_each(Intent::renew);
        acknowledged(&self.shared.registry, self.open_intent(), SilentPeers::Await).await
    }
}
