//! NATS: the broker adapter, and the connection code that it shares with locks and sinks.

mod broker;
mod connection;
mod options;

pub use self::broker::NatsBroker;
pub(crate) use self::connection::Connection;
#[cfg(feature = "locks")]
pub(crate) use self::connection::connect;
pub(crate) use self::options::check_url;
