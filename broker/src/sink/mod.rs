//! Sinks, which forward the changes of a namespace to an external cache or stream.
//!
//! A [`Sink`] applies batches to one target. A [`SinkRunner`] feeds it from a watch, retries after
//! failures, and elects one of the peers that run the same sink to deliver. Delivery is at least
//! once, and changes that cannot be delivered are reported as gaps. See `docs/guide/sinks.md`.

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
mod machine;
#[cfg(test)]
mod simulation;
mod status;
mod target;
mod work;

pub use self::builder::{SinkBuilder, SinkRunner};
pub use self::event::Event;
#[cfg(feature = "http")]
pub use self::http::HttpSink;
pub use self::machine::OnGap;
pub use self::status::SinkStatus;
pub use self::target::{Accepts, Batch, DynSink, Receipt, Sink, SinkInfo};
