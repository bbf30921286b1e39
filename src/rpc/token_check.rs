//! The RPC that asks a peer whether it has reached a consistency token.

use std::sync::Arc;
use std::time::Duration;

use weft_cache::{BootTime, TimeSource};
use weft_proto::time::Instant;

use super::CONFIRMED;
use super::handlers::Handlers;
use crate::mailbox::Request;

/// The handler name. The request is a token as text, and the response is [`CONFIRMED`] once the
/// peer has applied it.
const NAME: &str = "weft.tokens";
/// How long the responder waits for the token's records.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Registers the responder.
pub(crate) fn serve_tokens(handlers: &Handlers, time: TimeSource) {
    let mailbox = Arc::clone(handlers.mailbox());
    handlers.register(NAME, move |request| {
        let token = str::from_utf8(request.bytes()).ok().and_then(|text| text.parse().ok());
        let Some(token) = token else { return };
        let deadline = Instant::from_nanos(time.now().as_nanos()) + TIMEOUT;
        let deadline = BootTime::from_nanos(deadline.as_nanos());
        let on_reached = Box::new(move || request.respond(CONFIRMED.to_vec()));
        mailbox.send(Request::Reach { token, deadline, on_reached });
    });
}

/// Returns whether `peer` confirms, within about [`TIMEOUT`], that it has reached `token`.
#[cfg(feature = "regions")]
pub(crate) async fn has_reached(
    mailbox: &crate::mailbox::Mailbox,
    peer: weft_proto::id::PeerId,
    token: &crate::types::ConsistencyToken,
) -> bool {
    super::call(mailbox, peer, NAME, token.to_string().into()).await.as_deref() == Some(CONFIRMED)
}
