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
    /// The Redis URL is invalid, the connection failed, or the server is not a standalone one.
    #[cfg(feature = "redis")]
    #[error("failed to connect to Redis: {0}")]
    Redis(#[from] redis::RedisError),
    /// The connection to PostgreSQL failed, or the table could not be opened or created.
    #[cfg(feature = "postgres")]
    #[error(transparent)]
    Table(#[from] crate::sql::TableError),
    /// The URL requires TLS, which this build does not include.
    #[error("the URL requires TLS; enable the `tls` feature of weft-store")]
    TlsDisabled,
}

/// Starts a [local mesh](weft::presets::local_mesh) with a cache backed by Redis.
///
/// All processes on this host that use the same `cluster` name share the cache. Its Redis keys
/// start with `{cluster}:shared:`. Use this on one host only: processes on other hosts would not
/// receive invalidations. Across hosts, use `presets::redis_eventual` of the `weft-broker` crate,
/// which also sends the invalidations through Redis.
///
/// `url` must lead to a standalone primary, and is resolved again after a failover. A Redis Cluster
/// node or a Sentinel is refused: see [`RedisStore`](crate::RedisStore) for those. `rediss://`
/// requires the `tls` feature.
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
    // The application can also enable TLS through its own `redis` dependency.
    let client = redis::Client::open(url).map_err(|error| {
        let lacks_tls = error.to_string().contains("TLS, the feature is not enabled");
        if lacks_tls { PresetError::TlsDisabled } else { error.into() }
    })?;
    let store = crate::redis::RedisStore::connect(client, format!("{cluster}:shared:")).await?;
    let mesh = presets::local_mesh(cluster).await?;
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
/// Returns a [`PresetError`] if connecting, opening the table, starting the mesh or building the
/// cache fails. An `sslmode` of `require` or stricter requires the `tls` feature.
#[cfg(feature = "postgres")]
pub async fn postgres<V: Clone + Send + Sync + 'static>(
    cluster: &str,
    url: &str,
    codec: impl Codec<V>,
) -> Result<(Mesh, StoredCache<V>), PresetError> {
    let pool = sqlx::PgPool::connect(url).await.map_err(|error| {
        let lacks_tls = error.to_string().contains("built without TLS support");
        if lacks_tls { PresetError::TlsDisabled } else { PresetError::Table(error.into()) }
    })?;
    let store = crate::sql::SqlStore::postgres(pool, &format!("weft_shared_{cluster}")).await?;
    let mesh = presets::local_mesh(cluster).await?;
    let cache = StoredCache::builder(mesh.cache_builder("shared"), store, codec).build()?;
    Ok((mesh, cache))
}
