//! The Redis store works with the ACL rules of earlier releases, and names what they lack.

use redis::Client;
use redis::cluster::ClusterClient;
use tracing::instrument::WithSubscriber as _;
use weft::{Mesh, Raw};
use weft_store::{RedisStore, Store, StoredCache};

use crate::adapters::{DEADLINE, delete, get, redis_command};
use crate::cluster::Cluster;
use crate::followers::Log;
use crate::servers::{Kind, Server};

const READS: &str = "+hmget +hlen +pttl";
const SCRIPTS: &str = "+eval +hget +hexists +hset +pexpire +persist +del";
const TRANSACTIONS: &str = "+hkeys +multi +exec +hset +pexpire +del";

/// Returns the URL for a user that may read and has `rule`.
async fn restrict(url: &str, rule: &str) -> String {
    let user = format!("ACL SETUSER weft reset on >secret ~{{app}}:* {READS} {rule}");
    redis_command::<()>(url, &user).await;
    url.replace("//", "//weft:secret@")
}

async fn open(server: &Server, rule: &str) -> impl Store + Clone + use<> {
    let client = Client::open(restrict(&server.url(), rule).await).expect("a valid URL");
    RedisStore::connect(client, "{app}:").await.expect("the server runs")
}

/// Writes directly and through a cache, and returns the log of the direct writes.
async fn write(store: impl Store + Clone) -> Log {
    let log = Log::default();
    for _ in 0..2 {
        store.write(&[delete("a")]).with_subscriber(log.clone()).await.expect("a deletion");
    }
    let mesh = Mesh::standalone("shop").start().await.expect("a standalone mesh");
    let users = StoredCache::builder(mesh.cache_builder("users"), store.clone(), Raw);
    let users = users.build().expect("a valid cache");
    users.put_for("a", "1".to_owned(), DEADLINE).await.expect("a write");
    assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
    users.delete("a").await.expect("a deletion");
    assert_eq!(get(&store, "a").await, None);
    log
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_without_time_or_watch_succeed_and_warn_once() {
    let (server, cluster) = tokio::join!(Server::start(Kind::Redis), Cluster::start());
    for (rule, missing) in [(SCRIPTS, "+time"), (TRANSACTIONS, "+watch +unwatch")] {
        assert_eq!(write(open(&server, rule).await).await.count(missing), 1, "{missing}");
        let complete = open(&server, &format!("{rule} {missing}")).await;
        assert_eq!(write(complete).await.count("ACL rule"), 0, "{missing}");

        let mut urls = Vec::new();
        for url in cluster.urls() {
            urls.push(restrict(&url, &format!("{rule} +cluster|slots +ping +readonly")).await);
        }
        let client = ClusterClient::builder(urls).response_timeout(DEADLINE).build();
        let connection = client.expect("valid URLs").get_async_connection().await;
        let store = RedisStore::new(connection.expect("the cluster runs"), "{app}:");
        assert_eq!(write(store).await.count(missing), 1, "{missing}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deletions_without_transactions_succeed_and_warn_once() {
    let server = Server::start(Kind::Redis).await;
    for rule in ["+hkeys +del", "+hkeys +del +multi +exec", "+@read +@write"] {
        let (store, log) = (open(&server, rule).await, Log::default());
        for _ in 0..2 {
            redis_command::<()>(&server.url(), "HSET {app}:a value 1 codec raw").await;
            store.write(&[delete("a")]).with_subscriber(log.clone()).await.expect(rule);
            assert_eq!(redis_command::<u8>(&server.url(), "DBSIZE").await, 0);
        }
        assert_eq!(log.count("+multi +exec +hset"), 1, "{rule}");
    }
}
