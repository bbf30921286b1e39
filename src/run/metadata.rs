//! Announces this peer's replicated namespaces in its member metadata.
//!
//! An invalidation does not remove replicated values. The announcement lets a peer that does not
//! replicate a namespace warn about that.

use super::event_loop::EventLoop;
use crate::directory::FACT_VALUE_BYTES_MAX;

/// The metadata key. Its value is a space-separated list of namespaces.
const KEY: &str = "weft.replicated";

impl EventLoop {
    /// Updates the metadata entry, unless the application has set it.
    pub(super) fn announce_replicated(&self) {
        if self.settings.metadata.iter().any(|(key, _)| key == KEY) {
            return;
        }
        let mut names = String::new();
        for replica in self.station.shared.services.replicated_metrics() {
            let name = replica.namespace;
            if !name.starts_with("weft.") && names.len() + name.len() <= FACT_VALUE_BYTES_MAX {
                names.extend([&name, " "]);
            }
        }
        let names = names.trim_end();
        let own = self.io.directory.metadata(self.settings.node.name.as_str());
        if own.get(KEY).map_or("", String::as_str) != names {
            // Fails only if the application uses every entry. The announcement is advisory.
            let _ = self.io.directory.set(KEY, names);
        }
    }
}
