//! Tests of the brokers, locks and presets against real servers.

mod memory;
mod suite;
