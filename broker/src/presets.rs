//! Ready-made configurations that run a mesh over Redis or NATS, on any number of hosts.
//!
//! Each preset starts a peer and opens the namespace `shared`. Give all peers the same `cluster`
//! name, [`url`](ServerUrl) and `key`. The key encrypts the mesh's messages; create it once, with
//! [`weft::new_key`]. For other settings, use [`MeshBuilder::broker`].

use std::path::Path;

use weft::replicated::ReplicatedError;
use weft::strong::{self, Strong};
use weft::{CacheError, Codec, Key, Mesh, MeshBuilder, StartError};

use crate::{BrokerError, ServerUrl};

/// An error from setting up a preset. No mesh is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PresetError {
    /// The URL is invalid, or the store could not connect to the server.
    #[error(transparent)]
    Server(#[from] BrokerError),
    /// The mesh failed to start, which includes a failure to connect to the broker.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cache could not be built.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The replicated namespace could not be opened.
    #[error(transparent)]
    Replicated(#[from] ReplicatedError),
    /// The strong namespace could not be opened.
    #[error(transparent)]
    Strong(#[from] strong::Error),
}

/// Starts a peer with a cache that has Redis as both its store and its broker.
///
/// The URL's credentials and TLS options apply to both. The values are not encrypted in Redis.
/// Their keys start with `CLUSTER:shared:`, as those of [`weft_store::presets::redis`] do, or with
/// `{CLUSTER}:shared:` on a Redis Cluster, which puts them all in one slot.
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// use weft_broker::presets::redis_eventual;
///
/// let (mesh, shared) = redis_eventual("shop", "redis://cache.internal", key, weft::Raw).await?;
/// shared.put("greeting", "hello".to_owned()).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if the URL is not a valid Redis URL, or if connecting, starting the
/// mesh or building the cache fails.
#[cfg(feature = "redis")]
pub async fn redis_eventual<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    key: Key,
    codec: impl Codec<V>,
) -> Result<(Mesh, weft_store::StoredCache<V>), PresetError> {
    use weft_store::{RedisStore, StoredCache};

    let url: ServerUrl = url.parse()?;
    let mesh = redis_builder(cluster, url.clone(), key)?.start().await?;
    let cache = mesh.cache_builder("shared");
    let is_cluster = url.variants().any(|variant| variant == "cluster");
    let shared = if is_cluster {
        let connection = crate::redis::Reconnecting::connect(url).await?;
        let store = RedisStore::new(connection, format!("{{{cluster}}}:shared:"));
        StoredCache::builder(cache, store, codec).build()?
    } else {
        let find = move || find_primary(url.clone());
        let store = RedisStore::connect_with(find, format!("{cluster}:shared:")).await;
        StoredCache::builder(cache, store.map_err(crate::redis::classify)?, codec).build()?
    };
    Ok((mesh, shared))
}

/// Starts a peer with values that are replicated through NATS, with eventual consistency.
///
/// NATS stores nothing and needs no JetStream: the values exist as long as one of the peers runs.
/// The first peer waits ten seconds for others before this function returns.
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// use weft_broker::presets::nats_eventual;
///
/// let (mesh, shared) = nats_eventual("shop", "nats://bus.internal", key, weft::Raw).await?;
/// shared.set("greeting", &"hello".to_owned()).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if the URL is not a valid NATS URL, the mesh cannot start or the
/// namespace cannot be opened.
#[cfg(feature = "nats")]
pub async fn nats_eventual<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    key: Key,
    codec: impl Codec<V>,
) -> Result<(Mesh, weft::Replicated<V>), PresetError> {
    let mesh = nats_builder(cluster, url.parse()?, key)?.start().await?;
    let shared = mesh.replicated("shared", codec).open().await?;
    Ok((mesh, shared))
}

