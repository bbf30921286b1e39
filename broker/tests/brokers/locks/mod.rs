//! Locks against real servers.

pub(crate) mod common;
mod nats;
mod redis;
mod switchover;
