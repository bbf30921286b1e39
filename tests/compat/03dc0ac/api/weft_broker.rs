//! Items of `weft_broker` at `03dc0ac`. Generated; do not edit.

use super::*;

const _: () = { fn f(a: &weft_broker::presets::PresetError) { if let weft_broker::presets::PresetError::Replicated { 0: x0, .. } = a { let _: &weft::replicated::ReplicatedError = x0; } } };
const _: () = { fn f(a: weft_broker::presets::PresetError) { fn is(_: impl Send + Sync + std::fmt::Debug + std::error::Error + std::fmt::Display + From<weft::broker::BrokerError> + From<weft::StartError> + From<weft::CacheError> + From<weft::replicated::ReplicatedError> + From<weft_strong::Error>) {} is(a); } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static>(a: &str, b: &str, c: weft::Key, d: impl weft::Codec<V>) { let _: Result<(weft::Mesh, weft::Replicated<V>), weft_broker::presets::PresetError> = weft_broker::presets::nats_eventual::<V>(a, b, c, d).await; } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static>(a: &str, b: &str, c: weft::Key, d: &str, e: &[&str], f: impl AsRef<std::path::Path>, g: impl weft::Codec<V>) { let _: Result<(weft::Mesh, weft::strong::Strong<V>), weft_broker::presets::PresetError> = weft_broker::presets::nats_strong::<V>(a, b, c, d, e, f, g).await; } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static>(a: &str, b: &str, c: weft::Key, d: impl weft::Codec<V>) { let _: Result<(weft::Mesh, weft_store::StoredCache<V>), weft_broker::presets::PresetError> = weft_broker::presets::redis_eventual::<V>(a, b, c, d).await; } };
const _: () = { async fn f<V: Clone + Send + Sync + 'static>(a: &str, b: &str, c: weft::Key, d: &str, e: &[&str], f: impl AsRef<std::path::Path>, g: impl weft::Codec<V>) { let _: Result<(weft::Mesh, weft::strong::Strong<V>), weft_broker::presets::PresetError> = weft_broker::presets::redis_strong::<V>(a, b, c, d, e, f, g).await; } };
const _: () = { fn f(a: &weft_broker::sink::Batch) { if let weft_broker::sink::Batch::Prefixes { 0: x0, .. } = a { let _: &Vec<Vec<u8>> = x0; } } };
const _: () = { fn f(a: weft_broker::sink::Event) { fn is(_: impl Send + Sync + Clone + std::fmt::Debug + PartialEq + Eq + PartialOrd + Ord) {} is(a); } };
use weft_broker::sink::FailingKey as _;
const _: () = { fn f(a: &weft_broker::sink::FailingKey) { let _: &Vec<u8> = &a.key; } };
const _: () = { fn f(a: &weft_broker::sink::FailingKey) { let _: &bool = &a.is_prefix; } };
const _: () = { fn f(a: &weft_broker::sink::FailingKey) { let _: &String = &a.reason; } };
const _: () = { fn f(a: weft_broker::sink::FailingKey) { fn is(_: impl Send + Sync + Clone + std::fmt::Debug + PartialEq + Eq) {} is(a); } };
const _: () = { fn f(a: weft_broker::sink::HttpSink, b: &str, c: impl Into<std::path::PathBuf>) { let _: Result<weft_broker::sink::HttpSink, weft::broker::BrokerError> = <weft_broker::sink::HttpSink>::header_file(a, b, c); } };
const _: () = { fn f(a: &mut weft_broker::sink::Receipt, b: usize, c: weft::broker::BrokerError) { <weft_broker::sink::Receipt>::fail(a, b, c); } };
const _: () = { fn f(a: &mut weft_broker::sink::Receipt, b: impl Into<String>) { <weft_broker::sink::Receipt>::server(a, b); } };
const _: () = { fn f<This: weft_broker::sink::Sink>(a: &This) { let _: Option<weft_broker::sink::DynSink> = <This as weft_broker::sink::Sink>::duplicate(a); } };
const _: () = { fn f<This: weft_broker::sink::Sink>(a: &mut This) { let _: _ = <This as weft_broker::sink::Sink>::current_server(a); } };
const _: () = { fn f(a: weft_broker::sink::SinkBuilder, b: impl Into<std::path::PathBuf>) { let _: weft_broker::sink::SinkBuilder = <weft_broker::sink::SinkBuilder>::directory(a, b); } };
const _: () = { fn f(a: &weft_broker::sink::SinkInfo) { let _: &bool = &a.batches_prefixes; } };
const _: () = { fn f(a: weft_broker::sink::SinkInfo) { let _: weft_broker::sink::SinkInfo = <weft_broker::sink::SinkInfo>::batches_prefixes(a); } };
const _: () = { fn f(a: &weft_broker::sink::SinkRunner) { let _: Vec<weft::status::Finding> = <weft_broker::sink::SinkRunner>::findings(a); } };
const _: () = { fn f(a: &weft_broker::sink::SinkRunner) { let _: Vec<weft_broker::sink::FailingKey> = <weft_broker::sink::SinkRunner>::set_aside(a); } };
const _: () = { fn f(a: &weft_broker::sink::SinkRunner) { <weft_broker::sink::SinkRunner>::retry(a); } };
const _: () = { fn f(a: &weft_broker::sink::SinkRunner, b: impl AsRef<[u8]>) { let _: bool = <weft_broker::sink::SinkRunner>::skip(a, b); } };
const _: () = { fn f(a: &weft_broker::sink::SinkRunner) { let _: usize = <weft_broker::sink::SinkRunner>::dismiss(a); } };
const _: () = { fn f(a: &weft_broker::sink::SinkStatus) { let _: &u64 = &a.lag_ms; } };
const _: () = { fn f(a: &weft_broker::sink::SinkStatus) { let _: &u64 = &a.set_aside; } };
const _: () = { fn f(a: &weft_broker::sink::SinkStatus) { let _: &bool = &a.incomplete; } };
const _: () = { fn f(a: &weft_broker::sink::SinkStatus) { let _: &u64 = &a.abandoned; } };
