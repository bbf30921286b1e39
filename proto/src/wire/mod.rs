//! The wire format: packets, sections, record batches and encryption.
//!
//! `proto/WIRE.md` is the specification. Code and tests cite its rules as `W-1`, `W-2` and so on.
//! The codecs keep no protocol state and validate every length before using it.

pub mod batch;
pub mod bytes;
pub mod intent;
pub mod lease;
pub mod note;
pub mod packet;
pub mod patch;
pub mod push;
pub mod record;
pub mod seal;
pub mod section;
pub mod value;
