//! The path from an application call to the event loop: the bounded publish queue, and
//! backpressure when it is full.

mod change;
mod entry_options;
mod publisher;
mod publishing;
mod queue;

pub(crate) use self::change::{Change, Changed, Expected};
pub use self::entry_options::EntryOptions;
pub(crate) use self::publisher::{Membership, Publisher};
pub use self::publishing::Publishing;
pub(crate) use self::publishing::{Call, Portion};
pub(crate) use self::queue::Room;
pub(crate) use self::queue::{Outgoing, Place, PublishQueue, Slots, WRITES_PATIENCE};
