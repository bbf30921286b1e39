//! Process options, recorded events and counters of a simulation.

use std::time::Duration;

use weft_proto::event::{Arrival, Flush};
use weft_proto::limits::LOG_BYTES_DEFAULT;
use weft_proto::member::MemberEvent;

#[cfg(feature = "planted")]
use super::injected_bugs::Plant;
#[cfg(feature = "planted")]
use weft_proto::event::Marks;

/// A handle to a simulated process. A restarted peer gets a new handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerAt(pub usize);

/// An event at a simulated peer, recorded after [`Sim::watch`](super::Sim::watch) is called.
#[derive(Clone, Debug)]
pub enum Note {
    /// The peer assigned sequence numbers to records that it published.
    Issued(PeerAt, Arrival),
    /// The peer applied another peer's records to its caches.
    Applied(PeerAt, Arrival),
    /// The peer's caches performed a flush, or one step of a flush.
    Flushed(PeerAt, Flush),
    /// The peer's view of the membership changed.
    Member(PeerAt, MemberEvent),
    /// The peer left the mesh. The flag is true if another peer acknowledged all of its records.
    Left(PeerAt, bool),
}

#[cfg(feature = "planted")]
impl Note {
    /// Returns the peer and the batch, if this event is an issued or applied batch.
    pub(super) const fn records(&self) -> Option<(PeerAt, &Arrival)> {
        match self {
            Self::Issued(peer, arrival) | Self::Applied(peer, arrival) => Some((*peer, arrival)),
            _ => None,
        }
    }
}

/// Options for [`Sim::start_with`](super::Sim::start_with).
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The peer's name, which stays the same across restarts.
    pub name: String,
    /// The host to run on, which must have no running process. A new host by default.
    pub host: Option<usize>,
    /// The peer's zone. Empty by default, which means no zone.
    pub zone: String,
    /// The hosts to contact when joining. Hosts 0, 1 and 2 by default.
    pub seeds: Option<Vec<usize>>,
    /// The size limit of the record log, in bytes. 64 MiB by default.
    pub log_bytes: usize,
    /// How long the log retains records. One hour by default.
    pub log_age: Option<Duration>,
    /// The socket buffer size, in bytes. Packets that do not fit are dropped. 4 MiB by default.
    pub socket_buffer: u32,
    /// The capacity of the publish queue, in records. 65,536 by default.
    pub queue_records: usize,
    /// The wall clock's offset from true time, and whether it is behind. No offset by default.
    #[doc(alias = "clock_skew")]
    pub calendar_wrong: (Duration, bool),
    /// Whether to use the strict horizon policy, under which a peer that is declared down stops the
    /// horizon indefinitely. False by default.
    pub strict: bool,
    /// The applied positions to resume from, if an earlier process saved its caches.
    #[cfg(feature = "planted")]
    pub(crate) resume: Option<Marks>,
    /// The bug to inject into this process. None by default.
    #[cfg(feature = "planted")]
    pub plant: Option<Plant>,
    /// The key that encrypts packets. None by default, which sends them in plaintext.
    pub key: Option<[u8; 32]>,
}

impl StartOptions {
    /// Creates the default options for a peer called `name`.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            host: None,
            zone: String::new(),
            seeds: None,
            log_bytes: LOG_BYTES_DEFAULT,
            log_age: None,
            socket_buffer: 4 << 20,
            queue_records: 65_536,
            calendar_wrong: (Duration::ZERO, false),
            strict: false,
            #[cfg(feature = "planted")]
            resume: None,
            #[cfg(feature = "planted")]
            plant: None,
            key: None,
        }
    }
}

/// Counters for a whole simulation, returned by [`Sim::totals`](super::Sim::totals).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of packet arrivals plus iterations of the peers' event loops.
    pub steps: u64,
    /// The number of packets sent, counted once per receiver.
    pub packets: u64,
    /// The total size of those packets, in bytes.
    pub bytes: u64,
    /// The number of packets dropped because a socket buffer was full.
    pub overflows: u64,
    /// A hash of every packet sent, with its destination and time. Equal for identical runs.
    pub trace: u64,
}
