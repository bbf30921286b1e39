//! Feeds this peer's transfers and flushes to the filters of `weft trace`.

use std::sync::Arc;

use weft_proto::event::{Flush, FlushReason};
use weft_proto::node::{Destination, Hop, Node, Route, Transfer};
use weft_proto::shards::{ShardSet, shard_of};
use weft_proto::time::Instant;

use crate::bugs::{Bug, Bugs};
use crate::key_trace::{Filter, LogSearch, TraceEvent, name_of};
use crate::registry::Registry;

/// The number of receivers that an event names.
const NAMED_RECEIVERS_MAX: usize = 8;

/// The filters of the current iteration.
#[derive(Default)]
pub(crate) struct TracedKeys {
    /// Each filter, with the search for its earlier records until that ends.
    filters: Vec<(Arc<Filter>, Option<LogSearch>)>,
    pub(crate) bugs: Bugs,
}

impl TracedKeys {
    /// Adopts new filters, drops expired ones and advances a search. Without filters, this is one
    /// relaxed load.
    #[inline]
    pub(super) fn begin_iteration(&mut self, node: &mut Node, registry: &Registry) {
        if registry.key_traces.is_active() || !self.filters.is_empty() {
            self.refresh(node, registry);
        }
    }

    /// Records the node's transfers so far. Call this before applying them, while the entries that
    /// they invalidate still have their tags, and before any fill that they refuse.
    #[inline]
    pub(super) fn record_transfers(&self, node: &mut Node, registry: &Registry) {
        if !self.filters.is_empty() {
            self.drain(node, registry);
        }
    }

    /// Records a flush for the keys that it covers.
    pub(super) fn record_flush(&self, flush: &Flush, registry: &Registry) {
        for (filter, _) in &self.filters {
            let named = flush.whole.within().find(|(name, _)| name.as_str() == filter.namespace);
            let shards = named.map_or(ShardSet::NONE, |(_, shards)| *shards);
            if shards.union(flush.whole.everywhere()).contains(shard_of(filter.hash)) {
                let cause = Some(FlushReason::LABELS[flush.reason.slot()].to_owned());
                filter
                    .push(TraceEvent { cause, ..TraceEvent::new("flush") }, registry.time().now());
            }
        }
    }

    /// Asks for an iteration at once while a search is unfinished.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.filters.iter().any(|(_, search)| search.is_some()).then_some(Instant::ZERO)
    }

    #[cold]
    fn refresh(&mut self, node: &mut Node, registry: &Registry) {
        let current = registry.key_traces.filters(registry.time().now());
        self.filters.retain(|(known, _)| current.iter().any(|filter| Arc::ptr_eq(filter, known)));
        for filter in current {
            if !self.filters.iter().any(|(known, _)| Arc::ptr_eq(known, &filter)) {
                self.filters.push((filter, Some(LogSearch::new(node))));
            }
        }
        node.record_transfers(!self.filters.is_empty());
        if let Some((filter, search)) = self.filters.iter_mut().find(|(_, search)| search.is_some())
        {
            *search = search.take().and_then(|search| search.advance(node, filter));
        }
    }

    #[cold]
    fn drain(&self, node: &mut Node, registry: &Registry) {
        let transfers = node.take_transfers();
        if transfers.is_empty() {
            return;
        }
        let now = registry.time().now();
        for (filter, _) in &self.filters {
            registry.learn_tags(filter);
            for transfer in &transfers {
                let mut shared = None;
                filter.for_each_covering(node, (transfer.origin, &transfer.batch), |found| {
                    let mut event =
                        shared.get_or_insert_with(|| self.event(node, transfer)).clone();
                    if !found.is_targeted && matches!(transfer.hop, Hop::Received(..)) {
                        "skip".clone_into(&mut event.event);
                    }
                    filter.push(TraceEvent { record: Some(found.record), ..event }, now);
                });
            }
        }
    }

    /// Returns the event for a transfer, without its record.
    fn event(&self, node: &Node, transfer: &Transfer) -> TraceEvent {
        match &transfer.hop {
            Hop::Issued => TraceEvent::new("publish"),
            Hop::Sent(route, destinations) => sent(node, *route, destinations),
            Hop::Received(..) if Bug::IgnoresRoute.is(self.bugs) => {
                received(Route::Direct, name_of(node, transfer.origin.peer))
            }
            Hop::Received(route, from) => received(*route, name_of(node, *from)),
        }
    }
}

fn received(route: Route, from: String) -> TraceEvent {
    TraceEvent { route: Some(label(route)), from: Some(from), ..TraceEvent::new("apply") }
}

fn sent(node: &Node, route: Route, destinations: &[Destination]) -> TraceEvent {
    let addresses = destinations.iter().flat_map(|destination| match destination {
        Destination::Multicast => &[],
        Destination::Many(addresses) => &addresses[..],
        Destination::One(address) => std::slice::from_ref(address),
    });
    let names = addresses.clone().take(NAMED_RECEIVERS_MAX).map(|address| {
        let mut members = node.members().filter(|(_, state)| state.is_live());
        let member = members.find(|(member, _)| member.addr == *address);
        member.map_or_else(|| address.to_string(), |(member, _)| member.name.as_str().to_owned())
    });
    TraceEvent {
        route: Some(label(route)),
        to: names.collect(),
        receivers: addresses.count() as u64,
        multicast: destinations.contains(&Destination::Multicast),
        ..TraceEvent::new("send")
    }
}

fn label(route: Route) -> String {
    let label = match route {
        Route::Direct => "direct",
        Route::Relayed => "relayed",
        Route::Repaired => "repaired",
    };
    label.to_owned()
}
