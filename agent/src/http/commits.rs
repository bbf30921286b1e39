//! The commits that agents were built from, which tell two builds of one version apart.
//!
//! Each agent announces its commit in its member metadata. Services that embed the library
//! announce none.

use std::collections::BTreeMap;

use weft::status::Member;
use weft::{Mesh, MeshBuilder};

const METADATA_KEY: &str = "weft.commit";

pub(crate) fn announce_commit(builder: MeshBuilder, commit: Option<&str>) -> MeshBuilder {
    match commit {
        Some(commit) => builder.fact(METADATA_KEY, commit),
        None => builder,
    }
}

/// Returns the commit of each member that has announced one, by name.
pub(super) fn announced_commits(mesh: &Mesh) -> BTreeMap<String, String> {
    let commit = |mut member: Member| Some((member.name, member.facts.remove(METADATA_KEY)?));
    mesh.members().into_iter().filter_map(commit).collect()
}
