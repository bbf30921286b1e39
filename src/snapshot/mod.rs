//! The file format that cache snapshots and replica snapshots share.

pub mod atomic_file;
pub(crate) mod blocks;
mod saved_file;

pub(crate) use self::blocks::{
    BLOCK_BYTES, Blocks, Format, Owner, Trailer, corrupt, invalid, put_block,
};
pub(crate) use self::saved_file::SavedFile;
