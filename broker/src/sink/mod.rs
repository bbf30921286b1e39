//! Sinks, which forward the changes of a namespace to an external cache or stream.
//!
//! A [`Sink`] applies batches to one target. A [`SinkRunner`] feeds it from a watch, retries after
//! failures, and elects one of the peers that run the same sink to deliver. Delivery is at least
//! once, and changes that cannot be delivered are reported as gaps. See `docs/guide/sinks.md`.

mod bugs;
mod builder;
mod change;
mod driver;
mod election;
mod event;
#[cfg(feature = "http")]
mod http;
#[cfg(any(feature = "http", feature = "s3"))]
mod http_client;
#[cfg(feature = "http")]
mod http_template;
#[cfg(feature = "nats")]
mod jetstream;
mod machine;
#[cfg(feature = "memcached")]
mod memcached;
mod open;
#[cfg(feature = "redis")]
mod redis_keys;
#[cfg(feature = "redis")]
mod redis_stream;
#[cfg(feature = "s3")]
mod s3;
#[cfg(test)]
mod simulation;
mod status;
#[cfg(any(feature = "nats", feature = "redis"))]
mod stream_options;
mod target;
mod work;

pub use self::builder::{SinkBuilder, SinkRunner};
pub use self::event::Event;
#[cfg(feature = "http")]
pub use self::http::HttpSink;
#[cfg(feature = "nats")]
pub use self::jetstream::JetStreamSink;
pub use self::machine::OnGap;
#[cfg(feature = "memcached")]
pub use self::memcached::MemcachedSink;
pub use self::open::from_url;
#[cfg(feature = "redis")]
pub use self::redis_keys::RedisSink;
#[cfg(feature = "redis")]
pub use self::redis_stream::RedisStreamSink;
#[cfg(feature = "s3")]
pub use self::s3::S3Sink;
pub use self::status::SinkStatus;
pub use self::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
