//! Tests of `Mesh` through the public API, most of them in virtual time.

mod acks;
mod api;
mod delivery;
mod failed_writes;
mod guards;
mod invalidation_options;
mod keys;
mod mistakes;
mod portability;
mod regions;
mod replicated;
mod services;
mod settings;
mod virtual_time;
