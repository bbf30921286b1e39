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
pub use self::publishing::{Call, Portion, Publishing};
pub use self::queue::Room;
pub(crate) use self::queue::{
    Closed, Outgoing, Place, PublishQueue, Slots, TryReserveError, WRITES_PATIENCE,
};
