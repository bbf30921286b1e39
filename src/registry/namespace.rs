//! A validated namespace, and the records that are published under it.

use weft_proto::id::{KeyHash, Namespace};
use weft_proto::wire::record::RecordKind;

use crate::publish::Outgoing;
use crate::types::{GroupKey, NamespaceError};

/// A namespace name, with the settings needed to build its records.
#[derive(Clone, Debug)]
pub(crate) struct NamespaceRef {
    pub(crate) name: Namespace,
    /// Whether its records carry keys, not just hashes.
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
    pub(crate) fn record(&self, hash: KeyHash, key: &[u8]) -> Outgoing {
        let (kind, namespace, text) = (RecordKind::Key, self.name.clone(), self.text(key));
        Outgoing { kind, namespace, hash, text, note: None, others: Box::default(), change: None }
    }

    /// Returns the record that carries a key's new value.
    pub(crate) fn push_record(&self, hash: KeyHash, text: Vec<u8>) -> Outgoing {
        Outgoing { kind: RecordKind::Push, text: Some(text.into()), ..self.record(hash, &[]) }
    }

    /// Returns the record that invalidates a non-empty group of keys.
    pub(crate) fn group_record(&self, keys: &[GroupKey]) -> Outgoing {
        let (first, others) = keys.split_first().expect("invariant: a group has keys");
        let others = others.iter().map(|(hash, key)| (*hash, self.text(key))).collect();
        Outgoing { others, ..self.record(first.0, &first.1) }
    }

    fn text(&self, key: &[u8]) -> Option<Box<[u8]>> {
        self.carries_keys.then(|| key.into())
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
