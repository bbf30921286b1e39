//! `weft.trace`: installs or renews the filter for one key, and returns its events.

use super::inspector::Inspector;
use super::message::{InspectError, Method};
use super::source::Source;
use crate::key_trace::{TraceLane, TraceRequest};

impl Inspector {
    /// Traces one key on the member named `peer`, and returns the events since the request's
    /// position.
    ///
    /// The first request installs a filter, and each further one renews it. The filter records the
    /// records and flushes that cover the key, its refused fills and its overtaken writes, but no
    /// values. A peer has at most 16 filters, and each expires 60 s after its last renewal.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let (inspector, users) = (mesh.inspector(), mesh.cache::<u32>("users")?);
    /// let mut request = weft::inspect::TraceRequest::new("users", "ann");
    /// request.after = inspector.trace(mesh.name(), &request).await?.position;
    /// let fill = users.reserve("ann");
    /// users.invalidate("ann").await?;
    /// assert!(!fill.fill(1));
    /// let lane = inspector.trace(mesh.name(), &request).await?;
    /// assert_eq!(lane.events[0].event, "fill_refused");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns an [`InspectError`] if the peer does not answer.
    pub async fn trace(
        &self,
        peer: &str,
        request: &TraceRequest,
    ) -> Result<TraceLane, InspectError> {
        self.ask(peer, Method::Trace, request).await
    }
}

pub(super) fn answer(source: &Source, request: &TraceRequest) -> TraceLane {
    source.registry.trace_key(request, source.publisher.hasher())
}
