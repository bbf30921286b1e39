//! `follow_postgres` against a real server: election, restart, failover and silent connections.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use sqlx::PgPool;
use sqlx::postgres::{PgListener, PgPoolOptions};
use tokio::time::sleep;
use weft_test_support::proxy::Proxy;

use crate::adapters::eventually;
use crate::followers::{
    Follower, fill, is_cached, issued, peers, peers_with, settle, wait_until_invalidated,
};
use crate::servers::{Kind, Server};

const CHANGES: usize = 10_000;

/// Longer than an election, which must not start before the follower listens.
const OUTAGE: Duration = Duration::from_secs(7);

async fn notify(pool: &PgPool, key: usize) {
    let notify = sqlx::query("SELECT pg_notify('users', $1)").bind(key.to_string());
    notify.execute(pool).await.expect("the server runs");
}

fn lazy_pool(url: &str) -> PgPool {
    PgPool::connect_lazy(url).expect("a valid URL")
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_publishes_once_and_survives_publisher_exit() {
    let database = Server::start(Kind::Postgres).await;
    let pool = PgPool::connect(&database.url()).await.expect("the server is running");
    let peers = peers(3).await;
    let change = async |keys: RangeInclusive<usize>| {
        let [first, last] = [*keys.start(), *keys.end()]
            .map(|key| i32::try_from(key).expect("the key fits in i32"));
        let notify = "SELECT pg_notify('users', i::text) FROM generate_series($1, $2) AS i";
        let notify = sqlx::query(notify).bind(first).bind(last);
        notify.execute(&pool).await.expect("the server is running");
    };
    let wait_for_listeners = async |count: i64| {
        eventually("the followers listen", async || {
            let listen = "SELECT count(*) FROM pg_stat_activity WHERE query ILIKE 'listen%'";
            let listeners = sqlx::query_scalar::<_, i64>(listen).fetch_one(&pool).await;
            listeners.expect("the server is running") == count
        })
        .await;
    };

    // Followers that start together may both publish for a moment, so the first one starts alone.
    let publisher = peers[0].follow_postgres(&pool);
    wait_for_listeners(1).await;
    // Earlier changes are unknown, so it invalidates the whole namespace, and then the key.
    fill(&peers, 0..=0);
    change(0..=0).await;
    wait_until_invalidated(&peers, 0..=0).await;
    eventually("both records are published", async || issued(&peers).await >= 2).await;
    peers[0].mesh.acked(2).await.expect("the other peers are running");
    let _standbys: Vec<Follower> =
        peers[1..].iter().map(|peer| peer.follow_postgres(&pool)).collect();
    wait_for_listeners(3).await;
    let before = issued(&peers).await;
    assert_eq!(before, 2);

    fill(&peers, 1..=CHANGES + 1);
    change(1..=CHANGES).await;
    wait_until_invalidated(&peers, 1..=CHANGES).await;
    assert_eq!(
        issued(&peers).await - before,
        u64::try_from(CHANGES).expect("the count fits in u64")
    );

    // The publisher exits midway. The standbys know its progress from its third heartbeat on.
    let listen = "SELECT query FROM pg_stat_activity WHERE query ILIKE 'listen%' LIMIT 1";
    let listen: String =
        sqlx::query_scalar(listen).fetch_one(&pool).await.expect("the server is running");
    let channel = listen.split('"').find(|name| name.starts_with("weft:")).expect("their channel");
    let mut heartbeats = PgListener::connect_with(&pool).await.expect("the server is running");
    heartbeats.listen(channel).await.expect("the server is running");
    for _ in 0..3 {
        heartbeats.recv().await.expect("the server is running");
    }
    fill(&peers, 1..=CHANGES);
    for part in 0..10 {
        change(part * CHANGES / 10 + 1..=(part + 1) * CHANGES / 10).await;
        if part == 4 {
            publisher.stop();
        }
    }
    wait_until_invalidated(&peers, 1..=CHANGES).await;
    for peer in &peers {
        let untouched = peer.cache.get((CHANGES + 1).to_string());
        assert_eq!(untouched, Some(CHANGES + 1), "other keys stay cached");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_catches_up_after_restart_and_not_before() {
    let mut database = Server::start(Kind::Postgres).await;
    let (peers, pool) = (peers(1).await, lazy_pool(&database.url()));
    let follower = peers[0].follow_postgres(&pool);
    settle(&peers, async |key| notify(&pool, key).await).await;

    fill(&peers, 1..=1);
    database.kill();
    follower.wait_until_logged("WARN").await;
    sleep(OUTAGE).await;
    assert!(is_cached(&peers, 1), "the cache keeps serving while the server is down");

    database.restart().await;
    fill(&peers, 2..=2);
    notify(&pool, 2).await;
    wait_until_invalidated(&peers, 1..=2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_is_independent_of_the_pool() {
    let database = Server::start(Kind::Postgres).await;
    let (peers, writer) = (peers(1).await, lazy_pool(&database.url()));
    let pool = PgPoolOptions::new().max_connections(1).connect_lazy(&database.url());
    let pool = pool.expect("a valid URL");
    let occupied = pool.acquire().await.expect("the server runs");
    let follower = peers[0].follow_postgres(&pool);
    settle(&peers, async |key| notify(&writer, key).await).await;

    drop(occupied);
    sqlx::query("SELECT 1").execute(&pool).await.expect("the follower leaves the pool alone");
    assert!(!follower.has_logged("WARN"), "{follower:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_invalidates_while_the_network_is_silent() {
    let database = Server::start(Kind::Postgres).await;
    let proxy = Proxy::start(database.port()).await;
    let (peers, writer) = (peers(1).await, lazy_pool(&database.url()));
    let follower = peers[0].follow_postgres(&lazy_pool(&database.url_at(proxy.port())));
    settle(&peers, async |key| notify(&writer, key).await).await;

    proxy.silence();
    fill(&peers, 1..=1);
    notify(&writer, 1).await;
    wait_until_invalidated(&peers, 1..=1).await;
    assert!(follower.has_logged("WARN"));

    proxy.admit_new();
    settle(&peers, async |key| notify(&writer, key).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_leaves_a_server_that_became_read_only() {
    let (old, new) = (Server::start(Kind::Postgres).await, Server::start(Kind::Postgres).await);
    let proxy = Proxy::start(old.port()).await;
    let (peers, old_pool, new_pool) =
        (peers(1).await, lazy_pool(&old.url()), lazy_pool(&new.url()));
    let _follower = peers[0].follow_postgres(&lazy_pool(&old.url_at(proxy.port())));
    settle(&peers, async |key| notify(&old_pool, key).await).await;

    proxy.redirect(new.port());
    fill(&peers, 1..=1);
    notify(&new_pool, 1).await;
    for fence in ["ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()"]
    {
        sqlx::raw_sql(fence).execute(&old_pool).await.expect("the server runs");
    }
    wait_until_invalidated(&peers, 1..=1).await;
    settle(&peers, async |key| notify(&new_pool, key).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_loses_nothing_through_a_small_publish_queue() {
    let database = Server::start(Kind::Postgres).await;
    let peers = peers_with(2, |mesh| mesh.queue_capacity(16)).await;
    let pool = lazy_pool(&database.url());
    let _follower = peers[0].follow_postgres(&pool);
    settle(&peers, async |key| notify(&pool, key).await).await;

    fill(&peers, 1..=2_000);
    let notify = "SELECT pg_notify('users', i::text) FROM generate_series(1, 2000) AS i";
    sqlx::query(notify).execute(&pool).await.expect("the server runs");
    wait_until_invalidated(&peers, 1..=2_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_notices_a_missing_or_disabled_trigger() {
    let database = Server::start(Kind::Postgres).await;
    let (peers, pool) = (peers(1).await, lazy_pool(&database.url()));
    let run = async |sql: &'static str| sqlx::raw_sql(sql).execute(&pool).await.expect(sql);
    run("CREATE TABLE people (id int); \
         CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN PERFORM pg_notify('users', coalesce(NEW.id, OLD.id)::text); RETURN NULL; END $$; \
         CREATE TRIGGER added AFTER INSERT ON people FOR EACH ROW EXECUTE FUNCTION tell()")
    .await;
    let (mesh, options) = (peers[0].mesh.clone(), pool.clone());
    let follower = Follower::spawn(async move {
        weft_store::follow_postgres_tables(&mesh, "users", &options, "users", &["public.people"])
            .await;
    });
    follower.wait_until_logged("lacks an enabled trigger").await;
    fill(&peers, 1..=1);
    wait_until_invalidated(&peers, 1..=1).await;

    run(
        "CREATE TRIGGER rest AFTER UPDATE OR DELETE ON people FOR EACH ROW EXECUTE FUNCTION tell()",
    )
    .await;
    settle(&peers, async |key| notify(&pool, key).await).await;
    fill(&peers, 2..=2);
    run("ALTER TABLE people DISABLE TRIGGER added; INSERT INTO people VALUES (2); \
         ALTER TABLE people ENABLE TRIGGER added")
    .await;
    wait_until_invalidated(&peers, 2..=2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follow_postgres_leaves_no_connections_behind_a_stalled_commit() {
    let database = Server::start(Kind::Postgres).await;
    let (peers, pool) = (peers(1).await, lazy_pool(&database.url()));
    let _follower = peers[0].follow_postgres(&pool);
    settle(&peers, async |key| notify(&pool, key).await).await;
    let run = async |sql| sqlx::raw_sql(sql).execute(&pool).await.unwrap();
    run("ALTER SYSTEM SET synchronous_standby_names = absent").await;
    run("SELECT pg_reload_conf()").await;
    // The first commits can precede the new setting.
    let stall = async {
        loop {
            run("CREATE TABLE stalled (); DROP TABLE stalled; NOTIFY other").await;
        }
    };
    let mut sessions = BTreeSet::new();
    let observe = eventually("the follower has tried four connections", async || {
        let query = "SELECT pid FROM pg_locks WHERE locktype = 'object' AND NOT granted";
        let waiting: Vec<i32> = sqlx::query_scalar(query).fetch_all(&pool).await.unwrap();
        assert!(waiting.len() <= 2, "{waiting:?}");
        sessions.extend(waiting);
        sessions.len() >= 4
    });
    tokio::select! {
        () = stall => {}
        () = observe => {}
    }
}
