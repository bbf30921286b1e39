//! The public Rust API of `b31bfee`. This compiles only while every item in it still exists.

#![expect(unused, clippy::all, reason = "generated, and only compiled")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[path = "weft.rs"]
mod weft_items;
#[path = "weft_agent.rs"]
mod weft_agent_items;
#[path = "weft_cache.rs"]
mod weft_cache_items;
#[path = "weft_proto.rs"]
mod weft_proto_items;
#[path = "weft_store.rs"]
mod weft_store_items;
