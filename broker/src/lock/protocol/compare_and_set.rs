//! Locks on a key-value bucket that has revisions, conditional writes and a time to live.
//!
//! Every operation reads the key, and then writes at the revision that it read. Remembering the
//! revision would save the read, but a renewal whose reply is lost would make it wrong.

use weft::broker::BrokerError;

use super::server::{Claim, Server};

/// How often an operation starts again after a conflict, before it counts as a transient failure.
/// For a holder, only its own delayed writes can conflict.
const ATTEMPTS_MAX: usize = 8;

/// The latest write of a key. The default stands for a key that has none, or whose write expired.
#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    pub(crate) revision: u64,
    /// `None` after a deletion.
    pub(crate) owner: Option<Vec<u8>>,
}

/// A bucket whose revisions increase across all keys and are never reused.
pub(crate) trait Bucket {
    async fn read(&self, name: &[u8]) -> Result<Entry, BrokerError>;

    /// Sets or deletes the owner if the key is at the `expected` revision. Returns the new
    /// revision, or `None` after a conflict.
    async fn write(
        &self,
        name: &[u8],
        owner: Option<&str>,
        expected: u64,
    ) -> Result<Option<u64>, BrokerError>;
}

pub(crate) struct CompareAndSet<B>(pub(crate) B);

impl<B: Bucket> CompareAndSet<B> {
    /// Writes `owner` if the claim has the lock, or if the lock is free and `takes_free` is set.
    /// Returns the new revision if it did.
    async fn replace(
        &self,
        claim: &Claim,
        owner: Option<&str>,
        takes_free: bool,
    ) -> Result<Option<u64>, BrokerError> {
        for _ in 0..ATTEMPTS_MAX {
            let entry = self.0.read(&claim.name).await?;
            if !entry.owner.map_or(takes_free, |current| current == claim.owner.as_bytes()) {
                return Ok(None);
            }
            if let Some(revision) = self.0.write(&claim.name, owner, entry.revision).await? {
                return Ok(Some(revision));
            }
        }
        Err(BrokerError::unavailable("the lock changed during every attempt; try again"))
    }
}

impl<B: Bucket> Server for CompareAndSet<B> {
    async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError> {
        self.replace(claim, Some(&claim.owner), true).await
    }

    async fn renew(&self, claim: &Claim) -> Result<bool, BrokerError> {
        Ok(self.replace(claim, Some(&claim.owner), false).await?.is_some())
    }

    async fn release(&self, claim: &Claim) -> Result<(), BrokerError> {
        self.replace(claim, None, false).await.map(drop)
    }
}
