//! Ready-made store-backed caches for processes on one host, built on [`weft::presets`].

use thiserror::Error;
use weft::{CacheError, Codec, Mesh, StartError, presets};

use crate::cache::StoredCache;

/// An error from setting up a preset. No mesh is left running.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum PresetError {
    /// The mesh failed to start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The cache could not be built.
    #[error(transparent)]
    Cache(#[from] CacheError),
    /// The Redis URL is invalid or the connection failed.
    #[cfg(feature = "redis")]
    #[error("failed to connect to Redis: {0}")]
    Redis(#[from] redis::RedisError),
    /// The connection to PostgreSQL failed, or the table could not be created.
    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Table(#[from] crate::sql::TableError),
}

/// Starts a [local mesh](weft::presets::local_mesh) with a cache backed by Redis.
///
/// All processes on this host that use the same `cluster` name share the cache. Its Redis keys
/// start with `{cluster}:shared:`. Use this on one host only: processes on other hosts would not
/// receive invalidations.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mesh, shared) = weft_store::presets::redis::<String>("shop", "redis://127.0.0.1", weft::Raw).await?;
/// shared.put("greeting", "hello".to_owned()).await?;
/// # mesh.leave().await; Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if connecting, starting the mesh or building the cache fails.
#[cfg(feature = "redis")]
pub async fn redis<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    codec: impl Codec<V>,
) -> Result<(Mesh, StoredCache<V>), PresetError> {
    let connection = redis::aio::ConnectionManager::new(redis::Client::open(url)?).await?;
    let mesh = presets::local_mesh(cluster).await?;
    let store = crate::redis::RedisStore::new(connection, format!("{cluster}:shared:"));
    let cache = StoredCache::builder(mesh.cache_builder("shared"), store, codec).build()?;
    Ok((mesh, cache))
}

/// Starts a [local mesh](weft::presets::local_mesh) with a cache backed by PostgreSQL.
///
/// All processes on this host that use the same `cluster` name share the cache. The name may
/// contain letters, digits and `_`. The table `weft_shared_{cluster}` is created if it does not
/// exist. Use this on one host only: processes on other hosts would not receive invalidations.
///
/// ```no_run
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mesh, shared) = weft_store::presets::postgres::<String>("shop", "postgres://localhost/shop", weft::Raw).await?;
/// shared.put("greeting", "hello".to_owned()).await?;
/// # mesh.leave().await; Ok(()) }
/// ```
///
/// # Errors
///
/// Returns a [`PresetError`] if connecting, creating the table, starting the mesh or building the
/// cache fails.
#[cfg(feature = "postgres")]
pub async fn postgres<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    codec: impl Codec<V>,
) -> Result<(Mesh, StoredCache<V>), PresetError> {
    let pool = sqlx::PgPool::connect(url).await.map_err(crate::sql::TableError::from)?;
    let store = crate::sql::SqlStore::postgres(pool, &format!("weft_shared_{cluster}")).await?;
    let mesh = presets::local_mesh(cluster).await?;
    let cache = StoredCache::builder(mesh.cache_builder("shared"), store, codec).build()?;
    Ok((mesh, cache))
}
