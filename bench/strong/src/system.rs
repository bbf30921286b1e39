//! The interface that the workloads use, and that Weft and etcd both implement.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

/// The lock that the workloads compete for.
pub(crate) const LOCK: &str = "bench";
/// Longer than any measurement, so that no lock needs a renewal.
pub(crate) const LOCK_TTL_SECONDS: u64 = 120;

/// The name and the addresses of one server.
pub(crate) struct Member {
    pub(crate) name: &'static str,
    pub(crate) client_addr: SocketAddr,
    pub(crate) peer_addr: SocketAddr,
}

/// Describes how to run a system's servers.
pub(crate) trait System {
    const NAME: &str;
    type Client: Client;

    /// Returns the command that starts or restarts `member`, with its data in `dir`.
    fn command(&self, member: &Member, members: &[Member], dir: &Path) -> Command;

    /// Connects `count` clients to one server, in the way that suits the protocol best.
    async fn connect(&self, addr: SocketAddr, count: usize) -> Result<Vec<Self::Client>>;
}

/// A client with one request in flight at a time.
pub(crate) trait Client: Send + 'static {
    /// Returns once the value is durable on a majority.
    fn put(&mut self, key: &str, value: &str) -> impl Future<Output = Result<()>> + Send;

    /// Reads linearizably.
    fn get(&mut self, key: &str) -> impl Future<Output = Result<Option<String>>> + Send;

    /// Returns once this client holds [`LOCK`].
    async fn lock(&mut self) -> Result<()>;

    async fn unlock(&mut self) -> Result<()>;

    /// Returns whether the server of this client, which is `member`, leads the group.
    async fn is_leader(&mut self, member: &Member) -> Result<bool>;
}
