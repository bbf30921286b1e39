//! Kills PostgreSQL under write load, and checks the table and the caches of two peers afterwards.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use weft::{Mesh, Raw};
use weft_store::{Saved, SqlStore, StoredBuilder, StoredCache};

use crate::servers::{Kind, Server};

type Builder = StoredBuilder<String, SqlStore<PgPool>, Raw>;

/// The number of concurrent writers, and of keys per writer.
const WRITERS: usize = 8;
const KEYS: usize = 50;

/// Returns the duration of the outage: `WEFT_OUTAGE_S` seconds, or 3 by default.
pub(crate) fn outage() -> Duration {
    let seconds = std::env::var("WEFT_OUTAGE_S").map(|s| s.parse().expect("a number of seconds"));
    Duration::from_secs(seconds.unwrap_or(3))
}

struct Fixture {
    database: Server,
    pool: PgPool,
    meshes: [Mesh; 2],
    writer: StoredCache<String>,
    reader: StoredCache<String>,
}

impl Fixture {
    /// Waits until both caches match `table`.
    async fn wait_until_consistent(&self, table: &HashMap<String, String>) {
        let differ = async || {
            for (key, value) in table {
                for cache in [&self.writer, &self.reader] {
                    if cache.fetch(key).await.ok().flatten().as_ref() != Some(value) {
                        return true;
                    }
                }
            }
            false
        };
        let waiting = async {
            while differ().await {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(Duration::from_secs(30), waiting).await.expect("the caches converge on the table");
    }
}

pub(crate) async fn two_peers() -> [Mesh; 2] {
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let one = Mesh::builder("shop").name("one").bind(any_port).start().await.expect("a free port");
    let seed = one.status().addr.to_string();
    let other = Mesh::builder("shop").name("other").bind(any_port).seed(&seed);
    let meshes = [one, other.start().await.expect("a free port")];
    for mesh in &meshes {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    meshes
}

async fn open(configure: impl Fn(Builder) -> Builder) -> Fixture {
    let database = Server::start(Kind::Postgres).await;
    let pool = PgPoolOptions::new().max_connections(20).acquire_timeout(Duration::from_secs(1));
    let pool = pool.connect(&database.url()).await.expect("the server is running");
    let meshes = two_peers().await;
    let mut caches = Vec::new();
    for mesh in &meshes {
        let store = SqlStore::postgres(pool.clone(), "users").await.expect("a valid table");
        let cache = StoredCache::builder(mesh.cache_builder("users"), store, Raw);
        caches.push(configure(cache).build().expect("a valid cache"));
    }
    let reader = caches.pop().expect("two caches");
    let writer = caches.pop().expect("two caches");
    Fixture { database, pool, meshes, writer, reader }
}

/// Reads all rows of the table.
async fn table(pool: &PgPool) -> HashMap<String, String> {
    let rows =
        sqlx::query_as("SELECT convert_from(id, 'UTF8'), convert_from(value, 'UTF8') FROM users");
    rows.fetch_all(pool).await.expect("the server is running").into_iter().collect()
}

/// For each key, the last value that was written successfully and the failed writes after it.
type WriteHistory = HashMap<String, (usize, Vec<usize>)>;

/// Writes increasing numbers until `deadline`.
async fn write(cache: StoredCache<String>, writer: usize, deadline: Instant) -> WriteHistory {
    let mut history = WriteHistory::new();
    for number in 1.. {
        let key = format!("{writer}-{}", number % KEYS);
        let (last, failed) = history.entry(key.clone()).or_default();
        match cache.put(&key, number.to_string()).await {
            Ok(_) => (*last, *failed) = (number, Vec::new()),
            Err(_) => failed.push(number),
        }
        if Instant::now() >= deadline {
            break;
        }
    }
    history
}

/// Kills the database under load and restarts it. Returns the write history and the restart time.
async fn run_outage(fixture: &mut Fixture) -> (WriteHistory, Instant) {
    let deadline = Instant::now() + outage() + Duration::from_secs(2);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(fixture.writer.clone(), writer, deadline));
    }
    sleep(Duration::from_secs(1)).await;
    fixture.database.kill();
    sleep(outage()).await;
    fixture.database.restart().await;
    let restarted = Instant::now();
    let history = writers.join_all().await.into_iter().flatten().collect();
    let mut recovery = std::pin::pin!(async {
        while fixture.writer.fetch("nobody").await.is_err()
            || fixture.reader.fetch("nobody").await.is_err()
        {
            sleep(Duration::from_millis(50)).await;
        }
    });
    timeout(Duration::from_secs(30), &mut recovery).await.expect("the breaker closes");
    (history, restarted)
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_loses_no_acknowledged_write() {
    let mut fixture = open(|cache| cache).await;
    let (history, _) = run_outage(&mut fixture).await;
    let failures: usize = history.values().map(|(_, failed)| failed.len()).sum();
    assert!(failures > 0, "writes must fail during the outage");
    let table = table(&fixture.pool).await;
    // An interrupted write has an unknown outcome, so it may be in the table.
    for (key, (last, failed)) in &history {
        let actual: usize = table.get(key).map_or(0, |value| value.parse().expect("a number"));
        assert!(actual == *last || failed.contains(&actual), "{key} is {actual}, not {last}");
    }
    // The caches converge on the table once the keys in doubt are invalidated.
    fixture.wait_until_consistent(&table).await;
    for mesh in fixture.meshes {
        mesh.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_writes_are_replayed_after_restart() {
    let mut fixture = open(|cache| cache.owed_writes(100_000)).await;
    let (history, restarted) = run_outage(&mut fixture).await;
    assert!(history.values().all(|(_, failed)| failed.is_empty()), "a write failed");
    timeout(Duration::from_secs(30), fixture.writer.wait_for_owed())
        .await
        .expect("the queue drains");
    println!("the queue drained {:?} after the restart", restarted.elapsed());
    let table = table(&fixture.pool).await;
    for (key, (last, _)) in &history {
        assert_eq!(table.get(key), Some(&last.to_string()), "{key}");
    }
    fixture.wait_until_consistent(&table).await;
    let saved = fixture.writer.put("last", "1".to_owned()).await.expect("the server is running");
    assert_eq!(saved, Saved::Stored);
}
