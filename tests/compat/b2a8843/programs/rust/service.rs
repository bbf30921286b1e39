//! A web service with a read-through cache over SQLite, running as three processes.
//!
//! A write at one instance becomes visible at the others, even after an instance is killed.
//!
//! Run it with `cargo run --package weft-store --features sqlite --example service`. The example
//! starts three child processes (`serve DATABASE [SEED]`), sends them HTTP requests, and exits.

use std::env;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use sqlx::SqlitePool;
use sqlx::sqlite::{SqliteConnectOptions, SqliteJournalMode};
use weft::{Load, LoadingCache, Mesh};

/// Prices in cents, by article. `None` caches the fact that an article does not exist.
type Prices = LoadingCache<Option<i64>>;

#[derive(Clone)]
struct Shop {
    database: SqlitePool,
    prices: Prices,
}

/// Runs one instance of the service.
async fn serve(database: &str, seed: Option<&str>) -> anyhow::Result<()> {
    let options = SqliteConnectOptions::new().filename(database).create_if_missing(true);
    let options = options.journal_mode(SqliteJournalMode::Wal).busy_timeout(Duration::from_secs(5));
    let database = SqlitePool::connect_with(options).await?;
    let table = "CREATE TABLE IF NOT EXISTS articles (id TEXT PRIMARY KEY, price INTEGER NOT NULL)";
    sqlx::query(table).execute(&database).await?;

    let mut mesh = Mesh::builder("shop").bind("127.0.0.1:0".parse()?);
    if let Some(seed) = seed {
        mesh = mesh.seed(seed);
    }
    let mesh = mesh.start().await?;
    let prices = mesh.cache_builder("prices").time_to_live(Duration::from_secs(600));
    // On a miss, the loader reads the price from the database. Each load gets its own pool handle.
    let pool = database.clone();
    let prices = prices.loader(move |load: Load<Option<i64>>| {
        let database = pool.clone();
        async move {
            let price = sqlx::query_scalar("SELECT price FROM articles WHERE id = ?");
            price.bind(load.text().into_owned()).fetch_optional(&database).await
        }
    });
    let shop = Shop { database, prices: prices.build()? };

    let router =
        Router::new().route("/prices/{article}", get(get_price).put(put_price)).with_state(shop);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    mesh.ready().await;
    // The parent process reads the HTTP and mesh addresses from this line.
    println!("{} {}", listener.local_addr()?, mesh.status().addr);
    axum::serve(listener, router).await?;
    Ok(())
}

/// Serves a price from the cache, loading it on a miss.
async fn get_price(
    State(shop): State<Shop>,
    Path(article): Path<String>,
) -> Result<Json<i64>, StatusCode> {
    let price = shop.prices.fetch(&article).await.map_err(|_| StatusCode::BAD_GATEWAY)?;
    price.map(Json).ok_or(StatusCode::NOT_FOUND)
}

/// Writes a price to the database and invalidates it at the other instances.
async fn put_price(
    State(shop): State<Shop>,
    Path(article): Path<String>,
    Json(price): Json<i64>,
) -> Result<StatusCode, StatusCode> {
    let save = async || {
        let save = "INSERT INTO articles VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET price = excluded.price";
        let save = sqlx::query(save).bind(&article).bind(price);
        save.execute(&shop.database).await.map(|_| Some(price))
    };
    let saved = shop.prices.write_through(&article, save).await;
    saved.map(|_| StatusCode::NO_CONTENT).map_err(|_| StatusCode::BAD_GATEWAY)
}

/// A child process running the service, with an HTTP client for it. Killed on drop.
struct Instance {
    process: Child,
    url: String,
    mesh: String,
}

impl Instance {
    fn start(database: &str, seed: Option<&str>) -> anyhow::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["serve", database]).args(seed).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let mut line = String::new();
        let output = process.stdout.take().context("stdout is not piped")?;
        BufReader::new(output).read_line(&mut line)?;
        let (address, mesh) =
            line.trim().split_once(' ').context("the instance failed to start")?;
        Ok(Self { process, url: format!("http://{address}/prices/apple"), mesh: mesh.to_owned() })
    }

    fn price(&self) -> anyhow::Result<String> {
        Ok(ureq::get(&self.url).call()?.body_mut().read_to_string()?)
    }

    fn set_price(&self, price: &str) -> anyhow::Result<()> {
        ureq::put(&self.url).content_type("application/json").send(price)?;
        Ok(())
    }

    /// Polls until this instance serves `price`, and returns how long that took.
    fn wait_for(&self, price: &str) -> anyhow::Result<Duration> {
        let start = Instant::now();
        while self.price()? != price {
            ensure!(start.elapsed() < Duration::from_secs(10), "still stale after 10 s");
        }
        Ok(start.elapsed())
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [command, database, seed @ ..] = &arguments[..]
        && command == "serve"
    {
        let runtime = tokio::runtime::Runtime::new()?;
        return runtime.block_on(serve(database, seed.first().map(String::as_str)));
    }
    let dir = tempfile::tempdir()?;
    let database = dir.path().join("shop.db");
    let database = database.to_str().context("the temporary path is not valid UTF-8")?;
    let first = Instance::start(database, None)?;
    let second = Instance::start(database, Some(&first.mesh))?;
    let third = Instance::start(database, Some(&first.mesh))?;

    first.set_price("120")?;
    for instance in [&first, &second, &third] {
        instance.wait_for("120")?;
    }
    println!("all three instances have cached the price 120");
    first.set_price("99")?;
    let after = second.wait_for("99")?.max(third.wait_for("99")?);
    println!("a write at instance 1 was visible at instances 2 and 3 after {after:?}");
    drop(first);
    second.set_price("110")?;
    println!(
        "killed instance 1; a write at instance 2 was visible at instance 3 after {:?}",
        third.wait_for("110")?
    );
    Ok(())
}
