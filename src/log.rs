//! Asynchronous logging: forwards events to `tracing` from a dedicated thread.
//!
//! A subscriber is application code that may block or panic, so the event loop and other internal
//! callers never invoke it directly. The macros here mirror those of `tracing` and preserve level,
//! target, fields and order. They take ownership of the values that an event refers to.
//!
//! An event is lost if the queue is full or the subscriber panics on it. Both cases are counted and
//! reported in one log line when the subscriber recovers.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tracing::dispatcher::{self, Dispatch};
use tracing::level_filters::LevelFilter;
use tracing_core::dispatcher::has_been_set;

use weft_cache::sync::{LOG, contain};

/// Maximum queued events, about one megabyte in total. Enough for 1,000 peers to join and leave
/// twice while the subscriber is blocked.
const EVENTS_MAX: usize = 4_096;
/// How long the subscriber may block on one event before the status shows a warning.
const STALL_THRESHOLD: Duration = Duration::from_secs(10);

/// Events lost so far.
static LOST: LossCounters = LossCounters::new();
/// Lost events that have already been reported in a log line.
static REPORTED: LossCounters = LossCounters::new();

/// Counts of lost events by cause.
struct LossCounters {
    /// The queue was full.
    full: AtomicU64,
    /// The subscriber panicked.
    panicked: AtomicU64,
}

impl LossCounters {
    const fn new() -> Self {
        Self { full: AtomicU64::new(0), panicked: AtomicU64::new(0) }
    }

    fn get(&self) -> (u64, u64) {
        (self.full.load(Relaxed), self.panicked.load(Relaxed))
    }
}

macro_rules! debug {
    ($($event:tt)+) => {
        $crate::log::defer(::tracing::Level::DEBUG, move || ::tracing::debug!($($event)+))
    };
}

macro_rules! info {
    ($($event:tt)+) => {
        $crate::log::defer(::tracing::Level::INFO, move || ::tracing::info!($($event)+))
    };
}

macro_rules! warning {
    ($($event:tt)+) => {
        $crate::log::defer(::tracing::Level::WARN, move || ::tracing::warn!($($event)+))
    };
}

macro_rules! error {
    ($($event:tt)+) => {
        $crate::log::defer(::tracing::Level::ERROR, move || ::tracing::error!($($event)+))
    };
}

// Defining the macro as `warn` would be ambiguous with the built-in attribute.
pub(crate) use {debug, error, info, warning as warn};

/// Queues an event for the logging thread if `level` is enabled. Used by the macros.
pub(crate) fn defer(level: tracing::Level, event: impl FnOnce() + Send + 'static) {
    // This check does not call the subscriber. If none was ever set, queue the event anyway,
    // because `tracing` may forward it to the `log` crate.
    if level > LevelFilter::current() && has_been_set() {
        return;
    }
    run_deferred(Box::new(event));
}

/// Runs logging or tracing code of the application on the logging thread. Drops it if the queue is
/// full. The task is boxed so that this is compiled once, and not for each log statement.
pub(crate) fn run_deferred(task: Box<dyn FnOnce() + Send>) {
    if LOG.waiting() < EVENTS_MAX {
        LOG.leave(move || dispatch_event(task));
    } else {
        LOST.full.fetch_add(1, Relaxed);
    }
}

/// Runs a queued event, then reports any lost events.
fn dispatch_event(event: impl FnOnce()) {
    if contain(event).is_err() {
        LOST.panicked.fetch_add(1, Relaxed);
        return;
    }
    let (lost, reported) = (LOST.get(), REPORTED.get());
    // Wait until the queue is empty, so that a burst produces only one report.
    if lost == reported || LOG.waiting() > 0 {
        return;
    }
    let (full, panicked) = (lost.0 - reported.0, lost.1 - reported.1);
    let report = || {
        tracing::warn!(
            full,
            panicked,
            "log events were lost because the tracing subscriber was too slow or panicked"
        );
    };
    if contain(report).is_ok() {
        REPORTED.full.store(lost.0, Relaxed);
        REPORTED.panicked.store(lost.1, Relaxed);
    }
}

