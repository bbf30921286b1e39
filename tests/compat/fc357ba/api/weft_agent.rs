//! Items of `weft_agent` at `fc357ba`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_agent::admin::AdminError) { if let weft_agent::admin::AdminError::Origin { 0: x0, .. } = a { let _: &String = x0; } } };
const _: () = { fn f(a: weft_agent::admin::AdminInterface, b: &str) { let _: Result<weft_agent::admin::AdminInterface, weft_agent::admin::AdminError> = <weft_agent::admin::AdminInterface>::allow_origin(a, b); } };
use weft_agent::admin::Auth as _;
const _: () = { fn f(a: &str) { let _: Result<weft_agent::admin::Auth, weft_agent::admin::AdminError> = <weft_agent::admin::Auth>::token(a); } };
const _: () = { fn f() { let _: weft_agent::admin::Auth = <weft_agent::admin::Auth>::anonymous(); } };
const _: () = { fn f(a: weft_agent::admin::Auth, b: &str) { let _: Result<weft_agent::admin::Auth, weft_agent::admin::AdminError> = <weft_agent::admin::Auth>::allow_origin(a, b); } };
const _: () = { fn f(a: weft_agent::admin::Auth) { fn is(_: impl Send + Sync + Clone + std::fmt::Debug) {} is(a); } };
use weft_agent::admin::router as _;
const _: () = { fn f<S>(a: &weft::Mesh, b: weft_agent::admin::Auth) { let _: axum::Router<S> = weft_agent::admin::router::<S>(a, b); } };
use weft_agent::events as _;
use weft_agent::events::STREAMS_MAX as _;
const _: () = { fn f() { let _: usize = weft_agent::events::STREAMS_MAX; } };
use weft_agent::events::Subject as _;
const _: () = { fn f<'a>(a: &weft_agent::events::Subject<'a>) { if let weft_agent::events::Subject::Key { 0: x0, .. } = a { let _: &&'a str = x0; } } };
const _: () = { fn f<'a>(a: &weft_agent::events::Subject<'a>) { if let weft_agent::events::Subject::Tag { 0: x0, .. } = a { let _: &&'a str = x0; } } };
const _: () = { fn f<'a>(a: weft_agent::events::Subject<'a>) { let _: &'a str = <weft_agent::events::Subject<'a>>::as_str(a); } };
const _: () = { fn f<'a>(a: weft_agent::events::Subject<'a>) { fn is(_: impl Send + Sync + Clone + Copy + std::fmt::Debug + PartialEq + Eq) {} is(a); } };
use weft_agent::events::router as _;
const _: () = { fn f<S, A, F>(a: &weft::Mesh, b: &str, c: A) where S: Clone + Send + Sync + 'static, A: Fn(&axum::http::request::Parts) -> Option<F> + Send + Sync + 'static, F: Fn(weft_agent::events::Subject<'_>) -> bool + Send + 'static { let _: Result<axum::Router<S>, weft_proto::id::InvalidName> = weft_agent::events::router::<S, A, F>(a, b, c); } };
const _: () = { fn f() { let _: Vec<weft_agent::hostile::Target> = weft_agent::hostile::targets(); } };
