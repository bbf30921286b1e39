//! Recent deliveries, which are repeated if their server turns out to have been replaced.
//!
//! A deposed primary accepts writes for a while, and a promoted replica can lack the last ones.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use super::item::Item;

/// Twice the time after which a Sentinel replaces a silent primary by default.
pub(super) const RETENTION: Duration = Duration::from_secs(60);
/// About 200,000 short keys. A change of server after more than that is a gap.
const BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Recent {
    /// The time, server and items of each delivery.
    deliveries: VecDeque<(Duration, String, Vec<Item>)>,
    bytes: usize,
    /// For each server, the time of the latest delivery whose items are not known.
    unlisted: BTreeMap<String, Duration>,
}

fn bytes(server: &str, items: &[Item]) -> usize {
    server.len() + items.iter().map(Item::bytes).sum::<usize>()
}

/// Returns the part of a server's identity that candidates share. The text after a NUL means
/// nothing to another process, which may also be of another version.
fn shared_part(server: &str) -> &str {
    server.split_once('\0').map_or(server, |(shared, _)| shared)
}

impl Recent {
    /// Returns the server of the oldest delivery that could still be lost, for other candidates.
    pub(super) fn server(&self) -> Option<&str> {
        let listed = self.deliveries.iter().map(|(_, server, _)| server);
        self.unlisted.keys().chain(listed).next().map(|server| shared_part(server))
    }

    pub(super) fn push(&mut self, now: Duration, server: String, items: Vec<Item>) {
        self.bytes += bytes(&server, &items);
        self.deliveries.push_back((now, server, items));
        while self.bytes > BYTES_MAX
            && let Some((at, server, items)) = self.deliveries.pop_front()
        {
            self.bytes -= bytes(&server, &items);
            self.push_unlisted(at, server);
        }
    }

    pub(super) fn push_unlisted(&mut self, at: Duration, server: String) {
        self.unlisted.insert(server, at);
    }

    /// Handles the finding that a connection opened `at` that time reached `current`. Returns the
    /// items that went to another server before, and whether there were more than those.
    pub(super) fn check(&mut self, at: Duration, current: &str) -> (Vec<Item>, bool) {
        let is_current = |server: &str| server == current || server == shared_part(current);
        let has_unlisted = self.unlisted.keys().any(|server| !is_current(server));
        self.unlisted.retain(|server, time| is_current(server) && at < *time + RETENTION);
        let mut lost = Vec::new();
        self.bytes = 0;
        for (time, server, items) in take(&mut self.deliveries) {
            if server != current && time <= at {
                lost.extend(items);
            } else if at < time + RETENTION {
                self.push(time, server, items);
            }
        }
        (lost, has_unlisted)
    }
}
