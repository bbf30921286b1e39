//! Request/response RPC between peers, over unreliable packets.
//!
//! A request is addressed to a peer and a name. The receiving peer passes it to the handler that is
//! registered under that name in its [`Handlers`]. A loading cache uses the name of its namespace;
//! Weft's own services use names that begin with `weft.`.
//!
//! The first byte of a response is a status. This module defines [`NO_HANDLER`] and [`DECLINED`],
//! and handlers define the others.

mod endpoint;
mod handlers;
mod message;
mod token_check;

use tokio::sync::oneshot;
use weft_proto::id::{Namespace, PeerId};

pub(crate) use self::endpoint::Endpoint;
pub(crate) use self::handlers::{Handlers, Listener, RpcRequest};
pub(crate) use self::message::fuzz_message;
#[cfg(feature = "regions")]
pub(crate) use self::token_check::has_reached;
pub(crate) use self::token_check::serve_tokens;
use crate::mailbox::{Mailbox, Request, RpcCall};

/// The maximum size of a request or a response.
const BYTES_MAX: usize = 1 << 20;

/// The response if no handler is registered, or the handler dropped the request.
pub(crate) const NO_HANDLER: &[u8] = &[0];
/// The response if the handler cannot serve this request now.
pub(crate) const DECLINED: &[u8] = &[1];
/// The response of a check that succeeded.
pub(crate) const CONFIRMED: &[u8] = &[2];

/// Sends a request to the handler `name` on a peer. Returns `None` if the peer does not respond.
pub(crate) async fn call(
    mailbox: &Mailbox,
    to: PeerId,
    name: &str,
    request: Vec<u8>,
) -> Option<Vec<u8>> {
    let (reply, response) = oneshot::channel();
    let call = RpcCall { to, namespace: Namespace::new(name).ok()?, request, reply };
    mailbox.send(Request::Call(call));
    weft_cache::sync::woken(response).await.ok()
}
