//! Building blocks for a single-threaded service on top of replicated namespaces.
//!
//! An [`Extension`] gives such a service three things:
//!
//! - **A change feed.** It reports every change to the namespaces that it follows, whether a write,
//!   anti-entropy or expiry caused it, so the service can keep its own index of their entries.
//! - **Batched writes.** A [`WriteBatch`] has any size and is applied in order.
//! - **Channels** to the extensions of the same name on other peers. Messages are reliable, ordered
//!   and, on request, delivered only [after](After) the writes that preceded them.
//!
//! # Examples
//!
//! ```no_run
//! use std::collections::BTreeMap;
//! use std::task::Waker;
//!
//! use weft::extension::{ChangeKind, Entry};
//!
//! # async fn example(mesh: weft::Mesh, waker: Waker) -> Result<(), Box<dyn std::error::Error>> {
//! let prices = mesh.replicated::<Vec<u8>>("prices", weft::Raw).open().await?;
//! let mut extension = mesh.extension("price-index", waker)?;
//! let namespace = extension.follow(&prices);
//! let mut index: BTreeMap<Vec<u8>, Entry> = BTreeMap::new();
//!
//! // Each time the waker is called:
//! let update = extension.poll();
//! if update.is_lagged {
//!     index.clear();
//!     extension.scan(namespace, |entry, _| drop(index.insert(entry.key().to_vec(), entry)));
//! }
//! for change in update.changes {
//!     match change.kind {
//!         ChangeKind::Set(entry, _) => drop(index.insert(entry.key().to_vec(), entry)),
//!         ChangeKind::Removed(entry) => drop(index.remove(entry.key())),
//!         ChangeKind::Cleared => index.clear(),
//!         ChangeKind::Published { .. } => {}
//!     }
//! }
//! # Ok(()) }
//! ```

mod handle;
mod instance;
mod link;
mod route;
mod service;
mod shared;
mod update;

use std::time::Duration;

use weft_proto::wire::value::{VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX};

pub use self::handle::Extension;
pub(crate) use self::route::fuzz_relayed;
pub(crate) use self::service::ExtensionService;
pub(crate) use self::shared::ExtensionTable;
pub use self::update::{After, Event, ExtensionError, MemberId, Update};
pub use crate::replicated::feed::{Change, ChangeKind, Entry};
pub use crate::replicated::write_batch::{
    BatchMark, PUBLISH_BYTES_MAX, ReadPoint, SetOptions, WriteBatch,
};
pub use crate::reserved::{ELEMENT_PREFIX, HIDDEN_TAG};

/// The maximum size of a key.
pub const KEY_BYTES_MAX: usize = VALUE_KEY_BYTES_MAX;
/// The maximum combined size of a key and its value.
pub const ENTRY_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// The bytes charged to a namespace's size limit for each entry, besides its key, value and tags.
pub const ENTRY_OVERHEAD_BYTES: usize = crate::replicated::ENTRY_BYTES;
/// The maximum time to live, about 49 days.
pub const TTL_MAX: Duration = Duration::from_millis(u32::MAX as u64);
/// The maximum size of a message in [`Extension::send`].
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
