//! A shared session store: an in-memory cache on each instance, backed by SQLite.
//!
//! Any instance can serve any session, sessions survive restarts, and a logout invalidates the
//! cached copies on all instances.
//!
//! Run it with `cargo run --package weft-store --features sqlite --example sessions`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sqlx::SqlitePool;
use sqlx::sqlite::SqliteConnectOptions;
use weft::{Json, Mesh};
use weft_store::{SqlStore, StoredCache};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Session {
    user: String,
    cart: Vec<String>,
}

/// Opens the session cache. Each instance of the service calls this at startup.
async fn open(mesh: &Mesh, database: &SqlitePool) -> anyhow::Result<StoredCache<Session>> {
    let store = SqlStore::sqlite(database.clone(), "sessions").await?;
    Ok(StoredCache::builder(mesh.cache_builder("sessions"), store, Json).build()?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let options = SqliteConnectOptions::new().filename(dir.path().join("shop.db"));
    let database = SqlitePool::connect_with(options.create_if_missing(true)).await?;
    let any_port = "127.0.0.1:0".parse()?;
    let one = Mesh::builder("shop").name("one").bind(any_port).start().await?;
    let seed = one.status().addr.to_string();
    let two = Mesh::builder("shop").name("two").bind(any_port).seed(&seed).start().await?;
    for mesh in [&one, &two] {
        mesh.wait_for(|status| status.joined && status.members_alive == 2).await;
    }
    let (sessions_one, sessions_two) = (open(&one, &database).await?, open(&two, &database).await?);

    // Ann logs in at one instance, and her next request reaches the other.
    let half_an_hour = Duration::from_secs(1_800);
    let mut session = Session { user: "ann".to_owned(), cart: Vec::new() };
    sessions_one.put_for("7f3a", session.clone(), half_an_hour).await?;
    assert_eq!(sessions_two.fetch("7f3a").await?.as_ref(), Some(&session));
    session.cart.push("apple".to_owned());
    sessions_two.put_for("7f3a", session.clone(), half_an_hour).await?;
    println!("cart at the second instance: {:?}", session.cart);

    // The second instance is replaced. Its successor loads the session from the database.
    two.leave().await;
    drop(sessions_two);
    let replacement = Mesh::builder("shop").name("new").bind(any_port).seed(&seed).start().await?;
    replacement.wait_for(|status| status.joined && status.members_alive == 2).await;
    let sessions_new = open(&replacement, &database).await?;
    assert_eq!(sessions_new.fetch("7f3a").await?.as_ref(), Some(&session));
    println!("cart at the replacement instance: {:?}", session.cart);

    // Ann logs out. Once the other instance acknowledges the deletion, neither serves the session.
    sessions_one.delete("7f3a").await?;
    one.acked(1).await?;
    assert_eq!(sessions_one.fetch("7f3a").await?, None);
    assert_eq!(sessions_new.fetch("7f3a").await?, None);
    println!("logged out everywhere");
    one.leave().await;
    replacement.leave().await;
    Ok(())
}
