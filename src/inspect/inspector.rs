//! The handle that sends diagnostic requests.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_proto::id::PeerName;

use super::canary::{self, Canary};
use super::links::{self, Links};
use super::message::{InspectError, Method, decode_response, encode_request};
use super::report::Summary;
use super::source::{Annotate, Source};
use super::{service, summary};
use crate::key_trace::{TraceLane, TraceRequest};
use crate::rpc;

/// Sends diagnostic requests to the members of a mesh. Returned by
/// [`Mesh::inspector`](crate::Mesh::inspector).
///
/// Cloning is cheap. An inspector does not keep its peer in the mesh. A request fails after about a
/// second of silence, but waits for as long as the other peer reports progress, so give it a
/// timeout.
#[derive(Clone, Debug)]
pub struct Inspector {
    pub(super) source: Arc<Source>,
}

/// Keeps a function [registered](Inspector::annotate) until it is dropped.
#[must_use = "the annotation ends when this is dropped"]
pub struct Annotation {
    _annotate: Arc<Annotate>,
}

impl Inspector {
    pub(crate) const fn new(source: Arc<Source>) -> Self {
        Self { source }
    }

    /// Returns the summary of this peer, without history.
    ///
    /// Like [`Mesh::status`](crate::Mesh::status), it can be up to a second old.
    #[must_use]
    pub fn local(&self) -> Summary {
        summary::build(&self.source, summary::Request::default())
    }

    /// Asks the member named `peer`, which may be this peer, for its summary.
    ///
    /// # Errors
    ///
    /// Returns an [`InspectError`] if the peer does not answer.
    pub async fn summary(&self, peer: &str, with_history: bool) -> Result<Summary, InspectError> {
        self.ask(peer, Method::Summary, &summary::Request { history: with_history }).await
    }

    /// Asks the member named `peer`, which may be this peer, for its view of all other members.
    ///
    /// # Errors
    ///
    /// Returns an [`InspectError`] if the peer does not answer.
    pub async fn links(&self, peer: &str) -> Result<Links, InspectError> {
        self.ask(peer, Method::Links, &links::Request::default()).await
    }

    /// Like [`links`](Self::links), but lists only `members` and up to 16 that multicast does not
    /// reach, so that it is cheap to ask every peer of a large mesh.
    ///
    /// If `via` is given, that member forwards the request, which avoids a broken link to `peer`.
    ///
    /// # Errors
    ///
    /// Returns an [`InspectError`] if either peer does not answer. If `via` gets no reply, the
    /// error is [`InspectError::Busy`].
    pub async fn selected_links(
        &self,
        peer: &str,
        members: &[String],
        via: Option<&str>,
    ) -> Result<Links, InspectError> {
        let only = Some(members.iter().cloned().collect());
        let request = links::Request { only, forward_to: via.map(|_| peer.to_owned()) };
        self.ask(via.unwrap_or(peer), Method::Links, &request).await
    }

    /// Has the member named `peer` publish a canary, and returns which members acknowledged it.
    ///
    /// A canary is a [message](crate::Mesh::publish) of about 1 kB in the namespace `weft.canary`.
    /// It invalidates nothing, but counts in the metrics as a record and as a wait for
    /// acknowledgements.
    ///
    /// # Errors
    ///
    /// Returns an [`InspectError`] if the peer does not answer.
    pub async fn canary(&self, peer: &str) -> Result<Canary, InspectError> {
        self.ask(peer, Method::Canary, &canary::Request {}).await
    }

    /// Traces one key on the member named `peer`. Returns the state of its copy, its last
    /// invalidation, and the events since the request's position.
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

    /// Registers a function that adds findings, links or roles to each summary of this peer.
    ///
    /// The function runs in callers of [`local`](Self::local) and on the thread `weft-tasks`. It
    /// must not block, because that would stop diagnostics and the gossip of member metadata.
    pub fn annotate(&self, annotate: impl Fn(&mut Summary) + Send + Sync + 'static) -> Annotation {
        let annotate: Arc<Annotate> = Arc::new(annotate);
        let mut annotations = self.source.annotations();
        annotations.retain(|other| other.strong_count() > 0);
        annotations.push(Arc::downgrade(&annotate));
        Annotation { _annotate: annotate }
    }

    /// Counts a valid request that a service on this peer had to refuse.
    ///
    /// While the refusals of one `subject` keep recurring, the finding `requests_refused` says that
    /// they "keep failing", so name the requests in the plural. `error` has the form `cause; remedy`.
    /// Other peers can read both, so they must contain no keys, values or secrets.
    pub fn refused(&self, subject: &str, error: &dyn fmt::Display) {
        self.source.registry.note_refusal(subject, error);
    }

    /// Sends a request and decodes its response. A standalone mesh answers on the calling task.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        peer: &str,
        method: Method,
        request: &(impl Serialize + Sync),
    ) -> Result<T, InspectError> {
        let (source, request) = (&self.source, encode_request(request));
        let response = match (&source.shared, PeerName::new(peer)) {
            (Some(_), Ok(peer)) => {
                rpc::call(source.registry.mailbox(), peer.id(), method.name(), request).await
            }
            (None, _) if peer == source.name => service::answer(source, method, &request).await,
            _ => None,
        };
        decode_response(&response.ok_or(InspectError::NoReply)?)
    }
}

impl fmt::Debug for Annotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Annotation").finish_non_exhaustive()
    }
}
