//! The station of a standalone mesh, which numbers and logs its records for watchers.
//!
//! A standalone mesh applies its writes directly and has no thread. From its first watch on, it also
//! queues their records for a peer that has no caches and no network. The caller that wakes that
//! peer runs it.

use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::task::Wake;

use weft_cache::Horizon;
use weft_proto::event::{NodeConfig, Via};
use weft_proto::id::Boot;
use weft_proto::limits::LOG_BYTES_MIN;
use weft_proto::node::{Destination, Node};
use weft_proto::time::Now;

use super::{Capacities, Running, Shared, Station};
use crate::peer::{Driver, Event};
use crate::publish::WakeFor;
use crate::registry::Registry;
use crate::runtime::now;

pub(crate) struct Feed {
    pub(crate) running: Running,
    station: Mutex<Station>,
    /// Whether the station has to run again. SeqCst, so that the lock's holder cannot miss it.
    is_woken: AtomicBool,
}

struct FeedWaker(Weak<Feed>);

/// A driver with a clock and nothing else.
struct Unconnected;

impl Feed {
    pub(crate) fn start(config: NodeConfig, capacities: Capacities) -> Arc<Self> {
        let now = now();
        let config =
            NodeConfig { boot: Boot(now.wall.as_micros()), log_bytes: LOG_BYTES_MIN, ..config };
        let registry = Arc::new(Registry::new(Horizon::unproven()));
        let feed = Arc::new_cyclic(|feed| {
            let shared =
                Shared::new(registry, capacities, Arc::new(FeedWaker(feed.clone())).into());
            let (station, running) = Station::new(Node::new(config, now), shared, false, now);
            Self { running, station: Mutex::new(station), is_woken: AtomicBool::new(false) }
        });
        feed.run();
        feed
    }

    /// Runs the station until it is idle, unless another caller is doing that.
    fn run(&self) {
        self.is_woken.store(true, SeqCst);
        while self.is_woken.load(SeqCst)
            && let Ok(mut station) = self.station.try_lock()
        {
            self.is_woken.store(false, SeqCst);
            station.step(&mut Unconnected);
            let Station { peer, shared, .. } = &*station;
            let is_idle = shared.queue.prepare_sleep(|_| WakeFor::Any)
                && !peer.services.has_unqueued_records();
            self.is_woken.fetch_or(!is_idle, SeqCst);
        }
    }
}

impl Wake for FeedWaker {
    fn wake(self: Arc<Self>) {
        self.0.upgrade().inspect(|feed| feed.run());
    }
}

impl Driver for Unconnected {
    fn now(&self) -> Now {
        now()
    }

    fn receive(&mut self, _: Via, _: &mut dyn FnMut(SocketAddr, Via, &[u8])) -> bool {
        false
    }

    fn send(&mut self, _: Destination, _: &[u8]) {}

    fn on_event(&mut self, _: &Node, _: Event<'_>) {}
}
