//! Finds the peers that replicate a namespace, for warnings and error messages.
//!
//! Peers list their replicated namespaces in their member metadata. The list is advisory: it
//! spreads by gossip, and its size is limited.

use weft::status::Member;
use weft::{Mesh, MeshBuilder};

/// The metadata key that the library maintains. Its value is a space-separated list.
const METADATA_KEY: &str = "weft.replicated";
/// The limit of [`MeshBuilder::fact`].
const METADATA_BYTES_MAX: usize = 1_024;

/// Announces `namespaces` from the start, so that other peers learn them on first contact.
///
/// Otherwise the library announces each namespace once it is open, which takes a gossip round.
pub(crate) fn announce_replicas(builder: MeshBuilder, namespaces: &[String]) -> MeshBuilder {
    let names = namespaces.join(" ");
    if names.is_empty() || names.len() > METADATA_BYTES_MAX {
        return builder;
    }
    builder.fact(METADATA_KEY, names)
}

/// Returns the name of a live peer, possibly this one, that is known to replicate `namespace`.
pub(super) fn find_replica(mesh: &Mesh, namespace: &str) -> Option<String> {
    if mesh.members().is_empty() {
        // A standalone mesh has no member metadata.
        let replicates = mesh.metrics().held.iter().any(|replica| replica.namespace == namespace);
        return replicates.then(|| mesh.name().to_owned());
    }
    live_replicas(mesh, namespace).next().map(|member| member.name)
}

/// Returns the live members that list `namespace`.
pub(super) fn live_replicas(mesh: &Mesh, namespace: &str) -> impl Iterator<Item = Member> {
    mesh.members().into_iter().filter(move |member| {
        let names = member.facts.get(METADATA_KEY).map_or("", String::as_str);
        member.state.is_live() && names.split_whitespace().any(|name| name == namespace)
    })
}
