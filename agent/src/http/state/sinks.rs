//! What the admin API needs from a sink. A build without brokers has no implementation.

use crate::http::types::{SetAsideKey, SinkStatus};

pub(crate) trait RunningSink: Send + Sync {
    fn status(&self) -> SinkStatus;
    fn set_aside(&self) -> Vec<SetAsideKey>;
    fn retry(&self);
    /// Returns the number of findings that it has ended.
    fn dismiss(&self) -> usize;
    /// Returns whether the key was waiting.
    fn skip(&self, key: &[u8]) -> bool;
}
