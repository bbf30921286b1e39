//! Limits a replicated namespace to named regions.
//!
//! The list is part of the schema, so replicas with different lists refuse each other. It is also
//! attached to every value record, so that gateways know where the record may go.

use std::sync::Arc;

use weft_proto::id::{KeyHasher, Label};
use weft_proto::limits::{LABEL_BYTES_MAX, TARGETS_MAX};
use weft_proto::wire::note::Note;

use super::error::ReplicatedError;
use super::message::SCHEMA_BYTES_MAX;

/// The regions that may hold the values of a namespace, sorted and without duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Residency(Arc<[Label]>);

impl Residency {
    /// Validates the names that were passed to the builder.
    pub(super) fn new(mut names: Vec<String>) -> Result<Self, ReplicatedError> {
        names.sort_unstable();
        names.dedup();
        if names.is_empty() {
            return Err(ReplicatedError::NoRegions);
        }
        if names.len() > TARGETS_MAX {
            return Err(ReplicatedError::TooManyRegions { len: names.len(), max: TARGETS_MAX });
        }
        let label = |name: String| match Label::new(&name) {
            Ok(label) if !name.is_empty() => Ok(label),
            _ => Err(ReplicatedError::InvalidRegion { name, max: LABEL_BYTES_MAX }),
        };
        names.into_iter().map(label).collect::<Result<_, _>>().map(Self)
    }

    /// Checks that a peer may hold the values. `region` is `None` if its mesh admits the peers of
    /// any region, all of which would receive the records.
    pub(super) fn admit(&self, region: Option<&str>) -> Result<(), ReplicatedError> {
        match region {
            None => Err(ReplicatedError::RegionsNotSeparate),
            Some(region) if self.contains(region) => Ok(()),
            Some(region) => Err(ReplicatedError::OutsideRegions {
                region: region.to_owned(),
                regions: self.names().map(ToOwned::to_owned).collect(),
            }),
        }
    }

    pub(crate) fn contains(&self, region: &str) -> bool {
        self.names().any(|name| name == region)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(Label::as_str)
    }

    /// Returns the note for the namespace's value records.
    pub(crate) fn note(&self) -> Note {
        Note { regions: Some(Arc::clone(&self.0)), ..Note::default() }
    }

    /// Returns whether a schema may list regions.
    pub(super) fn is_in_schema(schema: &str) -> bool {
        schema.contains(" in ") || schema.contains('#')
    }

    /// Appends the regions to a schema. If the result is too long to announce, its end is replaced
    /// with a hash of the whole.
    pub(super) fn extend_schema(&self, schema: &str, hasher: &KeyHasher) -> String {
        let mut schema = format!("{schema} in {}", self.names().collect::<Vec<_>>().join(" "));
        if schema.len() > SCHEMA_BYTES_MAX {
            let hash = format!("#{}", hasher.hash(schema.as_bytes()));
            while schema.len() + hash.len() > SCHEMA_BYTES_MAX {
                schema.pop();
            }
            schema.push_str(&hash);
        }
        schema
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::ClusterName;

    use super::*;

    fn schema(base: &str, names: impl IntoIterator<Item = impl Into<String>>) -> String {
        let residency = Residency::new(names.into_iter().map(Into::into).collect()).unwrap();
        residency.extend_schema(base, &ClusterName::new("shop").unwrap().key_hasher())
    }

    #[test]
    fn schema_ignores_order_and_duplicates() {
        assert_eq!(schema("raw", ["us", "eu", "us"]), "raw in eu us");
    }

    #[test]
    fn longest_schemas_fit_and_still_differ() {
        let base = "é".repeat(SCHEMA_BYTES_MAX / 2);
        let names = |count| (0..count).map(|number| format!("{number:0LABEL_BYTES_MAX$}"));
        let [all, fewer] = [TARGETS_MAX, TARGETS_MAX - 1].map(|count| schema(&base, names(count)));
        assert!(all.len() <= SCHEMA_BYTES_MAX && fewer.len() <= SCHEMA_BYTES_MAX);
        assert_ne!(all, fewer);
    }
}
