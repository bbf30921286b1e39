//! A web service that counts the likes of a shop's items in PostgreSQL, and caches the counts.
//!
//! `python/shop.py` has the same routes, cache name and keys, so each invalidates the other.

use std::error::Error;
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde_json::{Value, json};
use sqlx::PgPool;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use weft::status::MemberState;
use weft::{Cache, Mesh};

const SELECT: &str = "SELECT coalesce(max(count), 0), date_part('epoch', now())
    FROM likes WHERE item = $1";
const INCREMENT: &str = "INSERT INTO likes VALUES ($1, 1)
    ON CONFLICT (item) DO UPDATE SET count = likes.count + 1
    RETURNING count, date_part('epoch', now())";

/// An item's count, and the Unix time at which the database returned it.
type Likes = (i64, f64);
type Response = Result<Json<Value>, StatusCode>;

#[derive(Clone)]
struct Shop {
    db: PgPool,
    mesh: Mesh,
    likes: Cache<Likes>,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // Weft logs through `tracing`. Without a subscriber, a wrong key or seed prints nothing.
    tracing_subscriber::fmt().with_ansi(false).init();
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut stop = Box::pin(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    });

    let db = PgPool::connect_lazy(&std::env::var("DATABASE_URL").or(Err("set DATABASE_URL"))?)?;
    let mesh = Mesh::builder("shop").env().start().await?;
    let likes = mesh.cache_builder("likes").time_to_live(Duration::from_secs(300)).build()?;
    let app = Router::new()
        .route("/likes/{item}", get(read).post(like))
        .route("/health", get(health))
        .with_state(Shop { db, mesh: mesh.clone(), likes });

    tokio::select! {
        // The port opens only now, so readiness probes fail until the peer is ready.
        _ = mesh.ready() => {
            let listener = TcpListener::bind("[::]:8000").await?;
            axum::serve(listener, app).with_graceful_shutdown(stop).await?;
        }
        () = &mut stop => {}
    }
    // All requests have finished. Deliver their invalidations, and tell the other peers that this
    // is not a crash.
    mesh.leave().await;
    Ok(())
}

async fn read(State(shop): State<Shop>, Path(item): Path<String>) -> Response {
    let load = || sqlx::query_as(SELECT).bind(&item).fetch_one(&shop.db);
    let likes = shop.likes.read_through(&item, load).await.map_err(failed)?;
    Ok(reply(&shop, likes))
}

async fn like(State(shop): State<Shop>, Path(item): Path<String>) -> Response {
    // Begin before changing the database: if the handler fails, the key is still invalidated.
    let write = shop.likes.begin_write(&item).await.map_err(failed)?;
    let likes = sqlx::query_as(INCREMENT).bind(&item).fetch_one(&shop.db).await.map_err(failed)?;
    // Cache the new value here, and invalidate the key in every other process.
    write.commit_value(likes).await.map_err(failed)?;
    Ok(reply(&shop, likes))
}

/// Always succeeds, because a fault of another peer must not take this one out of service.
async fn health(State(Shop { mesh, .. }): State<Shop>) -> Json<Value> {
    let health = mesh.health();
    let live = mesh.members().into_iter().filter(|member| member.state == MemberState::Alive);
    Json(json!({
        "status": health.status,
        "findings": Vec::from_iter(health.findings.iter().map(ToString::to_string)),
        "members": Vec::from_iter(live.map(|member| member.name)),
        "process": mesh.name(),
    }))
}

fn reply(shop: &Shop, (likes, loaded_at): Likes) -> Json<Value> {
    Json(json!({ "likes": likes, "loaded_at": loaded_at, "process": shop.mesh.name() }))
}

fn failed(error: impl Error) -> StatusCode {
    tracing::error!(?error, "request failed");
    StatusCode::INTERNAL_SERVER_ERROR
}