/// Starts the peer `name` with linearizable values, locks and elections, over Redis.
///
/// Redis only carries the messages of the Raft group, so its failures cost availability but no
/// data. Give each peer its own `name`, and all the same `voters`. The peers named in `voters`
/// store the state, each in the subdirectory of `dir` that has its name. Calls succeed once all
/// voters have started, and afterwards while Redis and a majority of the voters run.
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// use weft_broker::presets::redis_strong;
///
/// let (url, voters) = ("redis://cache.internal", ["a", "b", "c"]);
/// let (mesh, shared) = redis_strong("shop", url, key, "a", &voters, "state", weft::Raw).await?;
/// shared.put("greeting", &"hello".to_owned()).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if the URL is not a valid Redis URL, the mesh cannot start or the
/// voter's directory cannot be used.
#[cfg(feature = "redis")]
pub async fn redis_strong<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    key: Key,
    name: &str,
    voters: &[&str],
    dir: impl AsRef<Path>,
    codec: impl Codec<V>,
) -> Result<(Mesh, Strong<V>), PresetError> {
    start_strong(redis_builder(cluster, url.parse()?, key)?, name, voters, dir.as_ref(), codec)
        .await
}

/// Starts the peer `name` with linearizable values, locks and elections, over NATS.
///
/// NATS only carries the messages of the Raft group, and needs no JetStream. Give each peer its own
/// `name`, and all the same `voters`. The peers named in `voters` store the state, each in the
/// subdirectory of `dir` that has its name. Calls succeed once all voters have started, and
/// afterwards while NATS and a majority of the voters run.
///
/// ```no_run
/// # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
/// use weft_broker::presets::nats_strong;
///
/// let (url, voters) = ("nats://bus.internal", ["a", "b", "c"]);
/// let (mesh, shared) = nats_strong("shop", url, key, "a", &voters, "state", weft::Raw).await?;
/// shared.put("greeting", &"hello".to_owned()).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if the URL is not a valid NATS URL, the mesh cannot start or the
/// voter's directory cannot be used.
#[cfg(feature = "nats")]
pub async fn nats_strong<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    key: Key,
    name: &str,
    voters: &[&str],
    dir: impl AsRef<Path>,
    codec: impl Codec<V>,
) -> Result<(Mesh, Strong<V>), PresetError> {
    start_strong(nats_builder(cluster, url.parse()?, key)?, name, voters, dir.as_ref(), codec).await
}

async fn start_strong<V: Clone + Send + Sync + 'static>(
    builder: MeshBuilder,
    name: &str,
    voters: &[&str],
    dir: &Path,
    codec: impl Codec<V>,
) -> Result<(Mesh, Strong<V>), PresetError> {
    let mut builder = builder.name(name);
    if voters.contains(&name) {
        builder = builder.voters(voters.iter().copied()).strong_dir(dir.join(name));
    }
    let mesh = builder.start().await?;
    let shared = mesh.strong("shared", codec).build()?;
    Ok((mesh, shared))
}

#[cfg(feature = "redis")]
fn redis_builder(cluster: &str, url: ServerUrl, key: Key) -> Result<MeshBuilder, BrokerError> {
    Ok(Mesh::builder(cluster).key(key).broker(crate::RedisBroker::new(url)?))
}

#[cfg(feature = "nats")]
fn nats_builder(cluster: &str, url: ServerUrl, key: Key) -> Result<MeshBuilder, BrokerError> {
    Ok(Mesh::builder(cluster).key(key).broker(crate::NatsBroker::new(url)?))
}

/// The store takes the kind of an error to decide whether to retry.
#[cfg(feature = "redis")]
async fn find_primary(url: ServerUrl) -> redis::RedisResult<redis::Client> {
    crate::redis::find_primary(url).await.map_err(|error| {
        use redis::ErrorKind::{InvalidClientConfig, Io};
        let kind = if error.is_transient() { Io } else { InvalidClientConfig };
        (kind, "cannot reach the primary", error.to_string()).into()
    })
}
