//! The IDs of stream entries.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A time in Unix milliseconds, and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StreamId {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
}

impl StreamId {
    pub(crate) const MIN: Self = Self::from_number(0);
    pub(crate) const MAX: Self = Self::from_number(u128::MAX);

    pub(crate) fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::from_number)
    }

    pub(crate) fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::from_number)
    }

    pub(crate) const fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self::from_number(u128::from_be_bytes(bytes.try_into().ok()?)))
    }

    const fn number(self) -> u128 {
        (self.ms as u128) << u64::BITS | self.seq as u128
    }

    const fn from_number(number: u128) -> Self {
        Self { ms: (number >> u64::BITS) as u64, seq: number as u64 }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.seq)
    }
}
