//! The demo workload: a cache-aside application that runs in each peer.
//!
//! It reads keys through the cache and loads misses from the [`Store`]. At the configured rate it
//! writes a batch of keys to the store, and journals their invalidations.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use weft::mesh::monotonic_nanos;
use weft::{Cache, Mesh};
use weft_proto::id::{ClusterName, KeyHasher, PeerName};
use weft_proto::limits::GROUP_KEYS_MAX;

use crate::IS_OPTIMISED;
use crate::journal::{Origin, Published, PublishedWriter};
use crate::keys::{KeyStream, Trace, format_key};
use crate::protocol::{Files, PeerArgs};
use crate::store::Store;

/// The cache that all peers share.
const NAMESPACE: &str = "demo";
/// Minimum time between batches that are not full, so that several writes share a round trip.
/// At the shorter one, packets alone would keep five unoptimised peers busy on two cores.
const BATCH_INTERVAL: Duration = Duration::from_millis(if IS_OPTIMISED { 5 } else { 50 });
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
pub(crate) struct Progress {
    /// Set to stop the workload.
    pub(crate) stop: AtomicBool,
    /// Number of published invalidations.
    pub(crate) published: AtomicU64,
}

/// The workload of one peer, with the journal of the records it published.
pub(crate) struct Application {
    cache: Cache<u64>,
    store: Arc<Store>,
    keys: KeyStream,
    hasher: KeyHasher,
    journal: PublishedWriter,
    progress: Arc<Progress>,
    rate: u32,
    is_delivery_only: bool,
    /// The most recently written value. No two batches of a demo have the same.
    value: u64,
    /// Runs the asynchronous loads.
    runtime: tokio::runtime::Runtime,
}

impl Application {
    /// Opens the store and the key stream, and creates the journal for generation `generation`.
    pub(crate) fn new(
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
            is_delivery_only: args.delivery_only,
            value: (args.life + 1) << VALUE_PROCESS_SHIFT,
            runtime: tokio::runtime::Builder::new_current_thread().enable_time().build()?,
        })
    }

    /// Reads and writes at the configured rate until the stop flag is set.
    pub(crate) fn run(mut self) -> anyhow::Result<()> {
        let interval = Duration::from_secs(1) / self.rate;
        let (batch_max, pause_min) = if self.is_delivery_only {
            (1, Duration::ZERO)
        } else {
            (GROUP_KEYS_MAX, BATCH_INTERVAL)
        };
        let mut due = Instant::now();
        // Relaxed: the flag carries no other data.
        while !self.progress.stop.load(Ordering::Relaxed) {
            let (now, mut batch) = (Instant::now(), Vec::new());
            while batch.is_empty() || (due <= now && batch.len() < batch_max) {
                for _ in 0..READS_PER_WRITE {
                    self.read()?;
                }
                batch.push(self.keys.next_key());
                due += interval;
            }
            if self.is_delivery_only {
                self.write(batch[0])?;
            } else {
                self.write_batch(batch)?;
            }
            if due > now {
                thread::sleep(due.max(now + pause_min).saturating_duration_since(Instant::now()));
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

    /// Writes keys as one group.
    fn write_batch(&mut self, mut numbers: Vec<u32>) -> anyhow::Result<()> {
        numbers.sort_unstable();
        numbers.dedup();
        let keys: Vec<String> = numbers.iter().copied().map(format_key).collect();
        let write = self.cache.begin_write_all(&keys).blocking().context("cannot publish")?;
        self.value += 1;
        numbers.iter().try_for_each(|number| self.store.write(*number, self.value))?;
        self.journal_group(&keys)?;
        write.insert(keys.iter().map(|_| Some(self.value)));
        Ok(())
    }

    /// Journals the records that the next call publishes.
    fn journal_group(&mut self, keys: &[String]) -> io::Result<()> {
        let hashes: Vec<u64> = keys.iter().map(|key| self.hasher.hash(key.as_bytes()).0).collect();
        self.journal.record_ahead(&hashes, monotonic_nanos())?;
        // Relaxed: only this thread writes it, and readers take it as a snapshot.
        self.progress.published.fetch_add(keys.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Writes one key.
    fn write(&mut self, number: u32) -> anyhow::Result<()> {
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

/// Creates the application's cache.
pub(crate) fn open_cache(mesh: &Mesh, args: &PeerArgs) -> anyhow::Result<Cache<u64>> {
    let builder = mesh.cache_builder(NAMESPACE);
    if args.delivery_only {
        let builder = builder.write_intents(false).repeat_after(Duration::ZERO);
        return Ok(builder.time_to_live(Duration::MAX).build()?);
    }
    Ok(builder.build()?)
}

/// Compares the cache with the store. Returns the number of keys compared, and the store's values
/// for up to [`STALE_REPORTED_MAX`] keys that differ.
pub(crate) fn compare(cache: &Cache<u64>, store: &Store, keys: u32) -> io::Result<(u64, Vec<u64>)> {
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

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};
    use pollster::block_on;
    use weft_test_support::wait_until;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    fn start(files: &Files, number: u64, seed: Option<&Mesh>) -> (Mesh, Application) {
        let line = format!(
            "peer --name=p{number} --life={number} --cluster=demo --bind=127.0.0.1:0 --peers=2 \
             --keys=1 --zipf=0 --rate=1 --random=0 --dir"
        );
        let words = line.split(' ').chain(files.0.to_str());
        let matches = PeerArgs::augment_args(Command::new("peer")).get_matches_from(words);
        let args = PeerArgs::from_arg_matches(&matches).unwrap();
        let builder = Mesh::builder("demo").name(&args.name).bind(args.bind).min_members(2);
        let seed = seed.map(|seed| seed.status().addr.to_string());
        let mesh = block_on(builder.seeds(seed).start()).unwrap();
        let cache = open_cache(&mesh, &args).unwrap();
        (mesh, Application::new(&args, &cache, 0, &Arc::default()).unwrap())
    }

    #[test]
    fn writer_that_stops_after_its_commit_leaves_nothing_stale() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files(directory.path().to_owned());
        Store::create(&files.store(), 1).unwrap();
        let (first, mut reader) = start(&files, 0, None);
        let (second, writer) = start(&files, 1, Some(&first));
        assert!(block_on(first.ready()) && block_on(second.ready()));

        // Like that of a killed process, the write never ends.
        std::mem::forget(writer.cache.begin_write(format_key(0)).blocking().unwrap());
        reader.read().unwrap();
        writer.store.write(0, 7).unwrap();
        block_on(second.leave());
        wait_until("the reader has the new value", TIMEOUT, || {
            reader.read().unwrap();
            reader.cache.get(format_key(0)) == Some(7)
        });
    }
}
