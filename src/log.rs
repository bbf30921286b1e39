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
const LATE_WARNED: Duration = Duration::from_secs(10);

/// Events lost so far.
static LOST: Lost = Lost::none();
/// Lost events that have already been reported in a log line.
static TOLD: Lost = Lost::none();

/// Counts of lost events by cause.
struct Lost {
    /// The queue was full.
    full: AtomicU64,
    /// The subscriber panicked.
    panicked: AtomicU64,
}

impl Lost {
    const fn none() -> Self {
        Self { full: AtomicU64::new(0), panicked: AtomicU64::new(0) }
    }

    fn read(&self) -> (u64, u64) {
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
    call(event);
}

/// Runs logging or tracing code of the application on the logging thread. Drops it if the queue is
/// full.
pub(crate) fn call(code: impl FnOnce() + Send + 'static) {
    if LOG.waiting() < EVENTS_MAX {
        LOG.leave(move || tell(code));
    } else {
        LOST.full.fetch_add(1, Relaxed);
    }
}

/// Runs a queued event, then reports any lost events.
fn tell(event: impl FnOnce()) {
    if contain(event).is_err() {
        LOST.panicked.fetch_add(1, Relaxed);
        return;
    }
    let (lost, told) = (LOST.read(), TOLD.read());
    // Wait until the queue is empty, so that a burst produces only one report.
    if lost == told || LOG.waiting() > 0 {
        return;
    }
    let (full, panicked) = (lost.0 - told.0, lost.1 - told.1);
    let line = || {
        tracing::warn!(
            full,
            panicked,
            "log events were lost because the tracing subscriber was too slow or panicked"
        );
    };
    if contain(line).is_ok() {
        TOLD.full.store(lost.0, Relaxed);
        TOLD.panicked.store(lost.1, Relaxed);
    }
}

/// Returns the number of lost events by cause.
pub(crate) fn lost() -> Vec<(&'static str, u64)> {
    let (full, panicked) = LOST.read();
    vec![("full", full), ("panicked", panicked)]
}

/// Returns a status warning if the subscriber is stalled, since that cannot be logged.
pub(crate) fn warning() -> Option<String> {
    let busy = LOG.busy();
    (busy >= LATE_WARNED).then(|| {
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
pub(crate) fn unheard<R>(run: impl FnOnce() -> R) -> R {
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
    struct Obedient {
        gate: Arc<Mutex<()>>,
        heard: Arc<Mutex<Vec<String>>>,
    }

    struct Line(String);

    impl Visit for Line {
        fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
            self.0 += &format!(" {field}={value:?}");
        }
    }

    impl Subscriber for Obedient {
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
            self.heard.lock().unwrap().push(line.0);
        }
    }

    #[test]
    fn events_keep_what_they_say_and_what_is_lost_is_told_in_one_line() {
        let (gate, heard) = (Arc::new(Mutex::new(())), Arc::new(Mutex::new(Vec::new())));
        let subscriber = Obedient { gate: Arc::clone(&gate), heard: Arc::clone(&heard) };
        tracing::subscriber::set_global_default(subscriber)
            .expect("no other test sets a global subscriber");
        let until = |done: &dyn Fn() -> bool| {
            let begin = Instant::now();
            while !done() {
                assert!(begin.elapsed() < Duration::from_secs(30), "{:?}", heard.lock().unwrap());
                std::thread::yield_now();
            }
        };
        let closed = gate.lock().unwrap();
        let (peer, count) = ("ann".to_owned(), 3);
        info!(%peer, count, "wait!");
        until(&|| LOG.waiting() == 0 && LOG.busy() > Duration::ZERO);
        warn!("panic!");
        let first = EVENTS_MAX - 1;
        (0..first + 5).for_each(|number| error!(number));
        assert_eq!(lost(), [("full", 5), ("panicked", 0)]);
        drop(closed);
        until(&|| heard.lock().unwrap().len() == first + 2);

        let heard = heard.lock().unwrap();
        assert_eq!(heard[0], "INFO weft::log::tests message=wait! peer=ann count=3");
        assert_eq!(heard[1], "ERROR weft::log::tests number=0");
        let last = &heard[first + 1];
        assert!(last.starts_with("WARN weft::log message=log events were lost"), "{last}");
        assert!(last.ends_with("full=5 panicked=1"), "{last}");
    }
}
