//! A server with one lock, behind a network that delays, reorders and loses messages.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};
use weft::broker::BrokerError;

use super::super::compare_and_set::{Bucket, Entry};
use super::super::server::{Claim, Server};

pub(super) const TTL: Duration = Duration::from_secs(2);
/// No fault begins after this time.
pub(super) const HEALED: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Bug {
    /// The guard trusts the whole time to live, although clocks drift.
    NoMargin,
    ClockStopsInSuspend,
    ReleaseIgnoresOwner,
    WriteIgnoresRevision,
    TokenExpiresWithLock,
}

pub(super) struct World {
    pub(super) start: Instant,
    bug: Option<Bug>,
    rng: RefCell<fastrand::Rng>,
    server_pauses: Vec<Range<Duration>>,
    /// The last write, and the time at which it expires.
    written: RefCell<(Entry, Duration)>,
    last_revision: Cell<u64>,
    last_owner: Cell<u64>,
}

pub(super) struct Connection {
    world: Rc<World>,
    /// Whether the connection has gone silent for good.
    is_dead: Cell<bool>,
}

impl World {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Rc<Self> {
        let mut world = Self {
            start: Instant::now(),
            bug,
            rng: RefCell::new(fastrand::Rng::with_seed(seed)),
            server_pauses: Vec::new(),
            written: RefCell::default(),
            last_revision: Cell::new(0),
            last_owner: Cell::new(0),
        };
        world.server_pauses = world.pauses();
        Rc::new(world)
    }

    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(super) fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    pub(super) fn draw(&self, range: Range<u32>) -> u32 {
        self.rng.borrow_mut().u32(range)
    }

    pub(super) fn chance(&self, percent: u32) -> bool {
        self.draw(0..100) < percent
    }

    pub(super) fn millis(&self, range: Range<u32>) -> Duration {
        Duration::from_millis(self.draw(range).into())
    }

    /// Draws the times during which one process is frozen, for up to twice the time to live.
    pub(super) fn pauses(&self) -> Vec<Range<Duration>> {
        let after = |end: Duration| {
            let start = end + self.millis(1_000..15_000);
            (start < HEALED).then(|| start..start + self.millis(100..4_000))
        };
        std::iter::successors(after(Duration::ZERO), |pause| after(pause.end)).collect()
    }

    pub(super) fn new_owner(&self) -> String {
        self.last_owner.set(self.last_owner.get() + 1);
        self.last_owner.get().to_string()
    }

    pub(super) fn is_owner(&self, claim: &Claim) -> bool {
        self.entry().owner.is_some_and(|owner| owner == claim.owner.as_bytes())
    }

    fn entry(&self) -> Entry {
        let (entry, expiry) = self.written.borrow().clone();
        if self.now() < expiry { entry } else { Entry::default() }
    }

    fn write(&self, owner: Option<String>) -> u64 {
        let is_forgetful = self.has(Bug::TokenExpiresWithLock);
        let revision =
            1 + if is_forgetful { self.entry().revision } else { self.last_revision.get() };
        self.last_revision.set(revision);
        let entry = Entry { revision, owner: owner.map(String::into_bytes) };
        self.written.replace((entry, self.now() + TTL));
        revision
    }

    fn fault(&self, percent: u32) -> bool {
        self.now() < HEALED && self.chance(percent)
    }

    /// Carries a message one way, or never completes if the message is lost.
    async fn transit(&self) {
        if self.fault(2) {
            pending::<()>().await;
        }
        let longest = if self.fault(2) {
            4_000
        } else if self.fault(10) {
            400
        } else {
            5
        };
        sleep(self.millis(1..longest)).await;
    }
}

impl Connection {
    pub(super) async fn open(world: Rc<World>) -> Result<Self, BrokerError> {
        sleep(world.millis(1..20)).await;
        if world.fault(10) {
            return Err(BrokerError::unavailable("connection refused"));
        }
        Ok(Self { world, is_dead: Cell::new(false) })
    }

    /// Sends a request, which runs on the server even if the caller stops waiting.
    async fn exchange<T: 'static>(
        &self,
        execute: impl FnOnce(&World) -> T + 'static,
    ) -> Result<T, BrokerError> {
        if self.is_dead.get() {
            pending::<()>().await;
        }
        self.is_dead.set(self.world.fault(1));
        let world = Rc::clone(&self.world);
        let reply = tokio::task::spawn_local(async move {
            world.transit().await;
            if let Some(pause) = world.server_pauses.iter().find(|p| p.contains(&world.now())) {
                sleep_until(world.start + pause.end).await;
            }
            let reply = execute(&world);
            world.transit().await;
            reply
        });
        if self.world.fault(2) {
            return Err(BrokerError::unavailable("connection reset"));
        }
        Ok(reply.await.expect("the model does not panic"))
    }
}

impl Server for Connection {
    async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError> {
        let claim = claim.clone();
        self.exchange(move |world| {
            let is_free = world.entry().owner.is_none() || world.is_owner(&claim);
            is_free.then(|| world.write(Some(claim.owner)))
        })
        .await
    }

    async fn renew(&self, claim: &Claim) -> Result<bool, BrokerError> {
        let claim = claim.clone();
        self.exchange(move |world| {
            world.is_owner(&claim).then(|| world.write(Some(claim.owner))).is_some()
        })
        .await
    }

    async fn release(&self, claim: &Claim) -> Result<(), BrokerError> {
        let claim = claim.clone();
        self.exchange(move |world| {
            if world.is_owner(&claim) || world.has(Bug::ReleaseIgnoresOwner) {
                world.write(None);
            }
        })
        .await
    }
}

impl Bucket for Connection {
    async fn read(&self, _name: &[u8]) -> Result<Entry, BrokerError> {
        self.exchange(World::entry).await
    }

    async fn write(
        &self,
        _name: &[u8],
        owner: Option<&str>,
        expected: u64,
    ) -> Result<Option<u64>, BrokerError> {
        let owner = owner.map(str::to_owned);
        self.exchange(move |world| {
            let matches =
                world.entry().revision == expected || world.has(Bug::WriteIgnoresRevision);
            matches.then(|| world.write(owner))
        })
        .await
    }
}
