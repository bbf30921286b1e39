//! Clients that compete for a lock, and the checks of exclusion, fencing and fairness.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use weft_strong::limits::{CALL_TIMEOUT, LOCK_TTL_MIN};
use weft_strong::{
    Bytes, Command, Compare, Error, Expiry, Key, LockSpec, LockState, Op, Reply, Request, Txn,
};

use super::run::Run;
use crate::strong::{Client, LockGuard};

const NAME: &str = "job";

/// The resource that the lock protects, and a record of all grants.
#[derive(Default)]
pub(super) struct Resource {
    /// The guards that exist, including those of paused processes.
    guards: Vec<Weak<LockGuard>>,
    /// The highest token that has been presented.
    token: u64,
    grants: Vec<Grant>,
    pub(super) last_host: Option<usize>,
}

struct Grant {
    token: u64,
    requested_at: Duration,
    /// A time at which the request was in the queue, or had been granted.
    queued_by: Duration,
}

/// One sequential client.
pub(super) struct LockClient {
    pub(super) run: Rc<Run>,
    pub(super) host: usize,
    pub(super) client: Client,
    pub(super) resource: Rc<RefCell<Resource>>,
}

impl LockClient {
    /// Acquires, uses and releases the lock until the workload ends.
    pub(super) async fn work(self) {
        loop {
            self.run.sleep_ms(128..4_096).await;
            if !self.run.is_working() {
                return;
            }
            let result =
                if self.run.chance(0.25) { self.queue_by_hand().await } else { self.hold().await };
            result.unwrap_or_else(|error| self.run.check_error(&error));
        }
    }

    /// Acquires the lock, uses the resource a few times, and releases or drops the guard.
    pub(super) async fn hold(&self) -> Result<(), Error> {
        let (run, requested_at) = (&self.run, self.run.now());
        let lock = self.client.lock(NAME).ttl(LOCK_TTL_MIN);
        let guard = if run.is_working() && run.chance(0.2) {
            let Some(guard) = lock.try_acquire().await? else { return Ok(()) };
            guard
        } else {
            lock.acquire().await?
        };
        let guard = Rc::new(guard);
        if !guard.is_held() {
            run.report("a lock was acquired after its deadline");
        }
        self.record(Grant { token: guard.token(), requested_at, queued_by: run.now() });
        self.resource.borrow_mut().guards.push(Rc::downgrade(&guard));
        self.resource.borrow_mut().last_host = Some(self.host);
        self.access(&guard);
        while run.is_working() && run.chance(0.7) {
            run.sleep_ms(16..1_024).await;
            self.access(&guard);
        }
        // A holder that is cut off waits here with its guard, while the lock passes to another.
        self.write_fenced(guard.token()).await.unwrap_or_else(|error| run.check_error(&error));
        self.access(&guard);
        run.outcome.borrow_mut().locks_lost += u64::from(!guard.is_held());
        match Rc::into_inner(guard) {
            Some(guard) if run.chance(0.7) => guard.release().await,
            _ => Ok(()),
        }
    }

    /// Presents a guard's token to the resource, if the guard claims to hold the lock.
    fn access(&self, guard: &Rc<LockGuard>) {
        if !guard.is_held() {
            return;
        }
        let (mut resource, token) = (self.resource.borrow_mut(), guard.token());
        resource.guards.retain(|other| other.strong_count() > 0);
        for other in resource.guards.iter().filter_map(Weak::upgrade) {
            if !Rc::ptr_eq(&other, guard) && other.is_held() {
                let other = other.token();
                self.run.report(format_args!("tokens {other} and {token} both hold the lock"));
            }
        }
        if token < resource.token {
            self.run.report(format_args!("token {token} holds the lock after {}", resource.token));
        }
        resource.token = resource.token.max(token);
    }

    /// Writes on condition that `token` holds the lock, which must fail after a later grant.
    async fn write_fenced(&self, token: u64) -> Result<(), Error> {
        let is_outdated = self.resource.borrow().grants.iter().any(|grant| grant.token > token);
        let when = vec![Compare::Holds(NAME.into(), token)];
        let then = vec![Op::Put(Key::new("fenced", b"key")?, Bytes::new(), Expiry::Never)];
        let reply = self.execute(Command::Txn(Txn { when, then, ..Txn::default() })).await?;
        if is_outdated && matches!(reply, Reply::Txn(result) if result.succeeded) {
            self.run.report(format_args!("token {token} could write after a later grant"));
        }
        Ok(())
    }

    /// Queues and renews as an HTTP caller does, which reveals when the request was in the queue.
    async fn queue_by_hand(&self) -> Result<(), Error> {
        let (owner, requested_at) = (self.run.unique().into(), self.run.now());
        let spec =
            LockSpec { name: NAME.into(), ttl: LOCK_TTL_MIN, value: Bytes::new(), waits: true };
        let mut reply = self.execute(Command::Acquire(owner, spec)).await?;
        let queued_by = self.run.now();
        while reply == Reply::LockState(LockState::Waiting) {
            self.run.sleep_ms(256..1_024).await;
            reply = self.execute(Command::Renew(owner)).await?;
        }
        if let Reply::LockState(LockState::Held(token)) = reply {
            self.record(Grant { token, requested_at, queued_by });
        }
        self.execute(Command::Release(owner)).await.map(drop)
    }

    async fn execute(&self, command: Command) -> Result<Reply, Error> {
        self.client.call(Request::Command(command), CALL_TIMEOUT).await
    }

    /// Checks that tokens are distinct, and follow the order in which requests joined the queue.
    fn record(&self, new: Grant) {
        let grants = &mut self.resource.borrow_mut().grants;
        for old in grants.iter() {
            let (low, high) = if old.token < new.token { (old, &new) } else { (&new, old) };
            if low.token == high.token {
                self.run.report(format_args!("token {} was granted twice", new.token));
            } else if high.queued_by < low.requested_at {
                let (low, high) = (low.token, high.token);
                self.run.report(format_args!("token {low} was requested after {high} was queued"));
            }
        }
        grants.push(new);
        self.run.outcome.borrow_mut().grants += 1;
    }
}
