//! Runs the followers of the agent's sources.

use tracing::{info, warn};
use weft::status::code;
use weft::{Mesh, MeshBuilder};

use crate::config::AgentConfig;

/// Tells the other peers which tables this agent follows, so that they notice when no agent does.
pub(super) fn announce(config: &AgentConfig, builder: MeshBuilder) -> MeshBuilder {
    weft_store::source::announce(config.sources.iter().map(|it| &it.value.source), builder)
}

/// Starts each follower without waiting for its database. The tasks end with the mesh.
pub(super) fn start(config: &AgentConfig, mesh: &Mesh) {
    if config.sources.is_empty() {
        return;
    }
    for source in &config.sources {
        let (source, mesh) = (source.value.source.clone(), mesh.clone());
        info!(source = source.name(), "source started");
        tokio::spawn(async move { source.follow(&mesh).await });
    }
    let namespaces = config.sources.iter().flat_map(|it| it.value.source.namespaces());
    tokio::spawn(super::source_review::run(mesh.clone(), namespaces.map(str::to_owned).collect()));
    if mesh.status().findings.iter().any(|finding| finding.code == code::ALONE) {
        warn!(
            "database changes reach no cache until an application joins or connects to this agent; \
             for Python workers without settings, run `python -m weft_mesh follow FILE` instead"
        );
    }
}
