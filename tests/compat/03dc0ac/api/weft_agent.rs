//! Items of `weft_agent` at `03dc0ac`. Generated; do not edit.

use super::*;

const _: () = { fn f<S, A, F>(a: &weft::Mesh, b: &str, c: A) where S: Clone + Send + Sync + 'static, A: Fn(&axum::http::request::Parts) -> Option<F> + Send + Sync + 'static, F: Fn(weft_agent::events::Subject<'_>) -> bool + Send + 'static { let _: Result<axum::Router<S>, weft::mesh::InvalidName> = weft_agent::events::router::<S, A, F>(a, b, c); } };
