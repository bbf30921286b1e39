//! Examples that need a PostgreSQL or Redis server.

use futures_util::FutureExt as _;
use sqlx::PgPool;
use tokio::runtime::Runtime;
use weft::watch::RecordKind;
use weft::{WatchEvent, WatchFilter};
use weft_test_support::wait_until_async;

use crate::servers::{Kind, Server};
use crate::{DEADLINE, peer, places, start};

#[tokio::test(flavor = "multi_thread")]
async fn stored_cache_and_follower_work_with_postgres() {
    let (mesh, server) = (start(peer()).await, Server::start(Kind::Postgres).await);
    let pool = PgPool::connect(&server.url()).await.unwrap();
    example!("stores-setup")(&mesh, pool.clone()).await.unwrap();

    let mut watch = mesh.watch(WatchFilter::namespace("users").key("ann")).await;
    let notified = wait_until_async("the follower invalidates the key", DEADLINE, async || {
        sqlx::query("SELECT pg_notify('users', 'ann')").execute(&pool).await.unwrap();
        let event = watch.next().now_or_never().flatten();
        matches!(event, Some(WatchEvent::Applied(record)) if record.kind == RecordKind::Key)
    });
    let follow = example!("postgres-follow-from-a-rust-service");
    tokio::select! {
        () = follow(&mesh, &pool) => panic!("the follower stopped"),
        () = notified => {}
    }
}

#[test]
fn postgres_preset_runs() {
    let server = Runtime::new().unwrap().block_on(Server::start(Kind::Postgres));
    places::set("postgres://localhost/shop", server.url());
    example!("store-postgres")().unwrap();
}

#[test]
fn redis_preset_runs() {
    let server = Runtime::new().unwrap().block_on(Server::start(Kind::Redis));
    places::set("redis://127.0.0.1", server.url());
    example!("store-redis")().unwrap();
}
