//! Purging an external HTTP cache from a resumable watch.
//!
//! A purger process watches a namespace and sends an HTTP `DELETE` for each invalidated page. It
//! saves its cursor after each purge, which gives at-least-once delivery: after a crash, a page may
//! be purged twice but is never skipped. The same pattern works for Redis, memcached or a CDN.
//!
//! Run it with `cargo run --package weft-store --example purge`. The example starts the purger as a
//! child process (`purge CACHE_URL SEED CURSOR_FILE`), kills it halfway through, and restarts it.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use axum::Router;
use axum::extract;
use axum::routing::delete;
use weft::{Cursor, FlushCause, Mesh, WatchEvent, WatchFilter};

const PAGES: usize = 2_000;

/// Forwards invalidations to the HTTP cache, resuming from the saved cursor if there is one.
async fn run_purger(cache: &str, seed: &str, cursor_file: &Path) -> anyhow::Result<()> {
    let mesh = Mesh::builder("site").bind("127.0.0.1:0".parse()?).seed(seed).start().await?;
    mesh.ready().await;
    let mut filter = WatchFilter::namespace("pages");
    if let Ok(cursor) = fs::read_to_string(cursor_file) {
        filter = filter.after(cursor.parse()?);
    }
    let mut watch = mesh.watch(filter).await;
    save_cursor(watch.cursor(), cursor_file)?;
    println!("ready"); // The parent process waits for this line.
    while let Some(event) = watch.next().await {
        let key = match &event {
            WatchEvent::Applied(record) => record.key.as_deref().map(String::from_utf8_lossy),
            // Every peer flushes when it joins. No records were missed, so skip this event.
            WatchEvent::Flushed(flushed) if flushed.cause == FlushCause::Joined => continue,
            // Records were missed. Without a key, the request below purges the whole cache.
            _ => None,
        };
        ureq::delete(format!("{cache}/{}", key.unwrap_or_default())).call()?;
        save_cursor(watch.cursor(), cursor_file)?;
    }
    Ok(())
}

/// Saves the cursor with an atomic rename, so that a crash never leaves a partial file.
fn save_cursor(cursor: Option<&Cursor>, file: &Path) -> anyhow::Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, cursor.context("the mesh has shut down")?.to_string())?;
    Ok(fs::rename(new, file)?)
}

/// Starts a mock HTTP cache and returns its URL. `DELETE /PAGE_KEYS_MAX` purges one page, `DELETE /` all.
async fn web_cache(pages: Arc<Mutex<BTreeSet<String>>>) -> anyhow::Result<String> {
    let all = Arc::clone(&pages);
    let drop_one = move |extract::Path(page): extract::Path<String>| async move {
        pages.lock().unwrap_or_else(PoisonError::into_inner).remove(&page);
    };
    let drop_all =
        move || async move { all.lock().unwrap_or_else(PoisonError::into_inner).clear() };
    let router = Router::new().route("/{page}", delete(drop_one)).route("/", delete(drop_all));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move { axum::serve(listener, router).await });
    Ok(url)
}

/// A purger child process, which is killed on drop.
struct Purger(Child);

impl Purger {
    fn start(cache: &str, seed: &str, cursor_file: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new(env::current_exe()?);
        command.args(["purge", cache, seed]).arg(cursor_file).stdout(Stdio::piped());
        let mut process = command.spawn()?;
        let output = process.stdout.take().context("stdout is not piped")?;
        BufReader::new(output).read_line(&mut String::new())?;
        Ok(Self(process))
    }
}

impl Drop for Purger {
    fn drop(&mut self) {
        // Ignore errors: the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Polls `condition` until it is true, for up to 30 seconds.
async fn wait_until(mut condition: impl FnMut() -> bool) -> anyhow::Result<()> {
    let start = Instant::now();
    while !condition() {
        ensure!(start.elapsed() < Duration::from_secs(30), "timed out waiting for purges");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [command, cache, seed, cursor_file] = &arguments[..]
        && command == "purge"
    {
        return run_purger(cache, seed, Path::new(cursor_file)).await;
    }
    let pages: BTreeSet<String> = (0..PAGES).map(|page| format!("page-{page}")).collect();
    let cached = Arc::new(Mutex::new(pages.clone()));
    let count = || cached.lock().unwrap_or_else(PoisonError::into_inner).len();
    let cache = web_cache(Arc::clone(&cached)).await?;
    let mesh = Mesh::builder("site").bind("127.0.0.1:0".parse()?).start().await?;
    // By default records contain only key hashes. The purger needs the keys themselves.
    let service = mesh.cache_builder::<String>("pages").full_keys(true).build()?;
    let dir = tempfile::tempdir()?;
    let (addr, cursor_file) = (mesh.status().addr.to_string(), dir.path().join("cursor"));

    let mut purger = Some(Purger::start(&cache, &addr, &cursor_file)?);
    let (kill_at, to_invalidate) = (PAGES / 2, PAGES - 1);
    for (number, page) in pages.iter().enumerate().take(to_invalidate) {
        service.invalidate(page).await?;
        if number == kill_at {
            wait_until(|| count() < PAGES - 100).await?;
            purger = None; // Kill it with purges still pending.
            println!("killed the purger; {} pages are still cached", count());
        }
    }
    ensure!(purger.is_none() && count() > 1, "the purger finished before it was killed");
    let _purger = Purger::start(&cache, &addr, &cursor_file)?;
    wait_until(|| count() == 1).await?;
    println!("the restarted purger caught up; only the unchanged page is still cached");
    Ok(())
}
