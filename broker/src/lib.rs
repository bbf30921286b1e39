//! Runs [Weft](weft) over a message broker, and forwards its invalidations to external systems.
//!
//! ```no_run
//! # async fn example(key: weft::Key) -> Result<(), Box<dyn std::error::Error>> {
//! let broker = weft_broker::from_url("redis://cache.internal")?;
//! let mesh = weft::Mesh::builder("shop").broker(broker).key(key).start().await?;
//! # Ok(()) }
//! ```
//!
//! No feature is enabled by default.
//!
//! | Feature | Provides |
//! | --- | --- |
//! | `redis` | Redis Pub/Sub and Streams as a broker; sinks for Redis keys and streams |
//! | `nats` | NATS as a broker; a sink for JetStream |
//! | `kafka` | Kafka as a broker |
//! | `memory` | A broker inside the process, for tests |
//! | `memcached`, `s3`, `http` | Sinks |
//! | `all` | All of the above |
//! | `locks` | Locks on Redis and NATS, with `redis` or `nats` |
//! | `presets` | Ready-made configurations, with `redis` or `nats` |

#![forbid(unsafe_code)]

#[cfg(any(feature = "kafka", feature = "nats"))]
mod hosts;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(all(feature = "locks", any(feature = "nats", feature = "redis")))]
mod lock;
#[cfg(feature = "memory")]
mod memory;
#[cfg(feature = "nats")]
mod nats;
mod open;
#[cfg(all(feature = "presets", any(feature = "nats", feature = "redis")))]
pub mod presets;
#[cfg(feature = "redis")]
mod redis;
mod server_url;
pub mod sink;
#[cfg(feature = "tls")]
mod tls;

pub use weft::broker::{Broker, BrokerError, DynBroker};

#[cfg(feature = "kafka")]
pub use crate::kafka::KafkaBroker;
#[cfg(all(feature = "locks", any(feature = "nats", feature = "redis")))]
pub use crate::lock::{Lock, Locks};
#[cfg(feature = "memory")]
pub use crate::memory::MemoryBroker;
#[cfg(feature = "nats")]
pub use crate::nats::NatsBroker;
pub use crate::open::from_url;
#[cfg(feature = "redis")]
pub use crate::redis::RedisBroker;
pub use crate::server_url::ServerUrl;
