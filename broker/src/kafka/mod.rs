//! Kafka: the broker adapter.

mod broker;
mod errors;
mod options;

pub use self::broker::KafkaBroker;
