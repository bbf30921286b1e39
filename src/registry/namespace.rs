//! A validated namespace, and the records that are published under it.

use weft_proto::id::{KeyHash, Namespace};
use weft_proto::wire::record::RecordKind;

use super::KeyRequests;
use crate::publish::Outgoing;
use crate::types::{GroupKey, NamespaceError};

/// A namespace name, with the settings needed to build its records.
#[derive(Clone, Debug)]
pub(crate) struct NamespaceRef {
    pub(crate) name: Namespace,
    /// Whether its records carry keys even if no consumer requests them.
    carries_keys: bool,
    /// Whether the namespace's cache is local to this process.
    pub(crate) is_local: bool,
}

impl NamespaceRef {
    /// Validates `name`.
    pub(crate) fn new(
        name: &str,
        carries_keys: bool,
        is_local: bool,
    ) -> Result<Self, NamespaceError> {
        Ok(Self { name: Namespace::new(name)?, carries_keys, is_local })
    }

    /// Returns the record that invalidates a key.
    pub(crate) fn record(&self, hash: KeyHash, key: &[u8], requests: &KeyRequests) -> Outgoing {
        let text = self.sends_keys(requests).then(|| key.into());
        Outgoing { text, ..Outgoing::plain_key(self.name.clone(), hash) }
    }

    /// Returns whether records carry their keys as well as the hashes.
    #[inline]
    pub(crate) fn sends_keys(&self, requests: &KeyRequests) -> bool {
        self.carries_keys || requests.covers(&self.name)
    }

    /// Returns the record that carries a key's new value.
    pub(crate) fn push_record(&self, hash: KeyHash, text: Vec<u8>) -> Outgoing {
        Outgoing { hash, text: Some(text.into()), ..self.broad_record(RecordKind::Push, None) }
    }

    /// Returns the record that invalidates a non-empty group of keys.
    pub(crate) fn group_record(&self, keys: &[GroupKey], requests: &KeyRequests) -> Outgoing {
        let (first, others) = keys.split_first().expect("invariant: a group has keys");
        let first = self.record(first.0, &first.1, requests);
        // A group is one run, so all of its records have keys or none has.
        let text = |key: &[u8]| first.text.is_some().then(|| key.into());
        Outgoing { others: others.iter().map(|(hash, key)| (*hash, text(key))).collect(), ..first }
    }

    /// Returns a record that applies to the entries that `text` selects, or to the whole namespace.
    pub(crate) fn broad_record(&self, kind: RecordKind, text: Option<&[u8]>) -> Outgoing {
        let (namespace, text) = (self.name.clone(), text.map(Box::from));
        Outgoing {
            kind,
            namespace,
            hash: KeyHash(0),
            text,
            note: None,
            others: Box::default(),
            change: None,
        }
    }
}
