//! Wakers that panic, block or drop their future when the mesh's threads call them.

use std::panic::resume_unwind;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Wake, Waker};

use tokio::time::timeout;
use weft::WatchFilter;
use weft::watch::WatchBatch;

use super::{eventually, peer, start, start_cluster};
use crate::support::TIMEOUT;

/// Repetitions of each call, since some may complete without ever waiting.
const CALLS: usize = 20;

struct PanickingWaker;

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        resume_unwind(Box::new("injected waker panic"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panicking_waker_affects_neither_the_mesh_nor_other_callers() {
    let meshes =
        start_cluster([peer("wakers", "first").queue_capacity(16), peer("wakers", "second")]).await;
    let mesh = &meshes[0];
    let users = mesh.cache::<u8>("users").unwrap();

    let mut pending: Vec<Pin<Box<dyn Future<Output = ()> + '_>>> = Vec::new();
    for _ in 0..CALLS {
        pending.push(Box::pin(async { _ = mesh.token().await }));
        pending.push(Box::pin(async { _ = mesh.acked(1).await }));
        pending.push(Box::pin(async { _ = mesh.forget("nobody").await }));
        pending.push(Box::pin(async { _ = mesh.watch(WatchFilter::all()).await.next().await }));
        pending.push(Box::pin(async { _ = mesh.wait_for(|_| false).await }));
        pending.push(Box::pin(mesh.closed()));
        // More than the queue's capacity.
        let keys = (0..10_000_u32).map(u32::to_le_bytes);
        pending.push(Box::pin(async { _ = users.invalidate_keys(keys).await }));
    }
    let waker = Waker::from(Arc::new(PanickingWaker));
    for _ in 0..3 {
        let mut context = Context::from_waker(&waker);
        pending.retain_mut(|call| call.as_mut().poll(&mut context).is_pending());
        mesh.refresh().await;
    }
    users.invalidate("key").acked(1).await.expect("the other peer acknowledges");
    assert!(mesh.leave().await.confirmed);
    let warnings = mesh.status().warnings;
    assert!(!warnings.iter().any(|text| text.contains("has failed")), "{warnings:?}");
}

type Call = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A waker that drops its future when woken.
#[derive(Default)]
struct DroppingWaker {
    woken: AtomicBool,
    call: Mutex<Option<Call>>,
}

impl DroppingWaker {
    fn take(&self) -> Option<Call> {
        self.call.lock().expect("lock is not poisoned").take()
    }

    /// Polls `call` once, and keeps it until it is woken.
    fn poll_once(self: &Arc<Self>, mut call: Call) {
        let waker = Waker::from(Arc::clone(self));
        if call.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
            *self.call.lock().expect("lock is not poisoned") = Some(call);
            if self.woken.load(SeqCst) {
                drop(self.take());
            }
        }
    }
}

impl Wake for DroppingWaker {
    fn wake(self: Arc<Self>) {
        self.woken.store(true, SeqCst);
        drop(self.take());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waker_may_drop_the_future_that_it_wakes() {
    let mesh = start(peer("ends", "first").queue_capacity(16)).await;
    let users = Arc::new(mesh.cache::<u8>("users").unwrap());
    let mut wakers = Vec::new();
    for _ in 0..CALLS {
        let keys = (0..10_000_u32).map(u32::to_le_bytes);
        let (cache, [waits, watches, refreshes]) =
            (Arc::clone(&users), [(); 3].map(|()| mesh.clone()));
        let calls: [Call; 4] = [
            Box::pin(async move { _ = cache.invalidate_keys(keys).await }),
            Box::pin(async move { _ = waits.wait_for(|_| false).await }),
            Box::pin(async move { _ = watches.watch(WatchFilter::all()).await.next().await }),
            Box::pin(async move { refreshes.refresh().await }),
        ];
        for call in calls {
            let dropping = Arc::new(DroppingWaker::default());
            dropping.poll_once(call);
            wakers.push(dropping);
        }
    }
    let all_dropped = || wakers.iter().all(|waker| waker.call.lock().unwrap().is_none());
    users.invalidate("key").await.unwrap();
    eventually("all futures are woken", all_dropped).await;
    timeout(TIMEOUT, mesh.refresh()).await.expect("the event loop keeps running");
}

/// A waker that blocks until the sender of `gate` is dropped.
struct BlockingWaker {
    called: AtomicBool,
    gate: Mutex<mpsc::Receiver<()>>,
}

impl Wake for BlockingWaker {
    fn wake(self: Arc<Self>) {
        self.called.store(true, Relaxed);
        let _ = self.gate.lock().expect("lock is not poisoned").recv();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_watcher_waker_stalls_neither_publishers_nor_peers() {
    const ROUNDS: u64 = 20;
    let meshes = start_cluster([peer("blocked", "first"), peer("blocked", "second")]).await;
    let users = meshes.each_ref().map(|mesh| mesh.cache::<u8>("users").unwrap());

    let (release, gate) = mpsc::sync_channel(0);
    let blocking =
        Arc::new(BlockingWaker { called: AtomicBool::new(false), gate: Mutex::new(gate) });
    let waker = Waker::from(Arc::clone(&blocking));
    let (mut blocked, mut other) = (meshes[0].watch_batches(), meshes[0].watch_batches());
    let mut pending = Box::pin(blocked.next());
    assert!(pending.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    users[0].invalidate("first").await.unwrap();
    eventually("the waker is called", || blocking.called.load(Relaxed)).await;
    for _ in 0..ROUNDS {
        for users in &users {
            let acked = timeout(TIMEOUT, users.invalidate("key").acked(1).into_future()).await;
            acked.expect("no event loop is blocked").expect("the other peer acknowledges");
        }
    }
    drop(release);
    assert!(matches!(pending.await, Some(WatchBatch::Applied(_))));
    let mut received = 0;
    while received < 1 + 2 * ROUNDS {
        let batch = timeout(TIMEOUT, other.next()).await.expect("a batch in time");
        let Some(WatchBatch::Applied(batch)) = batch else { panic!("{batch:?}") };
        received += batch.hashes.len() as u64;
    }
}
