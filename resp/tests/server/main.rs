//! Tests of the server's sockets and lifecycle.

#[path = "../common/mod.rs"]
pub mod common;
mod connections;
mod coordination;
mod lifecycle;
mod listeners;
mod pair;
mod storage;
mod tracking;
