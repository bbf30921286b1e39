//! Lets a new leader publish the `expired` events that its predecessor did not.
//!
//! Every agent expires keys on its own. One that does not lead remembers each of them until the
//! leader's event arrives, which can also happen first.

use std::collections::BTreeMap;
use std::mem::take;

use super::Keyspace;
use super::record::Record;
use crate::bugs::Bug;
use crate::config::{DATABASES, Events};

/// How long a key is remembered while a leader is heard. That leader has then deleted it instead.
const AGE_MAX_MS: u64 = 30_000;
/// How much later a key can expire here than on the leader.
const LAG_MAX_MS: u64 = 1_000;
/// The memory for remembered keys, of which each takes [`OVERHEAD_BYTES`] besides its name.
const BYTES_MAX: usize = 16 << 20;
const OVERHEAD_BYTES: usize = 64;

/// A key's deadline, and whether the leader has reported it.
type State = (u64, bool);

#[derive(Debug, Default)]
pub(super) struct Expiries {
    keys: [BTreeMap<Box<[u8]>, State>; DATABASES],
    bytes: usize,
    /// The number of keys that did not fit since a leader was last heard.
    dropped: usize,
}

impl Expiries {
    fn insert(&mut self, db: usize, key: &[u8], state: State) {
        if self.bytes >= BYTES_MAX {
            self.dropped += usize::from(!state.1);
        } else if self.keys[db].insert(key.into(), state).is_none() {
            self.bytes += OVERHEAD_BYTES + key.len();
        }
    }

    fn remove(&mut self, db: usize, key: &[u8]) -> Option<State> {
        self.keys[db].remove(key).inspect(|_| self.bytes -= OVERHEAD_BYTES + key.len())
    }
}

impl Keyspace {
    /// Notes a message of another agent, which may be an `expired` event.
    pub(crate) fn note_event(&mut self, channel: &[u8], message: &[u8]) {
        let Some((db, key)) = self.parse_expired(channel, message) else { return };
        if self.expiries.remove(db, key).is_none()
            && let Some(record) = self.databases[db].table.get(key)
            && record.deadline <= self.now + LAG_MAX_MS
        {
            self.expiries.insert(db, key, (record.deadline, true));
        }
    }

    /// Forgets old keys. Call it regularly while there is a leader.
    pub(crate) fn prune_expiries(&mut self) {
        self.take_expiries(|now, (deadline, _)| now > deadline + AGE_MAX_MS);
        self.expiries.dropped = 0;
    }

    /// Publishes the missing events. Call it on the leader.
    pub(crate) fn publish_missed_expiries(&mut self) {
        for (_, db, key) in self.take_expiries(|_, (_, is_reported)| !is_reported) {
            // The leader may have extended it just in time.
            if self.kind_in(db, &key).is_none() && !Bug::ForgetsExpiries.is(self.bug) {
                self.counters.expired += 1;
                self.notify_in(db, Events::EXPIRED, "expired", &key);
            }
        }
        if let count @ 1.. = take(&mut self.expiries.dropped) {
            tracing::warn!(count, "too many keys expired without a leader; their events are lost");
        }
    }

    /// Reports or remembers a key that has expired and left the index.
    pub(super) fn on_expiry(&mut self, db: usize, old: &Record, is_leader: bool) {
        let is_reported = self.expiries.remove(db, old.key()) == Some((old.deadline, true));
        if is_reported || self.databases[db].was_hollow(old) {
            return;
        }
        let has_channel =
            self.events.contains(Events::KEYEVENT) || self.events.contains(Events::KEYSPACE);
        if is_leader {
            self.counters.expired += 1;
            self.notify_in(db, Events::EXPIRED, "expired", old.key());
        } else if has_channel && self.events.contains(Events::EXPIRED) {
            self.expiries.insert(db, old.key(), (old.deadline, false));
        }
    }

    /// Removes some keys, and returns each after its deadline and database, oldest first.
    fn take_expiries(&mut self, is_taken: fn(u64, State) -> bool) -> Vec<(u64, usize, Box<[u8]>)> {
        let (Expiries { keys, bytes, .. }, mut taken) = (&mut self.expiries, Vec::new());
        for (db, keys) in keys.iter_mut().enumerate() {
            keys.retain(|key, state| {
                let is_taken = is_taken(self.now, *state);
                if is_taken {
                    *bytes -= OVERHEAD_BYTES + key.len();
                    taken.push((state.0, db, key.clone()));
                }
                !is_taken
            });
        }
        taken.sort_unstable();
        taken
    }

    /// Returns the database and key of an `expired` event. Of its two forms, only one counts.
    fn parse_expired<'a>(&self, channel: &'a [u8], message: &'a [u8]) -> Option<(usize, &'a [u8])> {
        let is_by_event = self.events.contains(Events::KEYEVENT);
        let rest =
            channel.strip_prefix(if is_by_event { b"__keyevent@" } else { b"__keyspace@" })?;
        let (digits, rest) = rest.split_at(rest.iter().position(|&byte| byte == b'_')?);
        let db = str::from_utf8(digits).ok()?.parse().ok().filter(|&db| db < DATABASES)?;
        let name = rest.strip_prefix(b"__:")?;
        let (event, key) = if is_by_event { (name, message) } else { (message, name) };
        (event == b"expired").then_some((db, key))
    }
}
