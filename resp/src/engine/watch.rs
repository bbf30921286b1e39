//! The leader's table of watched keys, for the clients of all agents.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use weft::extension::MemberId;

use crate::command::Error;
use crate::config::DATABASES;
use crate::keyspace::Keyspace;

/// The most memory that all watches may take.
const BYTES_MAX: usize = 64 << 20;
/// The memory charged for a watch in addition to its key.
const OVERHEAD_BYTES: usize = 160;

/// A client that watches keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Watcher {
    /// `None` for this agent.
    pub(super) agent: Option<MemberId>,
    pub(super) client: u64,
}

#[derive(Debug, Default)]
struct Watch {
    /// The database and name of each key, and whether it existed when the watch began.
    keys: Vec<(usize, Rc<[u8]>, bool)>,
    /// The number of `WATCH` commands. It is lower than the client's if another leader ran some.
    commands: u32,
    is_broken: bool,
}

#[derive(Debug, Default)]
pub(super) struct Watches {
    by_key: [BTreeMap<Rc<[u8]>, BTreeSet<Watcher>>; DATABASES],
    by_watcher: BTreeMap<Watcher, Watch>,
    bytes: usize,
}

impl Watches {
    pub(super) fn is_empty(&self) -> bool {
        self.by_watcher.is_empty()
    }

    /// Runs `WATCH` in the selected database.
    pub(super) fn add(
        &mut self,
        watcher: Watcher,
        keys: &[&[u8]],
        keyspace: &Keyspace,
    ) -> Result<(), Error> {
        if self.bytes + keys.iter().map(|key| OVERHEAD_BYTES + key.len()).sum::<usize>() > BYTES_MAX
        {
            return Err(Error::new(format!(
                "ERR watched keys exceed {BYTES_MAX} bytes on the leader; watch fewer keys"
            )));
        }
        let (watch, db) = (self.by_watcher.entry(watcher).or_default(), keyspace.selected());
        watch.commands = watch.commands.saturating_add(1);
        for key in keys.iter().map(|&key| Rc::<[u8]>::from(key)) {
            if self.by_key[db].entry(Rc::clone(&key)).or_default().insert(watcher) {
                self.bytes += OVERHEAD_BYTES + key.len();
                let exists = keyspace.contains(&key);
                watch.keys.push((db, key, exists));
            }
        }
        Ok(())
    }

    /// Ends a watch that should consist of this many `commands`. Returns whether its transaction
    /// may run.
    pub(super) fn finish(&mut self, watcher: Watcher, commands: u32, keyspace: &Keyspace) -> bool {
        self.take(watcher).is_some_and(|watch| {
            // A key can expire some time before its removal is reported.
            let has_expired = |(db, key, existed): &(usize, Rc<[u8]>, bool)| {
                *existed && keyspace.kind_in(*db, key).is_none()
            };
            watch.commands == commands && !watch.is_broken && !watch.keys.iter().any(has_expired)
        })
    }

    /// Breaks the watches on a key, or on the keys of a database that was replaced.
    pub(super) fn touch(&mut self, db: usize, key: Option<&[u8]>, keyspace: &Keyspace) {
        let Some(key) = key else {
            for watch in self.by_watcher.values_mut() {
                watch.is_broken |= watch.keys.iter().any(|(key_db, key, existed)| {
                    *key_db == db && (*existed || keyspace.kind_in(db, key).is_some())
                });
            }
            return;
        };
        for watcher in self.by_key[db].get(key).into_iter().flatten() {
            self.by_watcher.entry(*watcher).and_modify(|watch| watch.is_broken = true);
        }
    }

    pub(super) fn remove(&mut self, watcher: Watcher) {
        self.take(watcher);
    }

    /// Removes the watches of another agent, or of one of its clients.
    pub(super) fn remove_agent(&mut self, agent: MemberId, client: Option<u64>) {
        let [first, last] = [0, u64::MAX]
            .map(|bound| Watcher { agent: Some(agent), client: client.unwrap_or(bound) });
        while let Some((&watcher, _)) = self.by_watcher.range(first..=last).next() {
            self.remove(watcher);
        }
    }

    pub(super) fn clear(&mut self) {
        if !self.by_watcher.is_empty() {
            *self = Self::default();
        }
    }

    fn take(&mut self, watcher: Watcher) -> Option<Watch> {
        let watch = self.by_watcher.remove(&watcher)?;
        for (db, key, _) in &watch.keys {
            self.bytes -= OVERHEAD_BYTES + key.len();
            if let Some(watchers) = self.by_key[*db].get_mut(key)
                && watchers.remove(&watcher)
                && watchers.is_empty()
            {
                self.by_key[*db].remove(key);
            }
        }
        Some(watch)
    }
}
