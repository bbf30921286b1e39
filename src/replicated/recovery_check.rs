//! The RPC that asks a peer whether its replicas reflect all the records that it has applied.
//!
//! They may not if it flushed records that it could not recover, until anti-entropy has run.

use std::sync::Arc;

use super::namespace::Spaces;
use crate::rpc::{REACHED, YOURSELF};

/// The request lists namespaces, separated by spaces. The response is [`CONFIRMED`] unless a
/// replica of one of them may lack values. Peers of release `b31bfee` have no such handler.
const NAME: &str = "weft.replicas";

/// Registers the request handler.
pub(super) fn serve(spaces: &Arc<Spaces>) {
    // A strong reference would form a cycle through the registry.
    let weak = Arc::downgrade(spaces);
    spaces.registry().rpc().register(NAME, move |request| {
        let Some(spaces) = weak.upgrade() else { return };
        let names = String::from_utf8_lossy(request.bytes());
        let is_recovering = spaces.any_recovering(&names.split(' ').collect());
        request.answer(if is_recovering { YOURSELF } else { REACHED }.to_vec());
    });
}

/// Returns whether `peer` confirms that its replicas of `namespaces` are up to date.
#[cfg(feature = "regions")]
pub(crate) async fn has_values(
    mailbox: &crate::mailbox::TokenRequests,
    peer: weft_proto::id::PeerId,
    namespaces: &[&str],
) -> bool {
    if namespaces.is_empty() {
        return true;
    }
    let response = crate::rpc::ask(mailbox, peer, NAME, namespaces.join(" ").into()).await;
    matches!(response.as_deref(), Some(REACHED | crate::rpc::NOBODY))
}
