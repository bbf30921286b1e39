//! Connects the filters of `weft trace` to the caches that hold their keys.

use weft_proto::id::KeyHasher;

use super::Registry;
use crate::key_trace::{Filter, TraceLane, TraceRequest, TracedCopy};

impl Registry {
    /// Installs or renews a filter. Returns its events after the request's position, and the state
    /// of the key in its cache.
    pub(crate) fn trace_key(&self, request: &TraceRequest, hasher: &KeyHasher) -> TraceLane {
        let (cache, now) = (self.cache_named(&request.namespace), self.time.now());
        let copy = cache.map(|cache| cache.copy_of(&request.key));
        let copy = copy.or_else(|| Some(TracedCopy::new("no_cache", None, None)));
        let Some(filter) = self.key_traces.install(request, hasher, now) else {
            return TraceLane { copy, ..TraceLane::default() };
        };
        request.tags.iter().for_each(|tags| filter.learn_tags(tags));
        self.learn_tags(&filter);
        let mut lane = TraceLane { copy, ..filter.read(request.after, now) };
        // A standalone mesh has no log.
        lane.searching &= self.mailbox.has_loop();
        lane
    }

    /// Tells a filter the tags of its key, if that is cached.
    pub(crate) fn learn_tags(&self, filter: &Filter) {
        let cache = self.cache_named(&filter.namespace);
        if let Some(tags) = cache.and_then(|cache| cache.tags_of(filter.hash, &filter.key)) {
            filter.learn_tags(&tags);
        }
    }
}
