//! Locks on a cluster keep the guarantees that docs/guide/brokers.md gives.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use weft::strong::limits::LOCK_TTL_DEFAULT;
use weft::strong::{Error, LockGuard};
use weft_broker::Locks;

use super::nats::{BUCKET_STREAM, NatsCluster};
use super::redis::RedisCluster;
use super::{Cluster, Fault, faults, poll};
use crate::locks::common::{acquire, connect, lose, try_acquire};

/// The rule that the documentation of `Locks` gives for a Cluster.
const RULE: &str = "~weft:lock:* +eval +get +set +del +pexpire +time +cluster|slots +ping";
/// These names share a slot, which depends only on the text before the brace.
const NAMES: [&str; 2] = ["job}a", "job}b"];
const SLOT_KEY: &str = "{shop:job}";
/// The time limit of a wait ends after the first renewal, and before a guard expires.
const LONG_TTL: Duration = Duration::from_secs(200);

faults!(redis: killed = Killed, frozen = Frozen);
faults!(redis_with_long_ttl: killed = Killed, frozen = Frozen);
faults!(replicated_bucket: killed = Killed, frozen = Frozen, deposed = Deposed);
faults!(replicated_bucket_with_long_ttl: killed = Killed, frozen = Frozen);
faults!(default_bucket: killed = Killed, frozen = Frozen);

/// Three clients that compete for one lock, and the checker of their grants.
#[derive(Default)]
struct Contest {
    /// The guards of the clients that have not released the lock or learned of its loss.
    guards: RefCell<BTreeMap<usize, Rc<LockGuard>>>,
    last_token: Cell<u64>,
    grants: RefCell<[u32; 3]>,
    losses: Cell<u32>,
}

impl Contest {
    /// A guard never regains its lock, so two holds can begin to overlap only at a grant.
    fn check_grant(&self, client: usize, guard: &LockGuard) {
        let token = guard.token();
        for other in self.guards.borrow().values() {
            assert!(!other.is_held(), "two holders, with the tokens {} and {token}", other.token());
        }
        let last = self.last_token.replace(token);
        assert!(token > last, "the token {token} follows {last}");
        self.grants.borrow_mut()[client] += 1;
    }