/// Returns the number of lost events by cause.
pub(crate) fn lost_events() -> Vec<(&'static str, u64)> {
    let (full, panicked) = LOST.get();
    vec![("full", full), ("panicked", panicked)]
}

/// Returns a status warning if the subscriber is stalled, since that cannot be logged.
pub(crate) fn warning() -> Option<String> {
    let busy = LOG.busy();
    (busy >= STALL_THRESHOLD).then(|| {
        format!(
            "the application's `tracing` subscriber has been blocked on one event for {} s; \
             logging is stalled, and new events are dropped once {EVENTS_MAX} are queued",
            busy.as_secs()
        )
    })
}

/// Runs third-party code that calls `tracing` directly, and hides its events from the subscriber.
///
/// If no subscriber has been set, the code runs as is: installing any dispatcher, even a no-op one,
/// permanently stops `tracing` from forwarding events to the `log` crate.
pub(crate) fn suppressed<R>(run: impl FnOnce() -> R) -> R {
    if has_been_set() { dispatcher::with_default(&Dispatch::none(), run) } else { run() }
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::sync::{Arc, Mutex};
    use std::time::Instant;

    use tracing::field::{Field, Visit};
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Metadata, Subscriber};

    use super::*;

    /// A subscriber that records events, and blocks on `gate` or panics if the message asks it to.
    struct ScriptedSubscriber {
        gate: Arc<Mutex<()>>,
        events: Arc<Mutex<Vec<String>>>,
    }

    struct Line(String);

    impl Visit for Line {
        fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
            self.0 += &format!(" {field}={value:?}");
        }
    }

    impl Subscriber for ScriptedSubscriber {
        fn enabled(&self, metadata: &Metadata<'_>) -> bool {
            metadata.target().starts_with("weft::log")
        }

        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }

        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}

        fn event(&self, event: &Event<'_>) {
            let metadata = event.metadata();
            let mut line = Line(format!("{} {}", metadata.level(), metadata.target()));
            event.record(&mut line);
            assert!(!line.0.contains("panic!"), "injected subscriber panic");
            if line.0.contains("wait!") {
                drop(self.gate.lock());
            }
            self.events.lock().unwrap().push(line.0);
        }
    }

    #[test]
    fn events_keep_their_fields_and_losses_are_reported_once() {
        let (gate, events) = (Arc::new(Mutex::new(())), Arc::new(Mutex::new(Vec::new())));
        let subscriber =
            ScriptedSubscriber { gate: Arc::clone(&gate), events: Arc::clone(&events) };
        tracing::subscriber::set_global_default(subscriber)
            .expect("no other test sets a global subscriber");
        let wait_until = |condition: &dyn Fn() -> bool| {
            let start = Instant::now();
            while !condition() {
                assert!(start.elapsed() < Duration::from_secs(30), "{:?}", events.lock().unwrap());
                std::thread::yield_now();
            }
        };
        let gate_guard = gate.lock().unwrap();
        let (peer, count) = ("ann".to_owned(), 3);
        info!(%peer, count, "wait!");
        wait_until(&|| LOG.waiting() == 0 && LOG.busy() > Duration::ZERO);
        warn!("panic!");
        let queued = EVENTS_MAX - 1;
        (0..queued + 5).for_each(|number| error!(number));
        assert_eq!(lost_events(), [("full", 5), ("panicked", 0)]);
        drop(gate_guard);
        wait_until(&|| events.lock().unwrap().len() == queued + 2);

        let events = events.lock().unwrap();
        assert_eq!(events[0], "INFO weft::log::tests message=wait! peer=ann count=3");
        assert_eq!(events[1], "ERROR weft::log::tests number=0");
        let last = &events[queued + 1];
        assert!(last.starts_with("WARN weft::log message=log events were lost"), "{last}");
        assert!(last.ends_with("full=5 panicked=1"), "{last}");
    }
}
