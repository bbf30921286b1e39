//! Handles keep their peer in the mesh, and serve nothing once it has stopped.

use std::time::Instant;

use std::any::Any;
use std::convert::Infallible;
use std::sync::atomic::Ordering;

use super::*;
use crate::cache::Written;
use crate::codec::CodecError;
use crate::replicated::ReplicatedError;
use crate::{Load, Policy, Raw};

async fn eventually(what: &str, done: impl Fn() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < DEADLINE, "timed out: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

pub(super) async fn pair() -> (Mesh, Mesh) {
    let first = peer().start().await.unwrap();
    let second = peer().seed(first.status().addr.to_string()).start().await.unwrap();
    let has_joined = |status: Status| status.members_alive == 2 && status.joined;
    eventually("both join", || has_joined(first.status()) && has_joined(second.status())).await;
    (first, second)
}

#[tokio::test]
async fn cache_stays_coherent_after_its_mesh_is_dropped() {
    let (writer, reader) = pair().await;
    let users = reader.cache::<u8>("users").unwrap();
    drop(reader);
    assert!(users.reserve("ann").fill(1) && users.reserve("bob").fill(2));
    users.invalidate("cid").acked(1).await.unwrap();
    writer.invalidate("users", "ann").acked(1).await.unwrap();
    assert_eq!((users.get("ann"), users.get("bob")), (None, Some(2)));
    drop(users);
    eventually("the reader leaves", || writer.status().members_alive == 1).await;
}

async fn handle(mesh: &Mesh, kind: &str) -> Box<dyn Any> {
    let cache = || mesh.cache::<u64>("users").unwrap();
    let load = async |_: Load<u64>| Ok::<_, Infallible>(1);
    match kind {
        "cache" => Box::new(cache()),
        "builder" => Box::new(mesh.cache_builder::<u64>("users")),
        "write" => Box::new(cache().begin_write("ann").await.unwrap()),
        "group write" => Box::new(cache().begin_write_all(["ann"]).await.unwrap()),
        "loading" => {
            let builder = mesh.cache_builder("users").loader(load);
            Box::new(builder.once_per_cluster(Raw).build().unwrap())
        }
        "replicated" => Box::new(mesh.replicated::<u64>("carts", Raw).open().await.unwrap()),
        "maps" => Box::new(mesh.replicated::<u64>("carts", Raw).open_maps().await.unwrap()),
        "watch" => Box::new(mesh.watch(WatchFilter::all()).await),
        _ => Box::new(mesh.watch_batches()),
    }
}

#[tokio::test]
async fn peer_runs_until_its_last_handle_of_any_kind_is_dropped() {
    let check = async |kind| {
        let mesh = peer().start().await.unwrap();
        let handle = handle(&mesh, kind).await;
        let shared = Arc::clone(&mesh.inner.running.as_ref().unwrap().shared);
        drop(mesh);
        // The second request is served by an iteration that began after the drop.
        let requests = shared.registry.mailbox();
        assert!(requests.issue().await.is_ok() && requests.issue().await.is_ok(), "{kind}");
        assert!(shared.queue.try_reserve(1, crate::Priority::Normal).is_ok(), "{kind}");
        drop(handle);
        let registry = Arc::downgrade(&shared.registry);
        drop(shared);
        eventually(kind, || registry.strong_count() == 0).await;
    };
    let caches = ["cache", "builder", "write", "group write", "loading"];
    let others = ["replicated", "maps", "watch", "batches"];
    futures_util::future::join_all(caches.into_iter().chain(others).map(check)).await;
}

#[tokio::test]
async fn local_caches_and_abandoned_loads_do_not_keep_the_peer_running() {
    let mesh = peer().start().await.unwrap();
    let local = mesh.cache_builder::<u8>("local").local().build().unwrap();
    let hangs = |_: Load<u8>| std::future::pending::<Result<u8, Infallible>>();
    let users = mesh.cache_builder("users").loader(hangs).hard_timeout(Duration::MAX);
    assert!(users.build().unwrap().fetch("ann").now_or_never().is_none());
    assert!(local.reserve("ann").fill(1));
    let shared = Arc::clone(&mesh.inner.running.as_ref().unwrap().shared);
    drop(mesh);
    eventually("the peer leaves", || shared.stopped.load(Ordering::Acquire)).await;
    assert!(local.reserve("bob").fill(2));
    assert_eq!(local.get_many(["ann", "bob"]), [Some(1), Some(2)]);
}

#[tokio::test]
async fn loader_with_a_weak_handle_does_not_keep_the_peer_running() {
    let mesh = peer().start().await.unwrap();
    let cell = Arc::new(OnceLock::<crate::loading::WeakLoadingCache<u8>>::new());
    let own = Arc::clone(&cell);
    let loader = move |_: Load<u8>| {
        let base = own.get().and_then(|weak| weak.upgrade()?.get("base"));
        std::future::ready(base.ok_or("no base"))
    };
    let users = mesh.cache_builder("users").loader(loader).build().unwrap();
    cell.set(users.downgrade()).unwrap();
    assert!(users.reserve("base").fill(7));
    assert_eq!(users.fetch("ann").await.unwrap(), 7);
    let shared = Arc::clone(&mesh.inner.running.as_ref().unwrap().shared);
    drop((mesh, users));
    eventually("the peer leaves", || shared.stopped.load(Ordering::Acquire)).await;
    assert!(cell.get().unwrap().upgrade().is_none());
}

#[tokio::test]
async fn can_write_agrees_with_writing() {
    let mesh = peer().start().await.unwrap();
    let guard = |key: &[u8], _| if key == b"frozen" { Err("frozen".to_owned()) } else { Ok(()) };
    let users = mesh.cache_builder::<u8>("users").write_guard(guard).build().unwrap();
    let both = |key| [users.can_write(key), users.begin_write(key).try_now().is_ok()];
    assert_eq!([both("ann"), both("frozen")], [[true; 2], [false; 2]]);
    mesh.leave().await;
    assert_eq!(both("ann"), [false; 2]);
}

#[tokio::test]
async fn extension_reports_a_namespace_that_it_cannot_follow() {
    let mesh = peer().start().await.unwrap();
    let carts = mesh.replicated("carts", Raw).causal().open().await.unwrap();
    let mut extension = mesh.extension("test", std::task::Waker::noop().clone()).unwrap();
    assert!(extension.try_follow(&carts).unwrap_err().to_string().contains("last-writer-wins"));
}

async fn assert_nothing_is_served_after(stop: impl AsyncFnOnce(&Mesh)) {
    let mesh = peer().start().await.unwrap();
    let users = mesh.cache_builder::<u64>("users").stale_while_revalidate(true);
    let users = users.policy("own", Policy::new().local());
    let users = users.loader(async |_: Load<u64>| Err::<u64, _>("down")).build().unwrap();
    let carts = mesh.replicated::<u64>("carts", Raw).history(2, 1_000).open();
    let (carts, maps) = tokio::join!(carts, mesh.replicated::<u64>("maps", Raw).open_maps());
    let (carts, maps) = (carts.unwrap(), maps.unwrap());
    carts.set("ann", &1).await.unwrap();
    maps.set("ann", "field", &1).await.unwrap();
    assert_eq!(carts.get("ann").unwrap(), Some(1));
    assert!(users.reserve("ann").fill(1) && users.reserve("soft").fill(1));
    users.invalidate("soft").soft().await.unwrap();
    assert_eq!(users.fetch("soft").await.unwrap(), 1);
    let reserved = users.reserve("bob");

    stop(&mesh).await;

    assert!(users.fetch("soft").await.is_err());
    assert!(!reserved.fill(2) && !users.reserve("bob").fill(2));
    assert_eq!(users.get_or_load("cid", async || Ok::<_, Infallible>(3)).await, Ok(3));
    assert_eq!(users.begin_write("own").await.unwrap().insert(4), Written::Unpublished);
    assert_eq!(users.get_many(["ann", "bob", "cid", "own"]), [None; 4]);
    assert!(!mesh.cache::<u8>("late").unwrap().reserve("ann").fill(1));
    let reads = [
        carts.get("ann").map(drop),
        carts.with("ann", |_| ()).map(drop),
        carts.meta("ann").map(drop),
        carts.history("ann").map(drop),
        carts.at("ann", std::time::SystemTime::now()).map(drop),
        carts.scan("").next().unwrap().1.map(drop),
        maps.get("ann", "field").map(drop),
        maps.fields("ann").map(drop),
    ];
    assert!(reads.iter().all(|read| matches!(read, Err(ReplicatedError::Over))), "{reads:?}");
}

#[tokio::test]
async fn nothing_is_served_after_leaving() {
    assert_nothing_is_served_after(async |mesh| _ = mesh.leave().await).await;
}

#[cfg(feature = "sim")]
#[tokio::test]
async fn nothing_is_served_after_the_event_loop_fails() {
    assert_nothing_is_served_after(Mesh::fail).await;
}

/// A codec that makes the peer leave while a snapshot is being written.
struct LeavingCodec(Mesh);

impl Codec<u64> for LeavingCodec {
    fn name(&self) -> &str {
        "leaves"
    }

    fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
        pollster::block_on(self.0.leave());
        Raw.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
        Raw.decode(bytes)
    }
}

#[tokio::test]
async fn save_that_overlaps_leaving_keeps_the_previous_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("users");
    let (_other, mesh) = pair().await;
    let users = mesh.cache::<u64>("users").unwrap();
    assert!(users.reserve("ann").fill(1));
    assert_eq!(users.save_to(&file, &Raw).unwrap(), 1);
    let saved = std::fs::read(&file).unwrap();
    assert!(users.save_to(&file, &LeavingCodec(mesh)).is_err());
    assert_eq!(std::fs::read(&file).unwrap(), saved);
}
