//! Locks whose URL comes to lead to another server, while the old one keeps accepting writes.

use std::time::Duration;

use tokio::time::timeout;
use weft_test_support::proxy::Proxy;
use weft_test_support::servers::Server;
use weft_test_support::wait_until;

use super::common::{LONG, acquire, connect, lose, try_acquire};
use crate::deployment::{Deployment, PASSWORD};
use crate::suite::TIMEOUT;

/// The rule that the documentation of `Locks` gives.
const RULE: &str = "~weft:lock:* +eval +get +set +del +pexpire +time";

/// A Sentinel that can promote the replica `new`, but cannot demote the primary.
struct Monitored {
    _old: Deployment,
    new: Deployment,
    sentinel: Deployment,
}

impl Monitored {
    fn start() -> Self {
        let (old, new) = (Deployment::redis(), Deployment::redis());
        let (port, user) = (old.server.addr().port(), format!("weft on >{PASSWORD}"));
        for (redis, line) in [
            (&old, format!("ACL SETUSER {user} {RULE}")),
            (&old, "ACL SETUSER default -slaveof -replicaof".to_owned()),
            (&old, "CONFIG SET repl-diskless-sync-delay 0".to_owned()),
            (&new, format!("ACL SETUSER {user} {RULE}")),
            (&new, format!("CONFIG SET masterauth {PASSWORD}")),
            (&new, format!("REPLICAOF 127.0.0.1 {port}")),
        ] {
            redis.query::<()>(&Vec::from_iter(line.split(' ')));
        }
        wait_until("the replica is in sync", TIMEOUT, || {
            new.query::<String>(&["INFO", "replication"]).contains("master_link_status:up")
        });
        let file = old.server.directory().join("sentinel.conf");
        let config = format!(
            "bind 127.0.0.1\nuser {user} +sentinel|get-master-addr-by-name\n\
             requirepass {PASSWORD}\nsentinel monitor main 127.0.0.1 {port} 1\n\
             sentinel auth-pass main {PASSWORD}\n"
        );
        std::fs::write(&file, config).expect("a writable directory");
        let file = file.to_str().expect("a UTF-8 path");
        let server = Server::start("redis-server", &[file, "--sentinel", "--port", "{port}"]);
        let url = format!("redis+sentinel://weft:{PASSWORD}@{}/main", server.addr());
        Self { _old: old, new, sentinel: Deployment { server, url } }
    }

    fn switch(&self) {
        let url = format!("redis://:{PASSWORD}@{}", self.sentinel.server.addr());
        let mut sentinel = redis::Client::open(url).expect("a valid URL");
        wait_until("the failover starts", TIMEOUT, || {
            redis::cmd("SENTINEL").arg(&["FAILOVER", "main"]).exec(&mut sentinel).is_ok()
        });
        wait_until("the Sentinel names the new primary", TIMEOUT, || {
            let (_, port): (String, u16) =
                self.sentinel.query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "main"]);
            port == self.new.server.addr().port()
        });
    }

    fn has_lock(&self, name: &str) -> bool {
        self.new.query(&["EXISTS", &format!("weft:lock:v1:{{shop:{name}}}:owner")])
    }
}

#[tokio::test]
async fn sentinel_switch_moves_grants_and_releases() {
    let redis = Monitored::start();
    let url = &redis.sentinel.url;
    let early = connect(url, LONG).await;
    let released = acquire(&connect(url, LONG).await, "report").await;
    wait_until("the lock is replicated", TIMEOUT, || redis.has_lock("report"));
    redis.switch();

    let _guard = acquire(&connect(url, LONG).await, "backup").await;
    assert!(try_acquire(&early, "backup").await.is_none(), "the lock has two holders");
    released.release().await.unwrap();
    assert!(!redis.has_lock("report"));
}

#[tokio::test]
async fn sentinel_switch_rechecks_held_locks() {
    let redis = Monitored::start();
    let locks = connect(&redis.sentinel.url, LONG).await;
    let (kept, lost) = (acquire(&locks, "kept").await, acquire(&locks, "lost").await);
    wait_until("the locks are replicated", TIMEOUT, || redis.has_lock("lost"));
    redis.new.query::<()>(&["CONFIG", "SET", "replica-read-only", "no"]);
    redis.new.query::<()>(&["DEL", "weft:lock:v1:{shop:lost}:owner"]);
    redis.switch();

    timeout(LONG / 5, lost.lost()).await.expect("the holder finds out before its renewal is due");
    assert!(kept.is_held());
}

#[tokio::test]
async fn sentinel_outage_leaves_locks_working() {
    let mut redis = Monitored::start();
    let url = &redis.sentinel.url;
    let (first, second) = (connect(url, LONG).await, connect(url, LONG).await);
    redis.sentinel.server.pause();
    acquire(&first, "backup").await.release().await.unwrap();
    redis.sentinel.server.kill();
    acquire(&second, "backup").await.release().await.unwrap();
}

#[tokio::test]
async fn locks_follow_their_address() {
    let follow = async |old: Deployment, new: Deployment| {
        let port = old.server.addr().port();
        let address = Proxy::start(port).await;
        let url = old.url.replace(&port.to_string(), &address.port().to_string());
        let ttl = Duration::from_secs(20);
        let early = connect(&url, ttl).await;
        let first = acquire(&early, "backup").await;
        address.redirect(new.server.addr().port());
        let _second = acquire(&connect(&url, ttl).await, "backup").await;
        lose(&first).await;
        assert!(try_acquire(&early, "backup").await.is_none());
    };
    tokio::join!(
        follow(Deployment::redis(), Deployment::redis()),
        follow(Deployment::jetstream(), Deployment::jetstream())
    );
}
