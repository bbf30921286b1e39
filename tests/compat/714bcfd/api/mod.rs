//! The public Rust API of `714bcfd`, beyond that of earlier releases.

#![expect(unused, unused_qualifications, clippy::all, reason = "generated")]

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

#[path = "weft.rs"]
mod weft_items;
#[path = "weft_agent.rs"]
mod weft_agent_items;
#[path = "weft_broker.rs"]
mod weft_broker_items;
#[path = "weft_cache.rs"]
mod weft_cache_items;
#[path = "weft_proto.rs"]
mod weft_proto_items;
#[path = "weft_resp.rs"]
mod weft_resp_items;
#[path = "weft_store.rs"]
mod weft_store_items;
#[path = "weft_strong.rs"]
mod weft_strong_items;
