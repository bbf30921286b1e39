//! Items of `weft_store` at `03dc0ac`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_store::SaveError) { if let weft_store::SaveError::Codec { 0: x0, .. } = a { let _: &weft::codec::CodecError = x0; } } };
const _: () = { fn f(a: &weft_store::SaveError) { if let weft_store::SaveError::Unconfirmed { 0: x0, .. } = a { let _: &weft::cache::Unconfirmed = x0; } } };
const _: () = { fn f<V: Clone + Send + Sync + 'static, S: weft_store::Store, C: weft::Codec<V>>(a: weft_store::StoredBuilder<V, S, C>, b: &str, c: impl Fn(&V, &mut weft::cache::Digest) + Send + Sync + 'static) { let _: weft_store::StoredBuilder<V, S, C> = <weft_store::StoredBuilder<V, S, C>>::audit(a, b, c); } };
const _: () = { fn f<V: Clone + Send + Sync + 'static, S: weft_store::Store, C: weft::Codec<V>>(a: weft_store::StoredBuilder<V, S, C>, b: impl FnOnce(weft::loading::LoadingBuilder<Option<V>>) -> weft::loading::LoadingBuilder<Option<V>> + Send + 'static) { let _: weft_store::StoredBuilder<V, S, C> = <weft_store::StoredBuilder<V, S, C>>::loads(a, b); } };
use weft_store::follow_postgres_tables as _;
const _: () = { async fn f(a: &weft::Mesh, b: &str, c: &sqlx::PgPool, d: &str, e: &[&str]) { weft_store::follow_postgres_tables(a, b, c, d, e).await; } };