    /// Each client holds the lock until it is lost or `work` ends. Never returns.
    async fn run(&self, clients: &[Locks], name: &str, work: impl AsyncFn()) {
        let compete = async |(client, locks): (usize, &Locks)| loop {
            match locks.lock(name).acquire().await {
                Ok(guard) if guard.is_held() => {
                    self.check_grant(client, &guard);
                    let guard = Rc::new(guard);
                    self.guards.borrow_mut().insert(client, guard.clone());
                    tokio::select! {
                        () = guard.lost() => self.losses.set(self.losses.get() + 1),
                        () = work() => {}
                    }
                    self.guards.borrow_mut().remove(&client);
                }
                Ok(_) => {}
                Err(error @ (Error::Unavailable(_) | Error::Indeterminate(_))) => {
                    // A bare redirection would not tell the reader that a node is down.
                    assert!(!error.to_string().contains("replied MOVED"), "{error}");
                }
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        join_all(clients.iter().enumerate().map(compete)).await;
    }

    fn is_held(&self) -> bool {
        self.guards.borrow().values().any(|guard| guard.is_held())
    }
}

/// One lock that changes hands all the time, and one that is held until it is lost.
#[derive(Default)]
struct Contests {
    busy: Contest,
    kept: Contest,
}

impl Contests {
    async fn during(&self, urls: [String; 3], test: impl Future<Output = ()>) {
        let clients = join_all(urls.iter().map(|url| connect(url, LOCK_TTL_DEFAULT))).await;
        let brief_work = async || tokio::time::sleep(Duration::from_millis(50)).await;
        let busy = self.busy.run(&clients, NAMES[0], brief_work);
        let kept = self.kept.run(&clients, NAMES[1], async || std::future::pending().await);
        tokio::select! {
            _ = join(busy, kept) => unreachable!("the clients never stop"),
            () = test => {}
        }
    }

    /// Waits until each client has had the busy lock again, and the other has exactly one holder.
    async fn advance(&self) {
        let before = *self.busy.grants.borrow();
        poll("every client gets a lock", async || {
            self.busy.grants.borrow().iter().zip(before).all(|(now, before)| *now > before + 2)
                && self.kept.is_held()
                && self.kept.guards.borrow().len() == 1
        })
        .await;
    }
}

/// A promotion takes longer than the default TTL, so the writes that it loses have expired anyway.
async fn redis(fault: Fault) {
    let (mut cluster, contests) = (RedisCluster::start(RULE).await, Contests::default());
    let urls = [0, 1, 2].map(|first| cluster.url("redis+cluster", first));
    let test = async {
        let owner = cluster.owner(SLOT_KEY);
        contests.advance().await;
        cluster.stop_replication(owner);
        contests.advance().await;
        cluster.fail_over(owner, fault, async |_| contests.advance().await).await;
        assert!(contests.kept.losses.get() > 0);
    };
    contests.during(urls, test).await;
}

/// A replicated lock outlasts the promotion. Another has two holders until its next renewal.
async fn redis_with_long_ttl(fault: Fault) {
    let mut cluster = RedisCluster::start(RULE).await;
    let (url, owner) = (cluster.url("redis+cluster", 0), cluster.owner(SLOT_KEY));
    let (first, second) = (connect(&url, LONG_TTL).await, connect(&url, LONG_TTL).await);
    let replicated = acquire(&first, NAMES[0]).await;
    poll("the replica has the lock", async || {
        cluster.replica(owner).is_some_and(|replica| replica.query::<u8>(&["DBSIZE"]) == 2)
    })
    .await;
    cluster.stop_replication(owner);
    let unreplicated = acquire(&first, NAMES[1]).await;

    cluster.nodes.fail(owner, fault);
    poll("the replica is promoted", async || cluster.has_replaced(owner).await).await;
    let successor = acquire(&second, NAMES[1]).await;
    assert!(successor.token() > unreplicated.token());
    cluster.recover(async |_| assert!(try_acquire(&second, NAMES[0]).await.is_none())).await;
    lose(&unreplicated).await;
    assert!(replicated.is_held() && successor.is_held());
    let token = replicated.token();
    replicated.release().await.expect("the new primary answers");
    assert!(acquire(&second, NAMES[0]).await.token() > token);
}

/// Each client prefers another server, so one of them also loses its connection.
async fn replicated_bucket(fault: Fault) {
    let mut cluster = NatsCluster::with_bucket(LOCK_TTL_DEFAULT).await;
    let (urls, contests) = ([0, 1, 2].map(|first| cluster.url(first)), Contests::default());
    let test = async {
        contests.advance().await;
        cluster.fail_over(cluster.leader().await, fault, async |_| contests.advance().await).await;
    };
    contests.during(urls, test).await;
}

/// A lock outlasts an election, and is renewed at the new leader.
async fn replicated_bucket_with_long_ttl(fault: Fault) {
    let mut cluster = NatsCluster::with_bucket(LONG_TTL).await;
    let leader = cluster.leader().await;
    let (url, other) = (cluster.url(leader), cluster.url(leader + 1));
    let (first, second) = (connect(&url, LONG_TTL).await, connect(&other, LONG_TTL).await);
    let guard = acquire(&first, NAMES[0]).await;

    cluster.nodes.fail(leader, fault);
    poll("the lock is renewed", async || cluster.last_sequence().await > Some(guard.token())).await;
    cluster.recover(async |_| assert!(try_acquire(&second, NAMES[0]).await.is_none())).await;
    assert!(guard.is_held());
}

/// The bucket that a client creates has one replica, so no lock is granted without its server.
async fn default_bucket(fault: Fault) {
    let mut cluster = NatsCluster::start(Some(BUCKET_STREAM)).await;
    let (urls, contests) = ([0, 1, 2].map(|first| cluster.url(first)), Contests::default());
    let test = async {
        contests.advance().await;
        let (index, losses) = (cluster.leader().await, contests.kept.losses.get());
        cluster.nodes.fail(index, fault);
        poll("the holder loses its lock", async || contests.kept.losses.get() > losses).await;
        let error = Locks::connect(&cluster.url(index), "shop").await;
        let error = error.expect_err("the bucket is offline");
        assert!(error.is_transient(), "{error}");
        cluster.recover(async |_| contests.advance().await).await;
    };
    contests.during(urls, test).await;
}
