//! The demo workload: a cache-aside application that runs in each peer.
//!
//! It reads keys through the cache and loads misses from the [`Store`]. At the configured rate it
//! writes a key to the store, publishes the invalidation, and journals that the call returned.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use weft::Cache;
use weft::monotonic_nanos;
use weft_proto::id::{ClusterName, KeyHasher, PeerName};

use super::keys::{KeyStream, Trace, format_key};
use super::protocol::{Files, PeerArgs};
use super::store::Store;
use crate::journal::{Origin, Published, PublishedWriter};

/// Cache reads per write. Caches are read more often than written, and the reads keep them
/// populated.
const READS_PER_WRITE: u32 = 4;
/// Maximum backlog that a writer makes up after a stall, such as flow control or a paused machine.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// Maximum number of stale values that a peer reports. A single one already fails the run.
const STALE_REPORTED_MAX: usize = 1_000;
/// A value has the writing process in its upper bits and a write counter in this many lower bits,
/// enough for more writes than a demo can make.
const VALUE_PROCESS_SHIFT: u32 = 40;

/// State shared between the application thread and the peer.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Set to stop the workload.
    pub(super) stop: AtomicBool,
    /// Number of completed publish calls.
    pub(super) published: AtomicU64,
}

/// The workload of one peer, with the journal of the records it published.
pub(super) struct Application {
    cache: Cache<u64>,
    store: Arc<Store>,
    keys: KeyStream,
    hasher: KeyHasher,
    journal: PublishedWriter,
    progress: Arc<Progress>,
    rate: u32,
    /// The most recently written value. Values are unique across the whole demo.
    value: u64,
    /// Runs the asynchronous cache loads.
    runtime: tokio::runtime::Runtime,
}

impl Application {
    /// Opens the store and the key stream, and creates the journal for generation `generation`.
    pub(super) fn new(
        args: &PeerArgs,
        cache: &Cache<u64>,
        generation: u64,
        progress: &Arc<Progress>,
    ) -> anyhow::Result<Self> {
        let files = Files(args.dir.clone());
        let origin = Origin { peer: PeerName::new(&args.name)?.id().0, boot: generation };
        Ok(Self {
            cache: cache.clone(),
            store: Arc::new(Store::open(&files.store())?),
            keys: key_stream(args)?,
            hasher: ClusterName::new(&args.cluster)?.key_hasher(),
            journal: PublishedWriter::create(&files.published(args.life), origin)?,
            progress: Arc::clone(progress),
            rate: args.rate,
            value: (args.life + 1) << VALUE_PROCESS_SHIFT,
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().build()?,
        })
    }

    /// Reads and writes at the configured rate until the stop flag is set.
    pub(super) fn run(mut self) -> anyhow::Result<()> {
        let interval = Duration::from_secs(1) / self.rate;
        let mut due = Instant::now();
        // Relaxed: the flag carries no other data.
        while !self.progress.stop.load(Ordering::Relaxed) {
            for _ in 0..READS_PER_WRITE {
                self.read()?;
            }
            self.write()?;
            due += interval;
            let now = Instant::now();
            if let Some(early) = due.checked_duration_since(now) {
                thread::sleep(early);
            } else if now - due > CATCH_UP_MAX {
                due = now - CATCH_UP_MAX;
            }
        }
        Ok(())
    }

    fn read(&mut self) -> anyhow::Result<()> {
        let number = self.keys.next_key();
        let key = format_key(number);
        if self.cache.get(&key).is_none() {
            let store = Arc::clone(&self.store);
            let load = self.cache.get_or_load(&key, async move || store.read(number));
            self.runtime.block_on(load).map_err(|error| anyhow!("a load failed: {error}"))?;
        }
        Ok(())
    }

    fn write(&mut self) -> anyhow::Result<()> {
        let number = self.keys.next_key();
        let key = format_key(number);
        self.value += 1;
        let write = self.cache.begin_write(&key).blocking().context("cannot publish")?;
        self.store.write(number, self.value)?;
        let called_at = monotonic_nanos();
        // The invalidation is published even if a concurrent one keeps this value from being
        // cached.
        write.insert(self.value);
        let hash = self.hasher.hash(key.as_bytes()).0;
        self.journal.record(Published { hash, called_at })?;
        // Relaxed: only this thread writes it, and readers take it as a snapshot.
        self.progress.published.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn key_stream(args: &PeerArgs) -> anyhow::Result<KeyStream> {
    Ok(match &args.trace {
        Some(path) => KeyStream::trace(Trace::reload(path)?, args.trace_offset),
        None => KeyStream::zipf(args.keys, args.zipf, args.random)?,
    })
}

/// Decodes a value into the process that wrote it and the 1-based number of that write.
pub(super) const fn decode_value(value: u64) -> (u64, u64) {
    ((value >> VALUE_PROCESS_SHIFT).wrapping_sub(1), value & ((1 << VALUE_PROCESS_SHIFT) - 1))
}

/// Compares the cache with the store. Returns the number of keys compared, and the store's values
/// for up to [`STALE_REPORTED_MAX`] keys that differ.
pub(super) fn compare(cache: &Cache<u64>, store: &Store, keys: u32) -> io::Result<(u64, Vec<u64>)> {
    let (mut checked, mut stale) = (0, Vec::new());
    for key in 0..keys {
        if let Some(cached) = cache.get(format_key(key)) {
            checked += 1;
            let stored = store.read(key)?;
            if cached != stored && stale.len() < STALE_REPORTED_MAX {
                stale.push(stored);
            }
        }
    }
    Ok((checked, stale))
}
