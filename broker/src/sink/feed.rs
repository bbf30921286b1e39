//! Reads the namespace's changes into the backlog, while this candidate is elected.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Notify;
use weft::watch::{Applied, Flushed};
use weft::{Cursor, Mesh, Watch, WatchEvent, WatchFilter};

use super::change::{Change, Gap, changes};
use super::election::RENEW_INTERVAL;
use super::machine::Machine;
use super::status::Monitor;
use super::target::Accepts;

/// The most events to read before the other tasks get a turn.
const EVENTS_PER_TURN: usize = 1_024;
/// The repair log keeps no record for longer, so a greater age is due to a wrong clock.
const AGE_MAX: Duration = Duration::from_secs(3_600);
/// The most regions to remember. The first link of any further one is a gap.
const REGIONS_MAX: usize = 256;

struct Feed<'a> {
    monitor: &'a Monitor,
    watch: Watch,
    /// The last flush that this watch or those before it reported.
    last_flush: Option<Flushed>,
    /// Whether the records may have waited in the log, so that their timestamps tell their ages.
    is_catching_up: bool,
    /// The peer ID and generation of the gateway that imported each region's first record.
    importers: BTreeMap<String, (u64, u64)>,
}

/// Reads from `cursor` until the peer leaves. `renew` requests an early renewal of the cursor.
pub(super) async fn run(mesh: &Mesh, monitor: &Monitor, cursor: Option<Cursor>, renew: &Notify) {
    let watch_after = async |cursor: Option<Cursor>| {
        let filter = WatchFilter::namespace(&monitor.rules.namespace);
        mesh.watch(cursor.into_iter().fold(filter, WatchFilter::after)).await
    };
    let (runtime, watch) = (mesh.runtime(), watch_after(cursor).await);
    let mut feed =
        Feed { monitor, watch, last_flush: None, is_catching_up: true, importers: BTreeMap::new() };
    let (mut renew_at, mut event) = (runtime.now() + RENEW_INTERVAL, None);
    loop {
        feed.read(event.take());
        runtime.yield_now().await;
        monitor.backlog.wait_until(Machine::has_capacity).await;
        tokio::select! {
            biased;
            () = renew.notified() => {}
            () = runtime.sleep_until(renew_at) => {}
            next = feed.watch.next() => {
                let Some(next) = next else { return };
                event = Some(next);
                continue;
            }
        }
        renew_at = runtime.now() + RENEW_INTERVAL;
        // A cursor's timestamp advances only when its watch reads the log. A successor that started
        // or flushed after that time would report a needless gap.
        if feed.read(None) {
            let Some(cursor) = feed.watch.cursor().cloned() else { return };
            feed.watch = watch_after(Some(cursor)).await;
        }
    }
}

impl Feed<'_> {
    /// Adds `first` and the events that are ready to the backlog, and then the cursor. Returns
    /// `true` if no event is left.
    fn read(&mut self, mut first: Option<WatchEvent>) -> bool {
        let (backlog, mut is_drained) = (&self.monitor.backlog, false);
        for _ in 0..EVENTS_PER_TURN {
            if first.is_none() && !backlog.with(|machine, _| machine.has_capacity()) {
                self.is_catching_up = true;
                break;
            }
            let Some(event) = first.take().or_else(|| self.watch.next().now_or_never()?) else {
                is_drained = true;
                self.is_catching_up &= self.watch.is_behind();
                break;
            };
            self.add(event);
        }
        let cursor = self.watch.cursor().cloned().unwrap_or_default();
        backlog.with(|machine, _| machine.progress.push(cursor));
        is_drained
    }

    /// Returns the region whose link `record` starts, unless another gateway has imported from it.
    /// Both regions have then forgotten their link, and maybe the last changes too.
    fn first_link(&mut self, record: &Applied) -> Option<String> {
        let (region, importer) = (record.region.as_ref()?, (record.peer, record.boot));
        if !self.importers.contains_key(region) && self.importers.len() < REGIONS_MAX {
            self.importers.insert(region.clone(), importer);
        }
        (record.is_first_link() && self.importers.get(region) == Some(&importer))
            .then(|| region.clone())
    }

    fn add(&mut self, event: WatchEvent) {
        let (Monitor { rules, runtime, .. }, mut age) = (self.monitor, Duration::ZERO);
        if let WatchEvent::Applied(record) = &event
            && rules.sink.accepts != Accepts::Events
            && let Some(region) = self.first_link(record)
        {
            return self.monitor.add(age, Change::Gap(Gap::FirstLink(region)));
        }
        match &event {
            WatchEvent::Applied(record) if self.is_catching_up => {
                age = runtime.wall().saturating_sub(Duration::from_millis(record.version >> 16));
            }
            WatchEvent::Flushed(flush) => {
                // A new watch can repeat the last flush, without its namespaces.
                let mut flush = Flushed::clone(flush);
                flush.namespaces = None;
                if self.last_flush.replace(flush) == self.last_flush {
                    return;
                }
            }
            _ => {}
        }
        for change in changes(event, &rules.namespace, rules.sink.accepts) {
            self.monitor.add(age.min(AGE_MAX), change);
        }
    }
}
