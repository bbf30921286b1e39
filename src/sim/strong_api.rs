//! Strong mode on simulated peers.

#[cfg(feature = "planted")]
use weft_strong::Bug;
use weft_strong::{Config, Metrics, Tuning, VoterConfig, check_voters};

use super::disk::Disk;
use super::options::PeerAt;
use super::world::Sim;
use crate::strong::{Client, Service};

/// Options for [`Sim::start_strong`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StrongOptions {
    /// The first voters, including this peer. If it is empty, the peer is only a client.
    pub voters: Vec<String>,
    /// The sizes of checkpoints and snapshots.
    pub tuning: Tuning,
    /// The bug to inject into this process. None by default.
    #[cfg(feature = "planted")]
    pub bug: Option<Bug>,
}

impl Sim {
    /// Makes a peer a voter, like [`MeshBuilder::voters`](crate::MeshBuilder::voters).
    ///
    /// Its directory is on the host's [`Disk`]. To restart a voter, start a process with the same
    /// name on the same host, and call this method again.
    ///
    /// # Panics
    /// Panics in the same cases as [`start_strong`](Self::start_strong).
    ///
    /// # Examples
    ///
    /// A counter stays exact on a bad network, and survives the loss of a voter:
    ///
    /// ```
    /// use weft::strong::{Error, Strong};
    ///
    /// async fn increment(counters: &Strong<u64>) -> Result<(), Error> {
    ///     let old = counters.get("visits").await?;
    ///     let (count, revision) = old.map_or((0, 0), |old| (old.value, old.revision));
    ///     counters.compare_and_swap("visits", revision, &(count + 1)).await.map(drop)
    /// }
    ///
    /// let mut sim = weft::sim::Sim::new(7);
    /// let voters = ["a", "b", "c"].map(|name| sim.start(name));
    /// for peer in voters {
    ///     sim.start_voter(peer, &["a", "b", "c"]);
    /// }
    /// let app = sim.start("app");
    /// let counters = sim.strong_client(app).strong::<u64>("counters", weft::Raw).build()?;
    /// sim.block_on(increment(&counters))?;
    ///
    /// sim.links_mut().loss = 0.1;
    /// sim.crash(voters[0]);
    /// for _ in 0..9 {
    ///     sim.block_on(increment(&counters))?;
    /// }
    /// assert_eq!(sim.block_on(counters.get("visits"))?.map(|new| new.value), Some(10));
    /// # Ok::<(), Error>(())
    /// ```
    pub fn start_voter(&mut self, peer: PeerAt, voters: &[&str]) {
        let voters = voters.iter().map(|&name| name.to_owned()).collect();
        self.start_strong(peer, StrongOptions { voters, ..StrongOptions::default() });
    }

    /// Starts strong mode on a peer with the given options.
    ///
    /// # Panics
    /// Panics if the peer has stopped or already uses strong mode, if the list of voters is
    /// invalid, or if the host's disk belongs to a voter of another name.
    pub fn start_strong(&mut self, peer: PeerAt, options: StrongOptions) {
        assert!(
            self.processes[peer.0].strong.is_none(),
            "the peer already uses strong mode; start its voter before requesting its client"
        );
        assert!(self.is_alive(peer), "the peer has stopped");
        self.wake(peer);
        let mut config = Config { seed: self.rng.bits(), ..Config::default() };
        #[cfg(feature = "planted")]
        {
            config.bug = options.bug;
        }
        let StrongOptions { voters, tuning, .. } = options;
        if voters.len() == 1 && self.hosts() == 1 {
            // It would wait for the default seeds, which are hosts that may never exist.
            self.processes[peer.0].seeds.clear();
            self.resolve_seeds(peer);
        }
        let (host, node) = (self.host(peer), self.node(peer));
        let name = node.members().find(|(member, _)| member.origin() == node.origin());
        let name = name.expect("a peer is its own member").0.name.to_string();
        let (mut disk, is_voter) = (None, !voters.is_empty());
        if is_voter {
            check_voters(&name, &voters).expect("invalid list of voters");
            let stored = self.disk_mut(host).open();
            assert!(
                stored.identity.as_ref().is_none_or(|identity| identity.member.name == name),
                "the disk of host {host} belongs to another voter; wipe it first"
            );
            config.voter = Some(VoterConfig { name, voters, stored, tuning });
            disk = self.disks.remove(&host);
        }
        let process = &mut self.processes[peer.0];
        process.mesh.strong_host().start_with(config, None).expect("cannot start strong mode");
        process.adopt_strong(disk);
        if is_voter {
            process.mesh.annotate_voter();
        }
    }

    /// Returns a peer's strong-mode client, like
    /// [`Mesh::strong_client`](crate::Mesh::strong_client).
    ///
    /// Its futures complete only while virtual time advances; see [`block_on`](Self::block_on).
    ///
    /// # Panics
    /// Panics if the peer has stopped.
    pub fn strong_client(&mut self, peer: PeerAt) -> Client {
        self.processes[peer.0].adopt_strong(None);
        if self.processes[peer.0].strong.is_none() {
            self.start_strong(peer, StrongOptions::default());
        }
        self.processes[peer.0].mesh.strong_client()
    }

    /// Returns a peer's counters, like [`Mesh::strong_metrics`](crate::Mesh::strong_metrics).
    #[must_use]
    pub fn strong_metrics(&self, peer: PeerAt) -> Option<Metrics> {
        self.processes[peer.0].strong.as_ref()?.service.as_ref().map(Service::metrics)
    }

    /// Returns the disk of a host, for injecting faults.
    ///
    /// # Panics
    /// Panics if there is no such host.
    pub fn disk_mut(&mut self, host: usize) -> &mut Disk {
        assert!(host < self.hosts(), "there is no host {host}");
        let peer = self.live().find(|&peer| self.host(peer) == host);
        // The caller may end a stall, which makes a write due.
        peer.into_iter().for_each(|peer| self.wake(peer));
        let thread = peer.and_then(|peer| self.processes[peer.0].strong.as_mut());
        thread
            .and_then(|thread| thread.disk.as_mut())
            .unwrap_or_else(|| self.disks.entry(host).or_insert_with(|| Disk::new(self.rng.fork())))
    }
}
