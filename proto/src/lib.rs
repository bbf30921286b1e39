//! Weft's wire protocol and peer state machine, without I/O.
//!
//! This crate is an internal building block of the `weft-mesh` package, and its interface changes
//! as that package requires. Applications should use `weft::Mesh` instead.
//!
//! The crate is *sans-I/O* and deterministic: it opens no socket, reads no clock and starts no
//! thread. A *driver* passes packets, the time and a random seed to a `Node`, and
//! polls it for packets to send, events and the next deadline. The network loop and the simulator
//! drive the same code.
//!
//! # Concepts
//!
//! - A *record* is one invalidation or message. Records are sent, logged and applied in *batches*.
//! - An *origin* is one generation (process lifetime) of a peer. Its records form a *stream* with
//!   consecutive sequence numbers from 1. The *head* is the highest known sequence number.
//! - A peer that detects a gap in a stream *pulls* the missing records from another peer's log.
//! - If no peer has them, it *flushes*: it invalidates everything they may have affected.
//! - The *horizon* is a freshness watermark: every record issued before it is applied locally.
//!
//! # Modules
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `node`, `event` | The complete state machine of a peer, and its outputs |
//! | `wire` | Packet encoding and encryption |
//! | `admit`, `key` | Authentication, replay protection and rate limits; keys |
//! | `member` | SWIM membership and failure detection |
//! | `stream` | Sequence numbers, gaps and the record log |
//! | `spread` | Batching, dissemination and flow control |
//! | `repair` | Loss recovery and anti-entropy |
//! | `horizon` | The freshness watermark |
//! | `limits`, `error` | Protocol limits; reasons for dropping a packet |
//! | `id`, `time`, `clock`, `rng`, `range_set`, `shards` | Basic types |
//!
//! The wire format is specified in `proto/WIRE.md`. Citations such as W-5 refer to its rules.

#![forbid(unsafe_code)]
#![expect(
    rustdoc::private_intra_doc_links,
    reason = "the modules are hidden, so only contributors read them, with private items"
)]

mod admit;
#[doc(hidden)]
pub mod clock;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod event;
#[doc(hidden)]
pub mod horizon;
#[doc(hidden)]
pub mod hostile;
#[doc(hidden)]
pub mod id;
#[doc(hidden)]
pub mod key;
#[doc(hidden)]
pub mod limits;
#[doc(hidden)]
pub mod member;
#[doc(hidden)]
pub mod node;
#[doc(hidden)]
pub mod range_set;
#[doc(hidden)]
pub mod repair;
#[doc(hidden)]
pub mod rng;
#[doc(hidden)]
pub mod shards;
#[doc(hidden)]
pub mod spread;
#[doc(hidden)]
pub mod stream;
#[doc(hidden)]
pub mod time;
#[doc(hidden)]
pub mod wire;
