//! Reads that first wait for a consistency token.

use std::time::Duration;

use super::handle::Cache;
use crate::types::{Behind, ConsistencyToken};

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Waits until this peer has applied the writes in `token`, then looks up `key`.
    ///
    /// This provides read-your-writes consistency: a returned value was not stored before the
    /// token's write. `Ok(None)` is an ordinary miss, so load the value as usual.
    ///
    /// `timeout` is capped at one minute. A forged token can refer to writes that never arrive and
    /// make the call wait for the whole timeout, so keep it short for tokens from untrusted
    /// clients.
    ///
    /// The call can also time out if the token's writer has departed, followed by a thousand other
    /// peers.
    ///
    /// # Errors
    ///
    /// Returns [`Behind`] if this peer does not catch up in time, which includes the case that the
    /// writer crashed before any peer received the write. Also returns it immediately if 16,384
    /// calls are already waiting. Read from the source in that case, because the cached value may
    /// be older than the write.
    pub async fn get_at_least(
        &self,
        key: impl AsRef<[u8]>,
        token: &ConsistencyToken,
        timeout: Duration,
    ) -> Result<Option<V>, Behind> {
        let registry = self.registry();
        registry.mailbox().reach_within(token, &registry.time(), timeout).await?;
        Ok(self.get(key))
    }
}
