//! Tests of the server's sockets and lifecycle.

#[path = "../common/mod.rs"]
pub mod common;
mod connections;
mod lifecycle;
mod listeners;
