//! Sinks, which forward the changes of a namespace to an external cache or stream.
//!
//! A [`Sink`] applies batches to one target. A [`SinkRunner`] feeds it from a watch, retries after
//! failures, and elects one of the peers that run the same sink to deliver. Delivery is at least
//! once, and changes that cannot be delivered are reported as gaps. See `docs/guide/sinks.md`.

mod backlog;
mod bugs;
mod builder;
mod change;
mod driver;
mod election;
mod event;
mod feed;
#[cfg(feature = "http")]
mod http;
#[cfg(any(feature = "http", feature = "s3"))]
mod http_client;
#[cfg(feature = "http")]
mod http_headers;
#[cfg(feature = "http")]
mod http_patience;
#[cfg(feature = "http")]
mod http_template;
mod item;
#[cfg(feature = "nats")]
mod jetstream;
mod keeper;
mod machine;
#[cfg(feature = "memcached")]
mod memcached;
mod open;
mod progress;
mod queue;
mod recent;
#[cfg(feature = "redis")]
mod redis_keys;
#[cfg(feature = "redis")]
mod redis_stream;
mod roster;
mod roster_file;
mod rules;
#[cfg(feature = "s3")]
mod s3;
mod set_aside;
mod shared;
#[cfg(test)]
mod simulation;
mod spool;
mod status;
#[cfg(any(feature = "nats", feature = "redis"))]
mod stream_options;
mod target;
mod workers;

pub use self::builder::{SinkBuilder, SinkRunner};
pub use self::event::Event;
#[cfg(feature = "http")]
pub use self::http::HttpSink;
#[cfg(feature = "nats")]
pub use self::jetstream::JetStreamSink;
#[cfg(feature = "memcached")]
pub use self::memcached::MemcachedSink;
pub use self::open::from_url;
#[cfg(feature = "redis")]
pub use self::redis_keys::RedisSink;
#[cfg(feature = "redis")]
pub use self::redis_stream::RedisStreamSink;
#[doc(hidden)]
pub use self::roster::SinkRoster;
pub use self::rules::OnGap;
#[cfg(feature = "s3")]
pub use self::s3::S3Sink;
pub use self::set_aside::FailingKey;
pub use self::status::SinkStatus;
pub use self::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
