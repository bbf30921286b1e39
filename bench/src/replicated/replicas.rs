//! A writer and its replicas on an encrypted loopback mesh, and timed writes to them.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use anyhow::ensure;
use clap::ValueEnum;
use tokio::task::JoinSet;
use weft::replicated::ReplicatedBuilder;
use weft::{Cache, Mesh, Raw, Replicated};

use super::workload::{BATCH_WRITERS, OTHER_REPLICAS, batch_len, key, sample};
use crate::local_mesh;

/// Number of concurrent tasks that each await one operation at a time.
const SINGLE_WRITERS: usize = 1_024;
/// Size limit of the replicated namespace.
const LIMIT_BYTES: usize = 8 << 30;

pub(super) type Replica = Replicated<Vec<u8>>;

/// How values are written.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Mode {
    /// Await each write.
    Single,
    /// Await each batch of writes.
    Batched,
    /// Await each write, in a causal namespace.
    Causal,
}

/// The peers of one measurement, each with a replica of the namespace.
pub(super) struct Replicas {
    /// The writer's peer.
    pub(super) mesh: Mesh,
    pub(super) writer: Replica,
    pub(super) others: Vec<(Mesh, Replica)>,
}

impl Replicas {
    /// Starts the peers and opens their empty replicas, for writes in `mode`.
    pub(super) async fn start(mode: Mode) -> anyhow::Result<Self> {
        let (mesh, meshes) = local_mesh::start(OTHER_REPLICAS).await?;
        let open = async |mesh: &Mesh| match mode {
            Mode::Causal => Ok(builder(mesh).causal().open().await?),
            Mode::Single | Mode::Batched => open_replica(mesh).await,
        };
        let writer = open(&mesh).await?;
        let mut others = Vec::new();
        for mesh in meshes {
            let replica = open(&mesh).await?;
            others.push((mesh, replica));
        }
        Ok(Self { mesh, writer, others })
    }

    /// Writes `values` and verifies the other replicas. Returns the writes per second.
    pub(super) async fn write(&self, mode: Mode, values: &Arc<[Vec<u8>]>) -> anyhow::Result<f64> {
        let (tasks, step) = match mode {
            Mode::Single | Mode::Causal => (SINGLE_WRITERS, 1),
            Mode::Batched => (BATCH_WRITERS, batch_len(values)),
        };
        let writer = |work: Arc<Work>| {
            let (replica, values) = (self.writer.clone(), Arc::clone(values));
            async move {
                while let Some(numbers) = work.take(step) {
                    match mode {
                        Mode::Single | Mode::Causal => {
                            replica.set(key(numbers.start), &values[numbers.start]).await?;
                        }
                        Mode::Batched => write_batch(&replica, &values, numbers).await?,
                    }
                }
                Ok(())
            }
        };
        let rate = self.rate(tasks, values.len(), writer).await?;
        self.others.iter().try_for_each(|(_, replica)| verify(replica, values))?;
        Ok(rate)
    }

    /// Invalidates `count` keys of the writer's `cache`. Returns the invalidations per second.
    pub(super) async fn invalidate(
        &self,
        cache: &Arc<Cache<Arc<[u8]>>>,
        count: usize,
    ) -> anyhow::Result<f64> {
        let publisher = |work: Arc<Work>| {
            let cache = Arc::clone(cache);
            async move {
                while let Some(numbers) = work.take(1) {
                    cache.invalidate(key(numbers.start)).await?;
                }
                Ok(())
            }
        };
        self.rate(SINGLE_WRITERS, count, publisher).await
    }

    /// Shares `count` operations among `tasks` tasks. Returns the operations per second, measured
    /// until all other peers have applied them.
    async fn rate<F>(
        &self,
        tasks: usize,
        count: usize,
        task: impl Fn(Arc<Work>) -> F,
    ) -> anyhow::Result<f64>
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let work = Arc::new(Work { next: AtomicUsize::new(0), count });
        let start = Instant::now();
        let mut tasks: JoinSet<_> = (0..tasks).map(|_| task(Arc::clone(&work))).collect();
        while let Some(result) = tasks.join_next().await {
            result??;
        }
        self.mesh.acked(OTHER_REPLICAS).await?;
        Ok(count as f64 / start.elapsed().as_secs_f64())
    }
}

/// Opens the replicated namespace and waits until it is synchronised.
pub(super) async fn open_replica(mesh: &Mesh) -> anyhow::Result<Replica> {
    Ok(builder(mesh).open().await?)
}

fn builder(mesh: &Mesh) -> ReplicatedBuilder<Vec<u8>> {
    mesh.replicated("carts", Raw).limit_bytes(LIMIT_BYTES)
}

/// The numbers `0..count`, which concurrent tasks take in order.
struct Work {
    next: AtomicUsize,
    count: usize,
}

impl Work {
    /// Takes up to `len` numbers, or returns `None` if none are left.
    fn take(&self, len: usize) -> Option<Range<usize>> {
        // Relaxed: the counter does not publish any other data.
        let start = self.next.fetch_add(len, Relaxed);
        (start < self.count).then(|| start..self.count.min(start + len))
    }
}

async fn write_batch(
    replica: &Replica,
    values: &[Vec<u8>],
    numbers: Range<usize>,
) -> anyhow::Result<()> {
    Ok(replica.set_many(numbers.map(|number| (key(number), &values[number]))).await?)
}

fn verify(replica: &Replica, values: &[Vec<u8>]) -> anyhow::Result<()> {
    let (found, expected) = (replica.len(), values.len());
    ensure!(found == expected, "a replica has {found} values instead of {expected}");
    for (number, value) in sample(values) {
        let found = replica.get(key(number))?;
        ensure!(found.as_ref() == Some(value), "value {number} differs on a replica");
    }
    Ok(())
}
