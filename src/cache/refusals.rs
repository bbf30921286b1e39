//! Reports refused fills and overtaken writes to the filters of `weft trace`.

use weft_cache::NotStored;
use weft_proto::id::KeyHash;

use super::Shared;

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    /// Reports the reason why a loaded value was not stored.
    pub(super) fn trace_fill(&self, hash: KeyHash, error: NotStored) {
        self.trace_refusal("fill_refused", [hash], error);
    }

    /// Reports the reason why the values of a write were not stored.
    pub(super) fn trace_write(&self, hashes: impl IntoIterator<Item = KeyHash>, error: NotStored) {
        self.trace_refusal("write_overtaken", hashes, error);
    }

    fn trace_refusal(
        &self,
        event: &str,
        hashes: impl IntoIterator<Item = KeyHash>,
        error: NotStored,
    ) {
        let traces = &self.registry.key_traces;
        if matches!(error, NotStored::Overtaken) && traces.is_active() {
            let (namespace, time) = (self.namespace.name.as_str(), self.registry.time());
            hashes.into_iter().for_each(|hash| traces.refused(event, namespace, hash, &time));
        }
    }
}
