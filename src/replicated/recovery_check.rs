//! The RPC that asks a peer whether its replicas reflect all the records that it has applied.
//!
//! They may not if it flushed records that it could not recover, until anti-entropy has run.

use std::sync::Arc;

use super::namespace::ReplicaTable;
use crate::rpc::{CONFIRMED, DECLINED};

/// The request lists namespaces, separated by spaces. The response is [`CONFIRMED`] unless a
/// replica of one of them may lack values.
const HANDLER_NAME: &str = "weft.replicas";

/// Registers the request handler.
pub(super) fn register(table: &Arc<ReplicaTable>) {
    // A strong reference would form a cycle through the registry.
    let weak = Arc::downgrade(table);
    table.registry().rpc().register(HANDLER_NAME, move |request| {
        let Some(table) = weak.upgrade() else { return };
        let names = String::from_utf8_lossy(request.bytes());
        let is_recovering = table.any_recovering(&names.split(' ').collect());
        request.respond(if is_recovering { DECLINED } else { CONFIRMED }.to_vec());
    });
}

/// Returns whether `peer` confirms that its replicas of `namespaces` are up to date.
#[cfg(feature = "regions")]
pub(crate) async fn is_up_to_date(
    mailbox: &crate::mailbox::Mailbox,
    peer: weft_proto::id::PeerId,
    namespaces: &[&str],
) -> bool {
    if namespaces.is_empty() {
        return true;
    }
    let response = crate::rpc::call(mailbox, peer, HANDLER_NAME, namespaces.join(" ").into()).await;
    matches!(response.as_deref(), Some(CONFIRMED | crate::rpc::NO_HANDLER))
}
