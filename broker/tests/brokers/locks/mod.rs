//! Locks against real servers.

mod common;
mod nats;
mod redis;
mod switchover;
