//! Adapts the remedies of findings to a mesh that runs over a broker.

use weft::status::{Finding, code};

/// Replaces a remedy that concerns seeds, firewalls, multicast or the path MTU.
pub(super) fn replace_udp_advice(finding: &mut Finding) {
    let remedy = match finding.code.as_str() {
        code::NOT_JOINED => {
            "unless it is the first peer, give it the same broker, key and cluster name as the others"
        }
        code::ONE_WAY_BLOCK
        | code::LINK_BLOCKED
        | code::MULTICAST
        | code::ADVERTISED_UNREACHABLE => {
            "check that the broker lets every peer publish and subscribe to all channels of the \
             mesh, and that its servers form one cluster"
        }
        code::CANARY_LOST | code::PACKET_LOSS | code::PATH_MTU => {
            "check the load of the broker and of the peers, and `weft_broker_dropped_total`"
        }
        _ => return,
    };
    remedy.clone_into(&mut finding.remedy);
}
