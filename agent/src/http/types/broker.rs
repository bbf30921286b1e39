//! JSON type of a connection to a broker, which several responses contain.

use serde::{Deserialize, Serialize};
use weft::Mesh;
use weft::status::BrokerStatus;

/// The state of a peer's or gateway's connection to its broker.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub(crate) struct Broker {
    /// The URL without credentials and options.
    pub(crate) address: String,
    /// The broadcast channel.
    pub(crate) channel: String,
    /// Whether a test message made the round trip through the broker in the last two seconds.
    pub(crate) connected: bool,
    /// Why the latest connection failed, while disconnected.
    pub(crate) error: Option<String>,
    /// The latest round trip through the broker.
    pub(crate) round_trip_us: u64,
    pub(crate) reconnects: u64,
    /// Messages dropped in either direction.
    pub(crate) dropped: u64,
    /// Ignored messages that were not written by Weft.
    pub(crate) foreign: u64,
}

impl Broker {
    /// Returns the broker that `mesh` runs over, if any.
    pub(crate) fn of(mesh: &Mesh) -> Option<Self> {
        mesh.status().broker.map(Self::from)
    }

    pub(crate) const fn state(&self) -> &'static str {
        if self.connected { "connected" } else { "disconnected" }
    }
}

impl From<BrokerStatus> for Broker {
    fn from(status: BrokerStatus) -> Self {
        Self {
            address: status.address,
            channel: status.channel,
            connected: status.connected,
            error: status.error,
            round_trip_us: status.round_trip_us,
            reconnects: status.reconnects,
            dropped: status.dropped.received + status.dropped.sent,
            foreign: status.foreign,
        }
    }
}
