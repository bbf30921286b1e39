//! A validated configuration, from which the event loop or the simulator starts a peer.

use std::sync::Arc;

use weft_proto::id::ClusterName;

use super::Mesh;
use super::profile::Profile;
use super::readiness::Readiness;
use crate::registry::Registry;
use crate::run::Settings;
use crate::station::Running;
use crate::view::HealthRules;

pub(crate) struct Plan {
    pub(crate) settings: Settings,
    pub(crate) registry: Arc<Registry>,
    /// The cluster name without a region.
    pub(super) cluster: ClusterName,
    pub(super) profile: Profile,
    pub(super) health_rules: HealthRules,
}

impl Plan {
    /// Returns the mesh of a peer that has been assembled from this plan.
    pub(crate) fn into_mesh(self, running: Running) -> Mesh {
        let Self { settings, registry, cluster, profile, health_rules } = self;
        let readiness = Readiness::new(settings.expects_peers(), settings.min_members);
        let mesh = Mesh::from_parts(Some(running), registry, cluster, profile, readiness);
        *mesh.inner.source.health_rules() = health_rules;
        mesh
    }
}
