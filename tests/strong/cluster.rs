//! Starts voters and clients on loopback.

use std::path::PathBuf;
use std::time::Duration;

use tempfile::TempDir;
use weft::strong::raw::{Bytes, Query, Reply, Request};
use weft::strong::{Status, Strong};
use weft::{Mesh, MeshBuilder, Raw};
use weft_test_support::wait_until_async;

/// The timeout of calls and waits that must succeed, even on a loaded machine.
pub(crate) const DEADLINE: Duration = Duration::from_secs(60);
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three voters, in the order of [`NAMES`].
pub(crate) struct Cluster {
    pub(crate) voters: Vec<Mesh>,
    dir: TempDir,
}

impl Cluster {
    /// Starts the voters, and waits until their group is healthy.
    pub(crate) async fn start() -> Self {
        let mut cluster = Self { voters: Vec::new(), dir: temp_dir() };
        for index in 0..NAMES.len() {
            cluster.voters.push(cluster.start_voter(index).await);
        }
        cluster.healthy().await;
        cluster
    }

    /// Starts a stopped voter again, on a new port.
    pub(crate) async fn restart(&mut self, index: usize) {
        self.voters[index] = self.start_voter(index).await;
    }

    /// Starts a peer that is not a voter, and waits until it knows the group.
    pub(crate) async fn client(&self, name: &str) -> Mesh {
        let mesh = self.peer(name).start().await.expect("start a client");
        status_when(&mesh, |status| status.is_healthy).await;
        mesh
    }

    /// Waits until every voter finds the group healthy, and returns the index of the leader.
    pub(crate) async fn healthy(&self) -> usize {
        let mut leader = None;
        for voter in &self.voters {
            leader = status_when(voter, |status| status.is_healthy).await.leader;
        }
        NAMES.iter().position(|&name| Some(name) == leader.as_deref()).expect("a voter leads")
    }

    pub(crate) fn dir(&self, index: usize) -> PathBuf {
        self.dir.path().join(NAMES[index])
    }

    pub(crate) async fn stop(&self) {
        futures_util::future::join_all(self.voters.iter().map(Mesh::leave)).await;
    }

    fn peer(&self, name: &str) -> MeshBuilder {
        let running = self.voters.iter().filter(|voter| voter.is_running());
        peer(name).seeds(running.map(|voter| voter.status().addr.to_string()))
    }

    async fn start_voter(&self, index: usize) -> Mesh {
        let builder = self.peer(NAMES[index]).voters(NAMES).strong_dir(self.dir(index));
        builder.start().await.expect("start a voter")
    }
}

pub(crate) fn temp_dir() -> TempDir {
    tempfile::tempdir().expect("create a temporary directory")
}

/// Returns a builder for a peer on a free loopback port.
pub(crate) fn peer(name: &str) -> MeshBuilder {
    // Ports are reused, so a peer of another test may contact this one.
    let test = std::thread::current().id();
    let cluster = format!("strong-{}-{test:?}", std::process::id());
    Mesh::builder(cluster).name(name).bind(([127, 0, 0, 1], 0).into())
}

pub(crate) async fn standalone() -> Mesh {
    Mesh::standalone("strong").start().await.expect("start a standalone mesh")
}

/// Opens the namespace `numbers`.
pub(crate) fn numbers(mesh: &Mesh) -> Strong<u64> {
    mesh.strong("numbers", Raw).timeout(DEADLINE).build().expect("open the namespace")
}

pub(crate) async fn read(numbers: &Strong<u64>, key: &str) -> Option<u64> {
    numbers.get(key).await.expect("read a number").map(|found| found.value)
}

pub(crate) async fn status_when(mesh: &Mesh, is_done: impl Fn(&Status) -> bool) -> Status {
    let mut status = Status::default();
    wait_until_async("the group has the expected status", DEADLINE, async || {
        status = mesh.strong_client().status().await.expect("get the status");
        is_done(&status)
    })
    .await;
    status
}

/// Waits until the lock `name` has `count` waiters.
pub(crate) async fn wait_for_waiters(mesh: &Mesh, name: &'static str, count: u64) {
    let query = Request::Query(Query::Lock { name: Bytes::from(name), after: None });
    wait_until_async("the lock has its waiters", DEADLINE, async || {
        let reply = mesh.strong_client().call(query.clone(), DEADLINE).await;
        matches!(reply, Ok(Reply::Lock(_, waiters)) if waiters == count)
    })
    .await;
}

/// Awaits a future that has no timeout of its own.
pub(crate) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future).await.expect("the future completes")
}
