//! Deterministic simulation of whole meshes, in one process and in virtual time.
//!
//! Simulated peers run the production code of a mesh and its services over a simulated network that can
//! drop, duplicate, delay and corrupt packets, or partition hosts. There are no sockets, no async
//! runtime and no real clock. All randomness comes from one seed, so a seed produces the same
//! packets on every run and on every machine.
//!
//! - [`Sim`] tests your own code: start peers, use their meshes, inject faults and advance time.
//!   See `docs/guide/testing.md`.
//! - With the `strong` feature, `Sim::start_voter` and `Sim::strong_client` run strong mode on
//!   simulated disks. The `linearizability` feature adds `History`, which checks the results.
//! - [`HostileBytes`] generates malformed inputs for your codecs and decoders.
//!
//! Weft's own randomised tests and cost measurements are hidden from this documentation. See
//! `docs/simulator.md`.
//!
//! # Examples
//!
//! An invalidation arrives even though the network drops half of all packets:
//!
//! ```
//! use std::time::Duration;
//!
//! let mut sim = weft::sim::Sim::new(7);
//! let (a, b) = (sim.start("a"), sim.start("b"));
//! sim.run_until("membership converges", Duration::from_secs(5), |sim| sim.agree());
//!
//! let (users_a, users_b) = (sim.cache::<u32>(a, "users"), sim.cache::<u32>(b, "users"));
//! users_b.reserve("ann").fill(1);
//! sim.links_mut().loss = 0.5;
//! users_a.invalidate("ann").try_now().unwrap();
//! sim.run_for(Duration::from_secs(1));
//! assert_eq!(users_b.get("ann"), None);
//! ```

mod clock;
mod executor;
mod hostile_bytes;
mod links;
mod mesh_api;
mod network;
mod options;
mod pair;
mod process;
mod rng;
mod start;
#[cfg(feature = "regions")]
mod streams;
mod wake_flag;
mod world;

#[cfg(all(feature = "planted", feature = "regions"))]
#[doc(hidden)]
pub mod application;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod campaign;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod causal;
#[cfg(feature = "planted")]
mod checker;
#[cfg(feature = "planted")]
mod faults;
#[cfg(feature = "planted")]
mod findings;
#[cfg(feature = "planted")]
mod injected_bugs;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod random_run;
#[cfg(all(feature = "planted", feature = "regions"))]
#[doc(hidden)]
pub mod regions;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod restarts;
#[doc(hidden)]
pub mod scale;

#[cfg(feature = "strong")]
mod disk;
#[cfg(feature = "linearizability")]
pub mod history;
#[cfg(all(feature = "linearizability", feature = "planted"))]
#[doc(hidden)]
pub mod strong;
#[cfg(feature = "strong")]
mod strong_api;
#[cfg(feature = "strong")]
mod strong_thread;

#[cfg(all(test, feature = "planted"))]
mod tests;

#[cfg(all(feature = "planted", feature = "strong"))]
pub use weft_strong::Bug;
#[cfg(feature = "strong")]
pub use weft_strong::{Stored, Tuning};

#[cfg(feature = "strong")]
pub use self::disk::Disk;
#[cfg(feature = "linearizability")]
pub use self::history::History;
pub use self::hostile_bytes::HostileBytes;
#[cfg(feature = "planted")]
pub use self::injected_bugs::Plant;
pub use self::links::{Fate, Links};
pub use self::options::{Note, PeerAt, StartOptions, Totals};
#[doc(hidden)]
pub use self::pair::Pair;
pub use self::rng::Draw;
#[cfg(feature = "strong")]
pub use self::strong_api::StrongOptions;
pub use self::world::Sim;
