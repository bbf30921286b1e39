//! Meshes, sinks and locks on a NATS cluster and a Redis Cluster, while the server in use fails.
//!
//! The servers keep their default failure detection, so these tests mostly wait. They are ignored
//! except in the suite `clusters`.

mod locks;
mod meshes;
pub(crate) mod nats;
mod redis;
mod sinks;
mod writer;

use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use weft_test_support::wait_until_async;

use crate::deployment::Deployment;
use crate::suite::TIMEOUT;

/// Declares a test for each fault that `$scenario` must survive.
macro_rules! faults {
    ($scenario:ident: $($test:ident = $fault:ident),+) => {
        mod $scenario {$(
            #[tokio::test]
            #[ignore = "waits for a failover"]
            async fn $test() {
                super::$scenario(super::Fault::$fault).await;
            }
        )+}
    };
}
use faults;

#[derive(Clone, Copy)]
enum Fault {
    /// SIGKILL, and a restart once the clients work without the server.
    Killed,
    /// SIGSTOP, and SIGCONT once the clients work without the server.
    Frozen,
    /// SIGSTOP, and SIGCONT as soon as the server has a successor. It then serves the waiting
    /// requests before it learns of that.
    Deposed,
    /// SIGKILL, and a restart before the cluster notices, as under a supervisor.
    Restarted,
}

/// The servers of a cluster, of which at most one has failed.
pub(crate) struct Nodes {
    all: Vec<Deployment>,
    failed: Option<(usize, Fault)>,
}

impl Nodes {
    pub(crate) fn live(&self) -> impl Iterator<Item = &Deployment> {
        let is_live = |index| self.failed.is_none_or(|(failed, _)| failed != index);
        self.all.iter().enumerate().filter_map(move |(index, node)| is_live(index).then_some(node))
    }

    /// Returns the hosts of a URL: the first three servers, starting with the one at `first`.
    fn hosts(&self, first: usize) -> String {
        [0, 1, 2].map(|step| self.all[(first + step) % 3].server.addr().to_string()).join(",")
    }

    fn fail(&mut self, index: usize, fault: Fault) {
        self.failed = Some((index, fault));
        match fault {
            Fault::Killed | Fault::Restarted => self.all[index].server.kill(),
            Fault::Frozen | Fault::Deposed => self.all[index].server.pause(),
        }
    }

    fn recover(&mut self) {
        match self.failed.take().expect("a server has failed") {
            (index, Fault::Killed | Fault::Restarted) => self.all[index].server.restart(),
            (index, Fault::Frozen | Fault::Deposed) => self.all[index].server.resume(),
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for Deployment { server, .. } in self.all.iter().filter(|_| std::thread::panicking()) {
            eprintln!("Log of {}:\n{}", server.addr(), server.log());
        }
    }
}

trait Cluster {
    fn nodes(&mut self) -> &mut Nodes;
    /// Returns whether another server has taken over the data of the failed one at `index`.
    async fn has_replaced(&self, index: usize) -> bool;
    /// Returns whether all servers are members, and all replicas are up to date.
    async fn is_complete(&self) -> bool;

    /// Fails the server at `index`, waits for its successor and brings it back. `advance` waits
    /// for the clients to make progress, which they must do in each of these stages.
    async fn fail_over(&mut self, index: usize, fault: Fault, advance: impl AsyncFn(&Self)) {
        self.nodes().fail(index, fault);
        let replaced =
            || poll("the server has a successor", async || self.has_replaced(index).await);
        match fault {
            Fault::Killed | Fault::Frozen => {
                let start = Instant::now();
                let resumed = advance(self).map(|()| start.elapsed());
                println!("resumed after {:.1?}", tokio::join!(replaced(), resumed).1);
                advance(self).await;
            }
            Fault::Deposed => replaced().await,
            Fault::Restarted => {}
        }
        self.recover(advance).await;
    }

    async fn recover(&mut self, advance: impl AsyncFn(&Self)) {
        self.nodes().recover();
        tokio::join!(self.wait_until_complete(), advance(self));
        advance(self).await;
    }

    async fn wait_until_complete(&self) {
        poll("the cluster is complete", async || self.is_complete().await).await;
    }
}

/// Waits for a condition that is too expensive to check a hundred times a second.
async fn poll(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    wait_until_async(description, TIMEOUT, async || {
        tokio::time::sleep(Duration::from_millis(250)).await;
        condition().await
    })
    .await;
}
