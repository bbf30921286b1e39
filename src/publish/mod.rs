//! The path from an application call to the event loop: the bounded publish queue, and
//! backpressure when it is full.

mod backpressure;
mod change;
mod entry_options;
mod outcome;
mod publisher;
mod queue;
mod riders;

pub use self::backpressure::Publishing;
pub(crate) use self::backpressure::{Call, Portion};
pub(crate) use self::change::{Addition, Change, Expected};
pub use self::entry_options::EntryOptions;
pub(crate) use self::outcome::{Published, WriteOutcome};
pub(crate) use self::publisher::{FeedQueue, Membership, Publisher};
pub(crate) use self::queue::{
    ALLOCATION_BYTES, CapacityWait, Entry, OtherKey, Outgoing, PublishQueue, RUN_KEYS_MAX, Slots,
    WRITE_DRAIN_TIMEOUT, WakeFor, WriteSlot,
};
pub(crate) use self::riders::{RIDER_BYTES_MAX, Riders};
