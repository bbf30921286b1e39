//! Keeps the values of a namespace within its [regions](crate::replicated::ReplicatedBuilder::regions).
//!
//! The exporter sends a value record only to a region that the record names. This module has the
//! checks of the importing side, which compare the record and its route with the local replica.

use std::collections::BTreeMap;

use weft_proto::wire::record::RecordKind;

use super::frame::Records;
use super::gaps::Gaps;
use super::import::{Importer, Neighbour};
use super::progress::StatusQuery;
use super::routes::Path;
use crate::replicated::{Residency, is_incompatible, is_synced, residency};

impl Importer {
    /// Returns whether `records` may be published here, and opens a gap if values are refused that
    /// this region should have.
    ///
    /// Values need a local replica with exactly their regions. A replica without that list would
    /// pass them on to any region that runs anti-entropy with it. The records of a region with
    /// another merge function could remove values that their writer has not seen.
    pub(super) fn admits(&self, from: &Neighbour, records: &Records<'_>, gaps: &Gaps) -> bool {
        let name = records.namespace;
        if records.record_kind() != Some(RecordKind::Value) || !self.carried.contains(name) {
            return true;
        }
        let is_admitted = match (residency(&self.replicas, name), &records.regions) {
            (None, None) => true,
            (Some(local), _) if !local.contains(from.region.as_str()) => return false,
            (Some(local), Some(named)) => {
                local.names().eq(named.iter().copied()) && is_synced(&self.replicas, name)
            }
            (Some(_), None) | (None, Some(_)) => false,
        };
        let is_admitted =
            is_admitted && !is_incompatible(&self.replicas, name, from.region.as_str());
        if !is_admitted {
            gaps.open(name);
        }
        is_admitted
    }

    /// Returns the carried namespaces that this peer replicates and that may enter `region`.
    pub(super) fn replicated_to(&self, region: &str) -> Vec<&str> {
        let mut names = self.carried.replicated(&self.replicas);
        names.retain(|name| residency(&self.replicas, name).is_none_or(|to| to.contains(region)));
        names
    }

    /// Returns whether `query` concerns values that could not take the route that it has taken.
    pub(super) fn is_route_barred(&self, query: &StatusQuery) -> bool {
        let Some((source, relays)) = query.path.split_first() else { return false };
        self.limited_namespaces().any(|(name, regions)| {
            query.namespace.as_ref().is_none_or(|only| only == name)
                && regions.contains(source)
                && relays.iter().any(|relay| !regions.contains(relay))
        })
    }

    /// Returns a warning for each named region whose route leads through one that is not named.
    pub(super) fn barred_routes(&self, routes: &BTreeMap<String, Path>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, regions) in self.limited_namespaces() {
            for (source, path) in routes.iter().filter(|(source, _)| regions.contains(source)) {
                if let Some(relay) = path.iter().find(|relay| !regions.contains(relay)) {
                    warnings.push(format!(
                        "values of {name} from region {source} are not forwarded here, because the \
                         route passes through {relay}, which is not one of the namespace's \
                         regions; link to {source} directly"
                    ));
                }
            }
        }
        warnings
    }

    fn limited_namespaces(&self) -> impl Iterator<Item = (&String, Residency)> {
        let names = self.carried.names.iter();
        names.filter_map(|name| Some((name, residency(&self.replicas, name)?)))
    }
}
