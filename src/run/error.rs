//! Errors from starting a peer.

use std::io;
use std::net::SocketAddr;

use weft_proto::id::InvalidName;
use weft_proto::key::KeyError;

use crate::broker::BrokerError;
use crate::directory::InvalidFact;
use crate::net::{AdvertiseError, BindError, MulticastError};
use crate::seeds::InvalidSeed;
use crate::view::InvalidHealthRules;

/// An error from [`MeshBuilder::start`](crate::MeshBuilder::start). No peer is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// [`separate_regions`](crate::MeshBuilder::separate_regions) is set, but the peer has no
    /// [region](crate::MeshBuilder::region).
    #[error("separate regions are enabled but this peer has no region; set `region`")]
    NoRegion,
    /// The cluster, peer, region or zone name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// An [environment variable](crate::MeshBuilder::env) is invalid or missing, or the
    /// [key file](crate::MeshBuilder::key_file) cannot be used.
    #[error("{name}: {problem}")]
    Setting {
        /// The variable, such as `WEFT_SEED`, or `key_file`.
        name: &'static str,
        /// The cause and the remedy, without any secret.
        problem: String,
    },
    /// A seed is malformed.
    #[error(transparent)]
    Seed(#[from] InvalidSeed),
    /// The UDP socket could not be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// No usable address to advertise to other peers was found.
    #[error(transparent)]
    Advertise(#[from] AdvertiseError),
    /// The same key was given twice, or more than four keys were given.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The bind address is not a loopback address, and neither a key nor
    /// [`insecure`](crate::MeshBuilder::insecure) is set.
    #[error(
        "refusing to bind {0} without encryption: anyone on that network could read and forge \
         invalidations; set a key (`MeshBuilder::key`), bind a loopback address, or accept the \
         risk (`MeshBuilder::insecure`)"
    )]
    Insecure(SocketAddr),
    /// The first connection to the [broker](crate::MeshBuilder::broker) failed.
    #[error("cannot connect to the broker {address}: {error}")]
    Broker {
        /// The broker's address, without credentials.
        address: String,
        /// The cause.
        error: BrokerError,
    },
    /// The broker is on another host, and neither a key nor
    /// [`insecure`](crate::MeshBuilder::insecure) is set.
    #[error(
        "refusing to use the broker {0} without encryption: its other clients could read and \
         forge invalidations; set a key (`MeshBuilder::key`), or accept the risk \
         (`MeshBuilder::insecure`)"
    )]
    InsecureBroker(String),
    /// A broker is set together with the named setting, which applies only to UDP.
    #[error("`{0}` applies only to UDP, and this mesh runs over a broker; remove one of them")]
    BrokerConflict(&'static str),
    /// The multicast group or one of its interfaces is invalid.
    #[error(transparent)]
    Multicast(#[from] MulticastError),
    /// A numeric setting is out of range.
    #[error("{what} is {value}, but must be between {min} and {max}")]
    Range {
        /// The name of the setting.
        what: &'static str,
        /// The rejected value.
        value: usize,
        /// The minimum allowed value.
        min: usize,
        /// The maximum allowed value.
        max: usize,
    },
    /// The [health rules](crate::MeshBuilder::health_rules) are invalid.
    #[error(transparent)]
    HealthRules(#[from] InvalidHealthRules),
    /// A [metadata entry](crate::MeshBuilder::fact) is invalid.
    #[error(transparent)]
    Fact(#[from] InvalidFact),
    /// The [voter settings](crate::MeshBuilder::voters) are incomplete or inconsistent.
    #[cfg(feature = "strong")]
    #[error("invalid voter settings: {0}")]
    Voters(String),
    /// The [voter's directory](crate::MeshBuilder::strong_dir) cannot be used.
    #[cfg(feature = "strong")]
    #[error(transparent)]
    StrongDir(crate::services::DirectoryError),
    /// The operating system's random number generator failed.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(io::Error),
    /// A background thread could not be started.
    #[error("cannot start the mesh's thread: {0}")]
    Thread(io::Error),
}
