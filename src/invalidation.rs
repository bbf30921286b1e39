//! Removing entries on every peer, and waiting for that.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let mesh = weft::Mesh::standalone("shop").start().await?;
//! # use std::time::Duration;
//! let users = mesh.cache::<String>("users")?;
//! users.invalidate("42").await?;
//! users.invalidate_prefix("guest:").await?;
//!
//! // A peer that has reached this token has applied both.
//! let token = mesh.token().await?;
//! mesh.reached(&token, Duration::from_secs(1)).await?;
//! # Ok(()) }
//! ```
//!
//! An [`Invalidate`] does not wait for other peers. Use a [`ConsistencyToken`] to make one reader
//! wait, or [`Acked`] to make the writer wait.

pub use weft_cache::InvalidPattern;
pub use weft_proto::wire::note::Priority;

pub use crate::mailbox::{AckEvent, AckEvents};
pub use crate::ops::{Ack, AckError, Acked, Acks, Invalidate, Lease, LeaseCall, Message, Missing};
pub use crate::publish::Publishing;
pub use crate::registry::KeyRequest;
pub use crate::types::{Behind, ConsistencyToken, InvalidScope, InvalidToken, PublishError, Scope};
