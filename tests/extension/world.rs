//! A simulated mesh in which every peer runs a service that indexes two namespaces.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Wake, Waker};
use std::time::Duration;

use weft::Replicated;
use weft::extension::{
    After, Change, ChangeKind, Event, Extension, MemberId, SetOptions, Update, WriteBatch,
};
use weft::sim::{PeerAt, Sim, StartOptions};

pub(crate) const NAME: &str = "index";
pub(crate) const NAMESPACES: [&str; 2] = ["first", "second"];
pub(crate) const MILLISECOND: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// Values and deadlines by key.
pub(crate) type Index = BTreeMap<Vec<u8>, (Vec<u8>, Option<Duration>)>;

#[derive(Default)]
pub(crate) struct Woken(pub(crate) AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

pub(crate) struct Service {
    pub(crate) peer: PeerAt,
    pub(crate) extension: Extension,
    pub(crate) replicas: Vec<Replicated<Vec<u8>>>,
    pub(crate) woken: Arc<Woken>,
    pub(crate) is_polling: bool,
    pub(crate) index: [Index; 2],
    pub(crate) scans: usize,
    /// The changes of each update that had any.
    pub(crate) changes: Vec<Vec<Change>>,
    /// The events other than messages.
    pub(crate) events: Vec<Event>,
    pub(crate) messages: Vec<Received>,
    /// The flags of the last update.
    pub(crate) state: Update,
}

pub(crate) struct Received {
    pub(crate) from: MemberId,
    pub(crate) message: Vec<u8>,
    /// How many other events came before it.
    pub(crate) events_before: usize,
    /// The size of the first namespace's index, and whether it may have lacked values.
    pub(crate) keys: usize,
    pub(crate) was_recovering: bool,
}

impl Service {
    fn new(sim: &mut Sim, peer: PeerAt) -> Self {
        let woken = Arc::new(Woken::default());
        let mut extension = sim.extension(peer, NAME, Waker::from(Arc::clone(&woken)));
        let replicas = NAMESPACES.map(|name| sim.replicated(peer, name, 1 << 20));
        for (number, replica) in replicas.iter().enumerate() {
            assert_eq!(extension.follow(replica), number);
        }
        let state = extension.poll();
        assert!(state.is_discovering && state.is_recovering && !state.is_lagged);
        Self {
            peer,
            extension,
            replicas: replicas.into(),
            woken,
            is_polling: true,
            index: Default::default(),
            scans: 0,
            changes: Vec::new(),
            events: Vec::new(),
            messages: Vec::new(),
            state,
        }
    }

    pub(crate) fn poll(&mut self) {
        let mut update = self.extension.poll();
        if update.is_lagged {
            self.scans += 1;
            self.index = [self.scan(0), self.scan(1)];
        }
        for Change { namespace, kind, .. } in &update.changes {
            let index = &mut self.index[*namespace];
            match kind {
                ChangeKind::Set(entry, deadline) => {
                    index.insert(entry.key().into(), (entry.value().into(), *deadline));
                }
                ChangeKind::Removed(entry) => drop(index.remove(entry.key())),
                ChangeKind::Cleared => index.clear(),
                ChangeKind::Published { .. } => {}
            }
        }
        if !update.changes.is_empty() {
            self.changes.push(std::mem::take(&mut update.changes));
        }
        for event in update.events.drain(..) {
            match event {
                Event::Message { from, message } => self.messages.push(Received {
                    from,
                    message,
                    events_before: self.events.len(),
                    keys: self.index[0].len(),
                    was_recovering: update.is_recovering,
                }),
                event => self.events.push(event),
            }
        }
        self.state = update;
    }

    pub(crate) fn scan(&self, namespace: usize) -> Index {
        let mut index = Index::new();
        self.extension.scan(namespace, |entry, deadline| {
            index.insert(entry.key().into(), (entry.value().into(), deadline));
        });
        index
    }

    pub(crate) fn value(&self, key: &str) -> Option<&[u8]> {
        self.index[0].get(key.as_bytes()).map(|(value, _)| &value[..])
    }

    pub(crate) fn is_up(&self, other: MemberId) -> bool {
        let last = self.events.iter().rev().find_map(|event| match event {
            Event::Up { member, .. } if *member == other => Some(true),
            Event::Down(member) if *member == other => Some(false),
            _ => None,
        });
        last == Some(true)
    }
}

pub(crate) struct World {
    pub(crate) sim: Sim,
    pub(crate) services: Vec<Service>,
}

impl World {
    /// Starts `count` services, and waits until they are ready.
    pub(crate) fn new(seed: u64, count: usize) -> Self {
        Self::with_log_age(seed, count, None)
    }

    pub(crate) fn with_log_age(seed: u64, count: usize, log_age: Option<Duration>) -> Self {
        let mut world = Self { sim: Sim::new(seed), services: Vec::new() };
        for number in 0..count {
            let mut options = StartOptions::new(format!("peer-{number}"));
            options.log_age = log_age;
            world.start(options);
        }
        world.settle();
        world
    }

    pub(crate) fn start(&mut self, options: StartOptions) -> usize {
        let peer = self.sim.start_with(options);
        self.services.push(Service::new(&mut self.sim, peer));
        self.services.len() - 1
    }

    /// Replaces a service with a new process of the same name.
    pub(crate) fn restart(&mut self, number: usize) {
        self.sim.crash(self.services[number].peer);
        let mut options = StartOptions::new(format!("peer-{number}"));
        options.host = Some(number);
        self.start(options);
        self.services.swap_remove(number);
    }

    pub(crate) fn id(&self, number: usize) -> MemberId {
        self.services[number].extension.id()
    }

    /// Runs for `time`, and then polls the services that were woken.
    pub(crate) fn tick(&mut self, time: Duration) {
        self.sim.run_for(time);
        for service in self.services.iter_mut().filter(|service| service.is_polling) {
            if service.woken.0.swap(false, SeqCst) {
                service.poll();
            }
        }
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        let end = self.sim.now() + time;
        self.run_until("the time has passed", time + SECOND, |world| world.sim.now() >= end);
    }

    #[track_caller]
    pub(crate) fn run_until(&mut self, what: &str, most: Duration, done: impl Fn(&Self) -> bool) {
        let deadline = self.sim.now() + most;
        while !done(self) {
            assert!(self.sim.now() < deadline, "timed out after {most:?}: {what}");
            self.tick(MILLISECOND);
        }
    }

    /// Waits until the running services are connected to each other and have all values.
    #[track_caller]
    pub(crate) fn settle(&mut self) {
        self.run_until("all services are ready", 120 * SECOND, |world| {
            let live = || world.services.iter().filter(|service| world.sim.is_alive(service.peer));
            live().all(|service| {
                let mut others = live().filter(|other| other.peer != service.peer);
                !service.state.is_discovering
                    && !service.state.is_recovering
                    && !service.extension.is_writing()
                    && others.all(|other| service.is_up(other.extension.id()))
            })
        });
    }

    /// Writes a batch and waits until it has been applied locally.
    #[track_caller]
    pub(crate) fn write(&mut self, number: usize, batch: WriteBatch) {
        self.services[number].extension.write(batch);
        self.run_until("the batch is written", 60 * SECOND, |world| {
            !world.services[number].extension.is_writing()
        });
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, message: &[u8], after: After) {
        let to = self.id(to);
        self.services[from].extension.send(to, message.to_vec(), after);
    }
}

/// Returns a batch that sets one key of the first namespace.
pub(crate) fn set(key: &str, value: &[u8], options: SetOptions<'_>) -> WriteBatch {
    let mut batch = WriteBatch::default();
    batch.set(0, key.as_bytes(), value, options).expect("valid write");
    batch
}

/// Returns bytes that do not compress.
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut draw = weft::sim::Draw::new(seed);
    let words = std::iter::repeat_with(|| draw.bits().to_le_bytes());
    words.flatten().take(len).collect()
}

/// Makes the network lose, duplicate and reorder packets.
pub(crate) fn degrade(sim: &mut Sim, loss: f64) {
    let links = sim.links_mut();
    (links.loss, links.doubled, links.held, links.held_by) = (loss, 0.05, 0.05, 5 * MILLISECOND);
}
