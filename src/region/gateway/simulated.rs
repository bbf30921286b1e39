//! The simulator's access to a gateway.

use std::sync::Arc;

use super::{Gateway, GatewayBuilder};
use crate::bugs::Bug;
#[cfg(test)]
use crate::region::import::Importer;
use crate::region::simulated::RemoteEnd;
use crate::runtime::Runtime;

/// Bugs that can be injected into the election of an importer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionBug {
    /// Every gateway imports.
    ElectsAll,
    /// No gateway imports while a member is down.
    WaitsForDown,
}

impl GatewayBuilder {
    #[doc(hidden)]
    pub fn with_bug(mut self, bug: Option<ElectionBug>) -> Self {
        self.bugs.add(Bug::ElectsAll, bug == Some(ElectionBug::ElectsAll));
        self.bugs.add(Bug::WaitsForDown, bug == Some(ElectionBug::WaitsForDown));
        self
    }
}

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
