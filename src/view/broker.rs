//! The state of a connection to a message broker.

use super::metrics::Traffic;
use crate::finding::{Finding, Severity};

/// The state of a peer's or gateway's connection to its [broker](crate::broker).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize))]
#[non_exhaustive]
pub struct BrokerStatus {
    /// The broker's address, without credentials.
    pub address: String,
    /// The broadcast channel. The other channels in use differ only in their last part.
    pub channel: String,
    /// Whether a test message made the round trip through the broker in the last two seconds.
    pub connected: bool,
    /// Why the last connection attempt failed, while disconnected.
    pub error: Option<String>,
    /// The duration of the latest round trip through the broker, in microseconds.
    pub round_trip_us: u64,
    /// The number of connections after the first.
    pub reconnects: u64,
    /// The number of messages received and sent.
    pub messages: Traffic,
    /// Their size, without the broker's own framing.
    pub bytes: Traffic,
    /// Messages dropped because a queue was full or too slow, or the broker was disconnected.
    pub dropped: Traffic,
    /// The size of the queues, each of which holds up to 4 MiB.
    pub queued_bytes: Traffic,
    /// Ignored messages that were not written by Weft.
    pub foreign: u64,
}

impl BrokerStatus {
    /// Returns a finding while the broker is disconnected.
    pub(crate) fn finding(&self, code: &str, severity: Severity) -> Option<Finding> {
        let error = self.error.as_deref().filter(|_| !self.connected)?;
        let (cause, remedy) =
            error.split_once("; ").unwrap_or((error, "check the broker and the network to it"));
        let message = format!("disconnected from the broker {}: {cause}", self.address);
        Some(Finding::new(code, severity, message, remedy))
    }
}
