//! Items of `weft_store` at `fc357ba`. Generated; do not edit.

use super::*;

const _: () = { async fn f<'a, V: Clone + Send + Sync + 'static>(a: weft_store::Comparison<'a, V>, b: Duration) { let _: std::convert::Infallible = <weft_store::Comparison<'a, V>>::every(a, b).await; } };
const _: () = { fn f<'a, V: Clone + Send + Sync + 'static>(a: weft_store::Comparison<'a, V>) { fn is(_: impl Send) {} is(a); } };
const _: () = { fn f<V: Clone + Send + Sync + 'static>(a: weft_store::Comparison<'_, V>) { fn is(_: impl std::fmt::Debug) {} is(a); } };
use weft_store::RedisConnection as _;
const _: () = { fn f(a: weft_store::RedisConnection) { fn is(_: impl Send + Sync + Clone + redis::aio::ConnectionLike + std::fmt::Debug) {} is(a); } };
const _: () = { async fn f(a: redis::Client, b: impl AsRef<[u8]>) { let _: redis::RedisResult<weft_store::RedisStore<weft_store::RedisConnection>> = <weft_store::RedisStore<weft_store::RedisConnection>>::connect(a, b).await; } };
const _: () = { async fn f<F>(a: impl Fn() -> F + Send + Sync + 'static, b: impl AsRef<[u8]>) where F: std::future::Future<Output = redis::RedisResult<redis::Client>> + Send + 'static { let _: redis::RedisResult<weft_store::RedisStore<weft_store::RedisConnection>> = <weft_store::RedisStore<weft_store::RedisConnection>>::connect_with::<F>(a, b).await; } };
const _: () = { fn f<C: redis::aio::ConnectionLike + Clone + Send + Sync + 'static>(a: C, b: impl AsRef<[u8]>) { let _: weft_store::RedisStore<C> = <weft_store::RedisStore<C>>::new(a, b); } };
const _: () = { fn f<C: redis::aio::ConnectionLike + Clone + Send + Sync + 'static>(a: weft_store::RedisStore<C>) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f(a: &weft_store::SaveError) { if let weft_store::SaveError::Unconfirmed { 0: x0, .. } = a { let _: &weft::Unconfirmed = x0; } } };
const _: () = { fn f(a: weft_store::SqlStore<sqlx::Pool<sqlx::MySql>>) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f(a: weft_store::SqlStore<sqlx::Pool<sqlx::Postgres>>) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f(a: weft_store::SqlStore<sqlx::Pool<sqlx::Sqlite>>) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f<This: weft_store::Store>(a: &This) { let _: bool = <This as weft_store::Store>::fences_writes(a); } };
const _: () = { fn f<This: weft_store::Store>(a: &This) { let _: _ = <This as weft_store::Store>::settle_writes(a); } };
const _: () = { fn f<This: weft_store::Store>(a: &This) { let _: Option<String> = <This as weft_store::Store>::write_scope(a); } };
const _: () = { fn f(a: weft_store::FileStore) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f(a: weft_store::MemoryStore) { fn is(_: impl weft_store::Store) {} is(a); } };
const _: () = { fn f<V: Clone + Send + Sync + 'static, S: weft_store::Store, C: weft::Codec<V>>(a: weft_store::StoredBuilder<V, S, C>) { let _: weft_store::StoredBuilder<V, S, C> = <weft_store::StoredBuilder<V, S, C>>::errors_as_misses(a); } };
const _: () = { fn f<V: Clone + Send + Sync + 'static, S: weft_store::Store, C: weft::Codec<V>>(a: weft_store::StoredBuilder<V, S, C>, b: &str, c: impl Fn(&V, &mut weft::Digest) + Send + Sync + 'static) { let _: weft_store::StoredBuilder<V, S, C> = <weft_store::StoredBuilder<V, S, C>>::audit(a, b, c); } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static>(a: &weft_store::StoredCache<V>, b: impl AsRef<[u8]>) { let _: Result<Option<V>, weft::FetchError> = <weft_store::StoredCache<V>>::fetch(a, b).await; } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static, K: AsRef<[u8]>>(a: &weft_store::StoredCache<V>, b: impl IntoIterator<Item = K>) { let _: Vec<Result<Option<V>, weft::FetchError>> = <weft_store::StoredCache<V>>::fetch_many::<K>(a, b).await; } };
const _: () = { fn f<V: Clone + Send + Sync + 'static>(a: weft_store::StoredCache<V>) -> impl Send + Sync + std::ops::Deref<Target = weft::LoadingCache<Option<V>>> + Clone + std::fmt::Debug { a } };
const _: () = { fn f(a: &weft_store::TableError) { if let weft_store::TableError::Database { 0: x0, .. } = a { let _: &sqlx::Error = x0; } } };
const _: () = { fn f(a: &weft_store::TableError) { if let weft_store::TableError::Layout { table: x0, reason: x1, .. } = a { let _: &String = x0; let _: &String = x1; } } };
const _: () = { fn f(a: weft_store::TableError) { fn is(_: impl Send + Sync + std::fmt::Debug + std::error::Error + std::fmt::Display + From<sqlx::Error>) {} is(a); } };
const _: () = { fn f<'a, V: Clone + Send + Sync + 'static>(a: weft_store::WarmUp<'a, V>, b: usize) { let _: weft_store::WarmUp<'a, V> = <weft_store::WarmUp<'a, V>>::hot(a, b); } };
const _: () = { async fn f<'a, V: Clone + Send + Sync + 'static>(a: weft_store::WarmUp<'a, V>, b: Duration) { let _: std::convert::Infallible = <weft_store::WarmUp<'a, V>>::every(a, b).await; } };
const _: () = { fn f<'a, V: Clone + Send + Sync + 'static>(a: weft_store::WarmUp<'a, V>) { fn is(_: impl Send) {} is(a); } };
const _: () = { fn f<V: Clone + Send + Sync + 'static>(a: weft_store::WarmUp<'_, V>) { fn is(_: impl std::fmt::Debug) {} is(a); } };
const _: () = { fn f(a: &weft_store::presets::PresetError) { if let weft_store::presets::PresetError::TlsDisabled { .. } = a { } } };
