//! The file format that cache snapshots and replica snapshots share.

pub(crate) mod atomic_file;
pub(crate) mod blocks;

pub(crate) use self::blocks::{
    BLOCK_BYTES, Blocks, Format, Owner, Trailer, corrupt, invalid, put_block,
};
