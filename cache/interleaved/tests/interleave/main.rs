//! Concurrency tests of the cache under a controlled scheduler (shuttle).
//!
//! `weft-cache-interleaved` compiles the production sources against a `sync` module whose atomics
//! and locks yield to the scheduler before each step. Retired memory is reclaimed as early as the
//! epoch rules allow, so it is freed and reused during every run. Small tables make keys collide.
//!
//! Every run checks that no read is stale, no entry is lost, no value is read after it is dropped,
//! and every value is dropped exactly once. Schedules come from a fixed seed, so failures are
//! reproducible.
//!
//! Execution is sequentially consistent, so these tests cannot detect a memory ordering that is too
//! weak.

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
mod resizing;
mod restores;
mod stale;
mod sweeping;
mod writes;
