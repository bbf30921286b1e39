//! An axum service that mounts Weft's admin API and dashboard under `/weft`.
//!
//! ```sh
//! export WEFT_HTTP_TOKEN=$(openssl rand -hex 16)
//! cargo run -p weft-agent --example mount_admin
//! # In a second terminal, with the same token and the address that the service prints:
//! weft dashboard --agent http://127.0.0.1:PORT/weft
//! ```

use std::convert::Infallible;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use weft::{Cache, Mesh};
use weft_agent::admin::{self, Auth};

async fn user(
    State(users): State<Cache<String>>,
    Path(id): Path<u64>,
) -> Result<String, StatusCode> {
    // Stands in for a database query.
    let query = async move || Ok::<_, Infallible>(format!("user {id}\n"));
    users.get_or_load(id.to_string(), query).await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let token = std::env::var("WEFT_HTTP_TOKEN").map_err(|_| "set WEFT_HTTP_TOKEN to a secret")?;
    let mesh = Mesh::builder("shop").name("web-1").bind("127.0.0.1:0".parse()?).start().await?;

    let app = Router::new()
        .route("/users/{id}", get(user))
        .nest_service("/weft", admin::router(&mesh, Auth::token(&token)?))
        .with_state(mesh.cache("users")?);

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    println!("try: curl http://{addr}/users/1");
    println!("     weft dashboard --agent http://{addr}/weft");

    // Leaving the mesh ends the dashboard's event streams, which would keep the server running.
    let shutdown = async move {
        tokio::signal::ctrl_c().await.expect("cannot listen for Ctrl-C");
        mesh.leave().await;
    };
    Ok(axum::serve(listener, app).with_graceful_shutdown(shutdown).await?)
}
