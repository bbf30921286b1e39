//! The operations that a lock server provides.

use weft::broker::BrokerError;

/// One request's claim to a lock.
#[derive(Clone, Debug)]
pub(crate) struct Claim {
    pub(crate) name: Vec<u8>,
    /// A random ID that no other request uses, not even one from the same process.
    pub(crate) owner: String,
}

/// A connection to a server that frees each lock a fixed time after its last write.
///
/// A call that fails or is cancelled may still take effect, at any later time.
pub(crate) trait Server {
    /// Takes the lock and returns a new token, unless another owner has it. The owner itself can
    /// take it again, which recovers from a lost reply.
    async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError>;

    /// Restarts the time to live. Returns `false` if the owner does not have the lock.
    async fn renew(&self, claim: &Claim) -> Result<bool, BrokerError>;

    /// Frees the lock if the owner has it.
    async fn release(&self, claim: &Claim) -> Result<(), BrokerError>;

    /// Returns the server's host and port, if a failover changes them.
    fn primary(&self) -> Option<&(String, u16)> {
        None
    }
}
