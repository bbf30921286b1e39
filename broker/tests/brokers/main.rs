//! Tests of the brokers, locks and presets against real servers.

mod access;
mod kafka;
mod memory;
mod nats;
mod redis;
mod regions;
mod suite;
