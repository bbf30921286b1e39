//! The mesh's live members, which are the only peers that the directory gossips with or about.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use chitchat::ChitchatId;

/// The addresses of the other live members, by name. The member list bounds its size.
#[derive(Debug, Default)]
pub(super) struct Roster(BTreeMap<String, SocketAddr>);

impl Roster {
    pub(super) fn insert(&mut self, name: &str, addr: SocketAddr) {
        self.0.insert(name.to_owned(), addr);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(super) fn addrs(&self) -> BTreeSet<SocketAddr> {
        self.0.values().copied().collect()
    }

    /// Returns the nodes that are neither `own` nor the newest generation of a live member.
    pub(super) fn departed<T>(
        &self,
        own: &ChitchatId,
        nodes: &BTreeMap<ChitchatId, T>,
    ) -> BTreeSet<ChitchatId> {
        let (mut ids, mut departed) = (nodes.keys().peekable(), BTreeSet::new());
        while let Some(id) = ids.next() {
            let is_superseded = ids.peek().is_some_and(|next| next.node_id == id.node_id);
            if id != own && (is_superseded || !self.contains(&id.node_id)) {
                departed.insert(id.clone());
            }
        }
        departed
    }
}
