//! Explains why no seed has admitted this peer.

use std::net::SocketAddr;

use weft_proto::error::DropReason;
use weft_proto::node::Node;
use weft_proto::time::Now;

use super::search::Search;

/// Returns the cause and the remedy, for a peer whose socket is `bound` to that address.
pub(super) fn explain(search: &Search, node: &Node, now: Now, bound: SocketAddr) -> [String; 2] {
    let (config, seeds) = (node.config(), &search.resolved);
    match node.refused_by(now) {
        Some((from, DropReason::ForeignCluster)) => {
            let cause = format!("the peer at {from} is not in the cluster \"{}\"", config.cluster);
            return [
                cause,
                "if it belongs to this application, give both the same cluster name".into(),
            ];
        }
        Some((from, _)) => {
            let cause = format!("the peer at {from} has another key");
            return [
                cause,
                "if it belongs to this application, give both the same key file".into(),
            ];
        }
        None => {}
    }
    let mut addrs = search.others(node);
    addrs.retain(|addr| !search.siblings.contains(addr));
    let is_loopback = |addr: &SocketAddr| addr.ip().is_loopback();
    let (cause, remedy) = match (addrs.first(), seeds.unresolved.first()) {
        (None, Some(file)) if file.starts_with("file:") => (
            format!("the seed {file} has no address yet"),
            "create the file, and list the seeds in it",
        ),
        (None, Some(seed)) => (
            format!("the seed {seed} has no address yet"),
            "check the name; in Kubernetes, use a headless Service with publishNotReadyAddresses",
        ),
        (None, None) if seeds.addrs.is_empty() && !seeds.is_empty() => (
            "the seed file has no address yet".to_owned(),
            "list the seeds in it, including this host if it is the first",
        ),
        (Some(seed), _) if !addrs.iter().any(|&addr| config.reach.includes(addr)) => (
            format!("the seed {seed} has another IP version than this peer's address {bound}"),
            "remove the `bind` setting, or bind [::] to use both versions",
        ),
        (Some(_), _) if is_loopback(&bound) && !addrs.iter().any(is_loopback) => (
            "no seed answers, because this peer is on loopback".to_owned(),
            "give it the mesh's key, and leave `bind` unset or set it to :7946",
        ),
        _ => return no_answer(search, node, now, bound),
    };
    [cause, remedy.to_owned()]
}

fn no_answer(search: &Search, node: &Node, now: Now, bound: SocketAddr) -> [String; 2] {
    let mut remedy =
        "check that the seeds are running, their addresses are correct and no firewall \
                      blocks UDP; if they have another key or cluster name, their warnings say so"
            .to_owned();
    if !search.resolved.addrs.iter().any(|seed| seed.is_range) {
        remedy += "; a seed without a port also finds peers on a host's further ports";
    }
    // A shared list of seeds has this host's own name, which often resolves to loopback.
    let is_own = |from: &SocketAddr| from.ip().is_loopback() && from.port() == bound.port();
    if let Some(from) = node.echoed(now).filter(|from| !is_own(from)) {
        remedy += &format!(
            "; packets sent to {from} come back to this peer, as from a load balancer: use peer \
             addresses as seeds, or a DNS name that lists them all"
        );
    }
    ["no seed answers".to_owned(), remedy]
}
