//! Converts the deadlines in stored values, which are on their writers' wall clocks, to this host's.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::strong::raw::{Expiry, Key, Op};

use super::watch::Snapshot;
use crate::keyspace::{image_deadline, with_image_deadline};

/// A smaller difference may be the time that the write took to commit, and is left as it is.
const TOLERANCE_MS: i64 = 1_000;

/// For each expiring key of a batch, its stored deadline and the local one, in Unix milliseconds.
#[derive(Default)]
pub(super) struct Deadlines(BTreeMap<Key, (i64, i64)>);

impl Deadlines {
    /// Takes the times that the keys had left at some moment from `sent_ms` to `now_ms`.
    pub(super) fn learn(
        &mut self,
        snapshot: &Snapshot,
        left: &[Option<Duration>],
        (sent_ms, now_ms): (i64, i64),
    ) {
        let known = snapshot.iter().enumerate().filter_map(|(index, (key, value))| {
            let stored = image_deadline(&value.as_ref()?.bytes)?;
            let left = left.get(index).and_then(|&left| i64::try_from(left?.as_millis()).ok());
            let plausible = sent_ms - TOLERANCE_MS..=now_ms + TOLERANCE_MS;
            let left = left.filter(|&left| !plausible.contains(&stored.saturating_sub(left)));
            Some((key.clone(), (stored, left.map_or(stored, |left| sent_ms.saturating_add(left)))))
        });
        self.0 = known.collect();
    }

    /// Gives each value its local deadline. Returns `false` if one has changed since it was learnt.
    pub(super) fn localise(&self, snapshot: &mut Snapshot) -> bool {
        let mut values =
            snapshot.iter_mut().filter_map(|(key, value)| Some((key, value.as_mut()?)));
        values.all(|(key, value)| {
            let Some(stored) = image_deadline(&value.bytes) else { return true };
            let known = self.0.get(key).filter(|(learnt, _)| *learnt == stored);
            if let Some(&(_, local)) = known.filter(|(_, local)| *local != stored) {
                value.bytes = with_image_deadline(&value.bytes, local).into();
            }
            known.is_some()
        })
    }

    /// Gives each write that keeps its key's time to live the stored deadline back.
    pub(super) fn restore(&self, writes: &mut [Op]) {
        for write in writes {
            if let Op::Put(key, image, Expiry::Keep) = write
                && let Some(&(stored, _)) =
                    self.0.get(key).filter(|(stored, local)| stored != local)
            {
                *image = with_image_deadline(image, stored).into();
            }
        }
    }
}
