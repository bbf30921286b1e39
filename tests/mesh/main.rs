//! Tests of `Mesh` through the public API, most of them in virtual time.

#![expect(clippy::unwrap_used, reason = "helpers of tests")]

mod acks;
mod api;
mod delivery;
mod invalidation_options;
mod keys;
mod mistakes;
mod regions;
mod replicated;
mod services;
mod virtual_time;
