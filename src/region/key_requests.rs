//! Passes requests for full keys between regions.
//!
//! They follow a heartbeat within its frame. Earlier gateways ignore bytes in that place, whereas a
//! new kind of frame would end the link.

use std::time::Duration;

use weft_proto::id::Namespace;
use weft_proto::time::Instant;

use super::CarriedNamespaces;
use crate::registry::Registry;

/// The interval at which unchanged requests are sent again, with their later deadlines.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Namespaces, each with the seconds that its request has left.
type Entries = Vec<(String, u64)>;

/// Decides when to send this region's requests over one connection.
#[derive(Default)]
pub(super) struct KeyRequestAdvertiser {
    sent: Entries,
    repeat_at: Instant,
}

impl KeyRequestAdvertiser {
    /// Returns the requests for the carried namespaces, if they are due.
    pub(super) fn poll(
        &mut self,
        registry: &Registry,
        carried: &CarriedNamespaces,
    ) -> Option<&Entries> {
        let now = Instant::from_nanos(registry.time().now().as_nanos());
        let deadlines = registry.key_requests.deadlines();
        let entries = Vec::from_iter(deadlines.iter().filter_map(|(name, deadline)| {
            // Every hop takes a second off, so that regions cannot keep each other's copies alive.
            let seconds = deadline.saturating_since(now).as_secs().checked_sub(1)?;
            carried.contains(name.as_str()).then(|| (name.to_string(), seconds))
        }));
        let is_same = entries.iter().map(|it| &it.0).eq(self.sent.iter().map(|it| &it.0));
        if is_same && (entries.is_empty() || now < self.repeat_at) {
            return None;
        }
        (self.sent, self.repeat_at) = (entries, now + REPEAT_INTERVAL);
        Some(&self.sent)
    }
}

/// Applies the requests in the bytes that follow a heartbeat, if there are any.
pub(super) fn import_key_requests(bytes: &[u8], registry: &Registry, carried: &CarriedNamespaces) {
    for (name, seconds) in postcard::from_bytes::<Entries>(bytes).unwrap_or_default() {
        if let Some(name) = Namespace::new(&name).ok().filter(|_| carried.contains(&name)) {
            registry.key_requests.add(name, Duration::from_secs(seconds));
        }
    }
}
