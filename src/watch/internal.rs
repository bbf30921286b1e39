//! Recognises the value records that implement a write but mean nothing to an application.
//!
//! These are the markers around a group of writes, patches, and the elements of Redis collections.
//! The writer of a patch or an element also publishes an invalidation of the application's key.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_proto::wire::patch::Patch;
use weft_proto::wire::record::split_message;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::reserved::{ELEMENT_PREFIX, GROUP_MARKER_PREFIX, HIDDEN_TAG};

/// Far more than the 16 databases of a Redis server.
const DATABASES_MAX: usize = 256;

/// Filters the value records of one watch.
///
/// A deletion has no tags, and an application's binary key can start with [`ELEMENT_PREFIX`]. Such
/// a record is therefore omitted only in a namespace that is known to be a Redis database.
#[derive(Debug, Default)]
pub(super) struct InternalRecords {
    /// The namespaces in which this watch has seen an element.
    databases: BTreeSet<Arc<str>>,
}

impl InternalRecords {
    pub(super) fn includes(&mut self, namespace: &Arc<str>, text: &[u8]) -> bool {
        let (key, _) = split_message(text);
        if !key.starts_with(ELEMENT_PREFIX) {
            return key.starts_with(GROUP_MARKER_PREFIX) || Patch::read(text).is_some();
        }
        let change = ValueRecord::read(text).map(|record| record.change);
        let Some(ValueChange::Set { tags, .. }) = change else {
            let number = namespace.strip_prefix("redis").and_then(|it| it.parse::<u8>().ok());
            return number.is_some() || self.databases.contains(namespace);
        };
        let is_element = tags.iter().any(|tag| tag == HIDDEN_TAG);
        if is_element && self.databases.len() < DATABASES_MAX {
            self.databases.insert(Arc::clone(namespace));
        }
        is_element
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::wire::value::Tags;

    use super::*;

    #[test]
    fn binary_key_is_an_element_only_in_a_redis_database() {
        let text =
            |change| ValueRecord { version: 1, key: b"\0e12345678", of: None, change }.text();
        let set =
            |tags| ValueChange::Set { lives_ms: 0, tags: Tags::read(tags).unwrap(), value: b"" };
        let (hidden, mut records) =
            (Tags::bytes([HIDDEN_TAG]).unwrap(), InternalRecords::default());
        for (namespace, change, is_internal) in [
            ("users", set(&[]), false),
            ("redis0", set(&[]), false),
            ("redis0", ValueChange::Delete, true),
            ("carts", set(&hidden), true),
            ("carts", ValueChange::Delete, true),
            ("users", ValueChange::Delete, false),
        ] {
            let text = text(change).unwrap();
            assert_eq!(records.includes(&namespace.into(), &text), is_internal, "{namespace}");
        }
    }
}
