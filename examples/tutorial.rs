//! A web service that caches user names. Run three copies, numbered 1 to 3.

use std::error::Error;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use tokio::signal::unix::{SignalKind, signal};
use tokio::{fs, net::TcpListener};
use weft::{Cache, Mesh};

type Response = Result<String, (StatusCode, String)>;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let copy: u8 = std::env::args().nth(1).ok_or("pass a copy number: 1, 2 or 3")?.parse()?;
    fs::create_dir_all("data").await?;

    // Show Weft's log, which says why a copy cannot join.
    tracing_subscriber::fmt().init();
    // Join the other copies. `WEFT_*` variables configure the mesh, and one host needs none.
    let mesh = Mesh::builder("tutorial").name(format!("web-{copy}")).env().start().await?;
    mesh.ready().await;
    let users = mesh.cache("users")?;

    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };

    let app = Router::new().route("/users/{id}", get(read).put(write)).with_state(users);
    let listener = TcpListener::bind(format!("127.0.0.1:808{copy}")).await?;
    println!("web-{copy} is ready at http://{}", listener.local_addr()?);
    // On SIGTERM or Ctrl-C, finish the open requests, then deliver their invalidations and leave.
    axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    mesh.leave().await;
    Ok(())
}

async fn read(State(users): State<Cache<String>>, Path(id): Path<u32>) -> Response {
    let key = weft::key(id);
    // `read_through` checks the cache too. This lookup only labels the response.
    if let Some(name) = users.get(&key) {
        return Ok(format!("{name} (from the cache)\n"));
    }
    let load = || fs::read_to_string(format!("data/{id}"));
    let name = users.read_through(key, load).await.map_err(failed)?;
    Ok(format!("{name} (from the database)\n"))
}

async fn write(State(users): State<Cache<String>>, Path(id): Path<u32>, name: String) -> Response {
    // Begin before changing the database: if the handler fails, the key is still invalidated.
    let write = users.begin_write(weft::key(id)).await.map_err(failed)?;
    fs::write(format!("data/{id}"), &name).await.map_err(failed)?;
    // Cache the new value here, and invalidate the key in every other copy.
    write.commit_value(name).await.map_err(failed)?;
    Ok("saved\n".to_owned())
}

fn failed(error: impl Error) -> (StatusCode, String) {
    // A failed load has the database's error as its source.
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{}\n", error.source().unwrap_or(&error)))
}
