//! The cache under orders of steps that the test decides.
//!
//! The sources are the very ones that ship, built once more as weft-cache-interleaved, on top of a
//! `sync` whose atomics and locks stop before each step and let a scheduler say who goes
//! next (shuttle). Collected memory is given back as soon as the rules allow it, so that it is freed,
//! and used anew, in the middle of every run. Small tables make keys meet.
//!
//! What each run must show: nothing stale, nothing lost, nothing read after its drop, and
//! everything dropped exactly once. Runs are drawn from a fixed seed, so a failure repeats.
//!
//! Every step is taken as if it were sequentially consistent: what weak memory makes of an order that
//! is too weak is not seen here.

mod canary;
mod explore;

mod drops;
mod eviction;
mod fencing;
mod flights;
mod groups;
mod leases;
mod memory;
mod pushes;
mod refreshes;
mod restores;
mod stale;
mod sweeping;
mod writes;
