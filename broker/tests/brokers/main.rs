//! Tests of the brokers, locks and presets against real servers.

mod access;
mod clusters;
mod deployment;
mod kafka;
mod locks;
mod memory;
mod nats;
mod presets;
mod redis;
mod regions;
mod suite;
mod switchover;
