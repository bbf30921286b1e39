//! Weft's wire protocol and peer state machine, without I/O.
//!
//! This crate is an internal building block of the `weft-mesh` package, and its interface changes
//! as that package requires. Applications should use `weft::Mesh` instead.
//!
//! The crate is *sans-I/O* and deterministic: it opens no socket, reads no clock and starts no
//! thread. A *driver* passes packets, the time and a random seed to a [`Node`](node::Node), and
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
//! | [`node`], [`event`] | The complete state machine of a peer, and its outputs |
//! | [`wire`] | Packet encoding and encryption |
//! | [`admit`], [`key`] | Authentication, replay protection and rate limits; keys |
//! | [`member`] | SWIM membership and failure detection |
//! | [`stream`] | Sequence numbers, gaps and the record log |
//! | [`spread`] | Batching, dissemination and flow control |
//! | [`repair`] | Loss recovery and anti-entropy |
//! | [`horizon`] | The freshness watermark |
//! | [`limits`], [`error`] | Protocol limits; reasons for dropping a packet |
//! | [`id`], [`time`], [`clock`], [`rng`], [`range_set`], [`shards`] | Basic types |
//!
//! The wire format is specified in `proto/WIRE.md`. Citations such as W-5 refer to its rules.

#![forbid(unsafe_code)]

pub mod admit;
pub mod clock;
pub mod error;
pub mod event;
pub mod horizon;
#[doc(hidden)]
pub mod hostile;
pub mod id;
pub mod key;
pub mod limits;
pub mod member;
pub mod node;
pub mod range_set;
pub mod repair;
pub mod rng;
pub mod shards;
pub mod spread;
pub mod stream;
pub mod time;
pub mod wire;
