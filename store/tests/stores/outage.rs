//! A database that is killed while two processes' caches write to it.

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

/// Writers at a time, and keys of each.
const WRITERS: usize = 8;
const KEYS: usize = 50;

/// How long the database is away. `WEFT_OUTAGE_S` says otherwise.
fn outage() -> Duration {
    let seconds = std::env::var("WEFT_OUTAGE_S").map(|s| s.parse().expect("a number of seconds"));
    Duration::from_secs(seconds.unwrap_or(3))
}

struct Shop {
    database: Server,
    pool: PgPool,
    meshes: [Mesh; 2],
    writer: StoredCache<String>,
    reader: StoredCache<String>,
}

impl Shop {
    /// Returns when both caches have what the table has.
    async fn agree(&self, table: &HashMap<String, String>) {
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
        timeout(Duration::from_secs(30), waiting)
            .await
            .expect("the caches have what the table has");
    }
}

async fn open(set_up: impl Fn(Builder) -> Builder) -> Shop {
    let database = Server::start(Kind::Postgres).await;
    let pool = PgPoolOptions::new().max_connections(20).acquire_timeout(Duration::from_secs(1));
    let pool = pool.connect(&database.url()).await.expect("it runs");
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let one = Mesh::builder("shop").name("one").bind(any_port).start().await.expect("a free port");
    let seed = one.status().addr.to_string();
    let other = Mesh::builder("shop").name("other").bind(any_port).seed(&seed);
    let meshes = [one, other.start().await.expect("a free port")];
    for mesh in &meshes {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let mut caches = Vec::new();
    for mesh in &meshes {
        let store = SqlStore::postgres(pool.clone(), "users").await.expect("its table");
        let cache = StoredCache::builder(mesh.cache_builder("users"), store, Raw);
        caches.push(set_up(cache).build().expect("a valid cache"));
    }
    let reader = caches.pop().expect("there are two");
    let writer = caches.pop().expect("there are two");
    Shop { database, pool, meshes, writer, reader }
}

/// What the table has.
async fn table(pool: &PgPool) -> HashMap<String, String> {
    let rows =
        sqlx::query_as("SELECT convert_from(id, 'UTF8'), convert_from(value, 'UTF8') FROM users");
    rows.fetch_all(pool).await.expect("it runs").into_iter().collect()
}

/// What became of the writes of a key: the last that succeeded, and those after it that failed.
type Written = HashMap<String, (usize, Vec<usize>)>;

/// Writes rising numbers, until `until`.
async fn write(cache: StoredCache<String>, writer: usize, until: Instant) -> Written {
    let mut written = Written::new();
    for number in 1.. {
        let key = format!("{writer}-{}", number % KEYS);
        let (last, failed) = written.entry(key.clone()).or_default();
        match cache.put(&key, number.to_string()).await {
            Ok(_) => (*last, *failed) = (number, Vec::new()),
            Err(_) => failed.push(number),
        }
        if Instant::now() >= until {
            break;
        }
    }
    written
}

/// Kills the database under load, and starts it again. Returns when that was, too.
async fn under_outage(shop: &mut Shop) -> (Written, Instant) {
    let until = Instant::now() + outage() + Duration::from_secs(2);
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        writers.spawn(write(shop.writer.clone(), writer, until));
    }
    sleep(Duration::from_secs(1)).await;
    shop.database.kill();
    sleep(outage()).await;
    shop.database.restart().await;
    let restarted = Instant::now();
    let written = writers.join_all().await.into_iter().flatten().collect();
    let mut back = std::pin::pin!(async {
        while shop.writer.fetch("nobody").await.is_err()
            || shop.reader.fetch("nobody").await.is_err()
        {
            sleep(Duration::from_millis(50)).await;
        }
    });
    timeout(Duration::from_secs(30), &mut back).await.expect("the store is asked again");
    (written, restarted)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_strict_write_is_in_the_table_or_nowhere() {
    let mut shop = open(|cache| cache).await;
    let (written, _) = under_outage(&mut shop).await;
    let failures: usize = written.values().map(|(_, failed)| failed.len()).sum();
    assert!(failures > 0, "the database was down, and no write failed");
    let table = table(&shop.pool).await;
    // What was cut off in the middle may be in the table after all: nobody can know.
    for (key, (last, failed)) in &written {
        let has: usize = table.get(key).map_or(0, |value| value.parse().expect("a number"));
        assert!(has == *last || failed.contains(&has), "{key} is {has}, not {last}");
    }
    // And the caches say what the table says, once they have heard of what was in doubt.
    shop.agree(&table).await;
    for mesh in shop.meshes {
        mesh.leave().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn owed_writes_reach_the_table_when_it_is_back() {
    let mut shop = open(|cache| cache.owed_writes(100_000)).await;
    let (written, restarted) = under_outage(&mut shop).await;
    assert!(written.values().all(|(_, failed)| failed.is_empty()), "a write failed");
    timeout(Duration::from_secs(30), shop.writer.wait_for_owed()).await.expect("it is back");
    println!("all owed writes were there {:?} after the database", restarted.elapsed());
    let table = table(&shop.pool).await;
    for (key, (last, _)) in &written {
        assert_eq!(table.get(key), Some(&last.to_string()), "{key}");
    }
    shop.agree(&table).await;
    let saved = shop.writer.put("last", "1".to_owned()).await.expect("it runs");
    assert_eq!(saved, Saved::Stored);
}
