//! Codecs that panic, block or re-enter Weft lose no record and stall no peer.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use pollster::block_on;
use weft::codec::CodecError;
use weft::{Cache, Codec, Mesh, Raw, Replicated, Versioned};
use weft_test_support::wait_until;

use super::{peer, start_cluster};
use crate::support::TIMEOUT;

/// The value whose encoding runs the hook.
const ON_ENCODE: u64 = 1_000;
/// The value whose decoding runs the hook.
const ON_DECODE: u64 = 2_000;

type Pushed = Cache<Versioned<u64>>;

/// Encodes as [`Raw`] does, and runs a hook for two special values.
#[derive(Clone)]
struct Hooked(Arc<dyn Fn() + Send + Sync>);

impl Codec<u64> for Hooked {
    fn name(&self) -> &'static str {
        "hooked"
    }

    fn encode(&self, value: &u64) -> Result<Vec<u8>, CodecError> {
        if *value == ON_ENCODE {
            self.0();
        }
        Raw.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<u64, CodecError> {
        let value = Raw.decode(bytes)?;
        if value == ON_DECODE {
            self.0();
        }
        Ok(value)
    }
}

/// A writer and a reader, each with a cache that pushes values and with a replica.
struct Pair {
    meshes: [Mesh; 2],
    caches: [Pushed; 2],
    replicas: [Replicated<u64>; 2],
}

impl Pair {
    async fn start(hook: impl Fn() + Send + Sync + 'static) -> Self {
        let codec = Hooked(Arc::new(hook));
        let meshes = start_cluster([peer("codecs", "writer"), peer("codecs", "reader")]).await;
        let cache = |mesh: &Mesh| mesh.cache_builder("users").push(codec.clone()).build();
        let caches = meshes.each_ref().map(|mesh| cache(mesh).expect("build the cache"));
        let open = async |mesh: &Mesh| {
            mesh.replicated("carts", codec.clone()).open().await.expect("open the replica")
        };
        let replicas = [open(&meshes[0]).await, open(&meshes[1]).await];
        Self { meshes, caches, replicas }
    }

    /// Caches an old version of `key` on both peers, and then pushes `value`.
    fn push(&self, key: &str, value: u64) {
        self.caches.iter().for_each(|cache| assert!(cache.reserve(key).fill(Versioned::new(1, 0))));
        let write = self.caches[0].begin_write(key).blocking().expect("begin the write");
        write.insert(Versioned::new(2, value));
    }

    /// Waits until the reader has applied every record of the writer.
    fn sync(&self) {
        block_on(self.meshes[0].acked(1).timeout(TIMEOUT).into_future()).expect("an ack");
    }

    fn set(&self, key: &str, value: u64) {
        block_on(self.replicas[0].set(key, &value).acked(1).into_future()).expect("set the value");
    }

    fn read(&self, key: &str) -> Option<u64> {
        self.replicas[1].get(key).expect("read the replica")
    }

    fn wait_for_push(&self, key: &str, value: u64) {
        let is_cached = || self.caches[1].get(key) == Some(Versioned::new(2, value));
        wait_until("the pushed value is cached", TIMEOUT, is_cached);
    }
}

fn panics<T>(call: impl FnOnce() -> T) -> bool {
    catch_unwind(AssertUnwindSafe(call)).is_err()
}

#[tokio::test(flavor = "multi_thread")]
async fn panicking_codec_fails_only_its_call_and_still_invalidates() {
    let pair = Pair::start(|| resume_unwind(Box::new("injected codec panic"))).await;
    assert!(panics(|| pair.push("encode", ON_ENCODE)));
    pair.push("decode", ON_DECODE);
    pair.push("next", 1);
    // Values are decoded in order, so the decoding thread has survived its panic.
    pair.wait_for_push("next", 1);
    pair.sync();
    assert_eq!(pair.caches[0].get("encode"), None);
    assert_eq!(pair.caches[1].get_many(["encode", "decode"]), [None; 2]);

    pair.set("ann", 1);
    assert!(panics(|| pair.set("ann", ON_ENCODE)));
    assert_eq!(pair.read("ann"), Some(1), "nothing was written");
    pair.set("ann", ON_DECODE);
    assert!(panics(|| pair.read("ann")));
    pair.set("ann", 2);
    assert_eq!(pair.read("ann"), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn blocking_codec_delays_no_invalidation_write_or_expiry() {
    let (entered, blocked) = mpsc::sync_channel(4);
    let gate = Arc::new(Mutex::new(()));
    let hook_gate = Arc::clone(&gate);
    let pair = Pair::start(move || {
        _ = entered.try_send(());
        drop(hook_gate.lock());
    })
    .await;
    pair.set("decode", ON_DECODE);
    thread::scope(|scope| {
        let closed = gate.lock().unwrap();
        scope.spawn(|| pair.push("encode", ON_ENCODE));
        scope.spawn(|| pair.set("encode", ON_ENCODE));
        scope.spawn(|| pair.read("decode"));
        pair.push("decode", ON_DECODE);
        (0..4).for_each(|_| blocked.recv_timeout(TIMEOUT).unwrap());

        // A pushed value waits for the decoding thread, but the old one is gone already.
        pair.push("next", 1);
        pair.caches[0].invalidate("decode").blocking().unwrap();
        pair.sync();
        assert_eq!(pair.caches[1].get("next"), None);
        pair.set("decode", 2);
        assert_eq!(pair.read("decode"), Some(2));
        let brief = pair.replicas[0].set("brief", &3).ttl(Duration::from_millis(100));
        block_on(brief.into_future()).unwrap();
        pair.sync();
        wait_until("the value expires", TIMEOUT, || pair.read("brief").is_none());
        drop(closed);
    });
    pair.wait_for_push("next", 1);
    pair.sync();
    assert_eq!(pair.caches[1].get("decode"), None, "the late value was invalidated");
    assert_ne!(pair.caches[1].get("encode"), Some(Versioned::new(1, 0)));
    assert_eq!((pair.read("encode"), pair.read("decode")), (Some(ON_ENCODE), Some(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn reentrant_codec_can_change_the_key_that_it_is_converting() {
    static PAIR: OnceLock<Pair> = OnceLock::new();
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let pair = Pair::start(|| {
        let pair = PAIR.get().unwrap();
        for cache in &pair.caches {
            cache.invalidate("ann").blocking().unwrap();
            assert_eq!(cache.get("ann"), None);
        }
        pair.set("ann", 7);
        assert_eq!(pair.read("ann"), Some(7));
        block_on(pair.meshes[1].acked(1).timeout(TIMEOUT).into_future()).unwrap();
        CALLS.fetch_add(1, SeqCst);
    })
    .await;
    let pair = PAIR.get_or_init(|| pair);
    for (calls, value) in [(1, ON_ENCODE), (2, ON_DECODE)] {
        pair.push("ann", value);
        wait_until("the codec returns", TIMEOUT, || CALLS.load(SeqCst) == calls);
        let marker = format!("marker-{calls}");
        pair.push(&marker, 1);
        pair.wait_for_push(&marker, 1);
        pair.sync();
        assert_eq!(pair.caches.each_ref().map(|cache| cache.get("ann")), [None; 2]);
    }

    pair.set("ann", ON_ENCODE);
    assert_eq!(pair.read("ann"), Some(ON_ENCODE), "the outer write is the later one");
    pair.set("ann", ON_DECODE);
    pair.read("ann");
    assert_eq!((pair.read("ann"), CALLS.load(SeqCst)), (Some(7), 4), "no stale value is kept");
}
