//! Operations on a namespace that work with or without a local cache: invalidations, leases,
//! messages and acknowledgements.

mod acks;
mod announce;
#[cfg(feature = "regions")]
mod forward;
mod invalidate;
mod lease;
mod message;
mod refusal;

pub(crate) use self::acks::query_acks;
pub use self::acks::{Ack, AckError, Acked, Acks, Missing};
pub use self::announce::AnnounceError;
pub(crate) use self::announce::{SilentPeers, acknowledged};
#[cfg(feature = "regions")]
pub(crate) use self::forward::forward;
pub use self::invalidate::Invalidate;
pub(crate) use self::invalidate::{NamespaceOrCache, Target};
pub use self::lease::{Lease, LeaseCall};
pub use self::message::Message;
pub(crate) use self::refusal::Refusal;
