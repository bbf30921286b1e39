//! The simulator's access to a running gateway.

use std::sync::Arc;

use super::Gateway;
#[cfg(test)]
use crate::region::import::Importer;
use crate::region::simulated::RemoteEnd;
use crate::runtime::Runtime;

impl Gateway {
    /// Starts a session with a gateway of `region`, as if it had connected. Returns the other end of
    /// the connection, whose timers use `still`.
    pub(crate) fn connect(&self, region: &str, still: &Runtime, buffer_bytes: usize) -> RemoteEnd {
        let (inner, region) = (Arc::clone(&self.inner), region.to_owned());
        let ((sender, receiver), remote) = RemoteEnd::pair(&inner.runtime, still, buffer_bytes);
        self.inner.runtime.spawn(async move { inner.serve(&region, sender, receiver).await });
        remote
    }

    #[cfg(test)]
    pub(crate) fn importer(&self) -> Importer {
        self.inner.importer.clone()
    }
}
