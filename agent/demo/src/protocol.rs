//! Interface between the demo's parent process and its peers: arguments, commands, reports and
//! file names.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Command-line arguments with which `weft demo` starts each of its peers.
#[derive(Clone, Debug, clap::Args)]
pub struct PeerArgs {
    /// The peer's name.
    #[arg(long)]
    pub(crate) name: String,
    /// The mesh's name.
    #[arg(long)]
    pub(crate) cluster: String,
    /// Where to listen.
    #[arg(long)]
    pub(crate) bind: SocketAddr,
    /// Another peer's address; none for the first.
    #[arg(long)]
    pub(crate) seed: Option<String>,
    /// How many members there will be.
    #[arg(long)]
    pub(crate) peers: usize,
    /// The demo's directory.
    #[arg(long)]
    pub(crate) dir: PathBuf,
    /// Number of this process in the demo, from 0; names its journals.
    #[arg(long)]
    pub(crate) life: u64,
    /// How many keys there are.
    #[arg(long)]
    pub(crate) keys: u32,
    /// Skew of the key stream.
    #[arg(long)]
    pub(crate) zipf: f64,
    /// Dense trace to use instead.
    #[arg(long)]
    pub(crate) trace: Option<PathBuf>,
    /// Where in the trace to begin.
    #[arg(long, default_value_t = 0)]
    pub(crate) trace_offset: usize,
    /// Writes per second.
    #[arg(long)]
    pub(crate) rate: u32,
    /// Write single keys, without intents, repeats or expiry, which could hide a fault from a test
    /// of delivery.
    #[arg(long)]
    pub(crate) delivery_only: bool,
    /// Seed of the key stream.
    #[arg(long)]
    pub(crate) random: u64,
    /// Bind an address that others reach, without a key: for hosts of a test's own.
    #[arg(long)]
    pub(crate) insecure: bool,
    /// Bytes of socket buffer to ask for.
    #[arg(long)]
    pub(crate) socket_buffer: Option<usize>,
}

/// A peer's status, sent to the parent as one line of JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// The peer's listen address.
    pub(crate) addr: String,
    /// Number of live members that the peer sees, including itself.
    pub(crate) alive: usize,
    /// Monotonic time from which the peer must apply all new records, or `None` until it has
    /// joined.
    pub(crate) owed_from: Option<u64>,
    /// Number of published invalidations.
    pub(crate) published: u64,
    /// Whether the workload is running.
    pub(crate) publishing: bool,
    /// Number of cached keys compared with the store, once `check` has run.
    pub(crate) checked: Option<u64>,
    /// The store's values for the keys whose cached value is stale.
    pub(crate) stale: Vec<u64>,
    /// A fatal error of the peer.
    pub(crate) error: Option<String>,
}

/// A command from the parent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerCommand {
    /// Start the workload.
    Start,
    /// Stop the workload.
    Stop,
    /// Compare the cache with the store.
    Check,
    /// Leave the mesh and exit.
    Quit,
}

impl PeerCommand {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Check => "check",
            Self::Quit => "quit",
        }
    }

    pub(crate) fn parse(line: &str) -> Option<Self> {
        [Self::Start, Self::Stop, Self::Check, Self::Quit]
            .into_iter()
            .find(|command| command.as_str() == line.trim())
    }
}

/// Paths of the files in the demo's directory, shared by the parent and the peers.
#[derive(Clone, Debug)]
pub(crate) struct Files(pub(super) PathBuf);

impl Files {
    pub(crate) fn published(&self, process: u64) -> PathBuf {
        self.0.join(format!("{process}.published"))
    }
    pub(crate) fn applied(&self, process: u64) -> PathBuf {
        self.0.join(format!("{process}.applied"))
    }
    pub(crate) fn log(&self, process: u64) -> PathBuf {
        self.0.join(format!("{process}.log"))
    }
    pub(crate) fn store(&self) -> PathBuf {
        self.0.join("store")
    }
    pub(crate) fn trace(&self) -> PathBuf {
        self.0.join("trace")
    }

    /// Removes an orphaned peer's files. The last peer also removes the shared files and the
    /// directory.
    pub(crate) fn remove_orphaned(&self, process: u64) {
        for file in [self.published(process), self.applied(process), self.log(process)] {
            fs::remove_file(file).ok();
        }
        let Ok(entries) = fs::read_dir(&self.0) else { return };
        let shared = [self.store(), self.trace()];
        if entries.flatten().all(|entry| shared.contains(&entry.path())) {
            for file in shared {
                fs::remove_file(file).ok();
            }
            fs::remove_dir(&self.0).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Store;

    #[test]
    fn commands_round_trip_as_text() {
        for command in
            [PeerCommand::Start, PeerCommand::Stop, PeerCommand::Check, PeerCommand::Quit]
        {
            assert_eq!(PeerCommand::parse(&format!("{}\n", command.as_str())), Some(command));
        }
        assert_eq!(PeerCommand::parse("dance"), None);
    }

    #[test]
    fn last_orphan_removes_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let files = Files(root.path().join("demo"));
        fs::create_dir(&files.0).unwrap();
        for process in [0, 1] {
            fs::write(files.published(process), "").unwrap();
            fs::write(files.applied(process), "").unwrap();
        }
        Store::create(&files.store(), 1).unwrap();

        files.remove_orphaned(0);
        assert!(files.applied(1).exists() && files.store().exists());
        files.remove_orphaned(1);
        assert!(!files.0.exists());
    }

    #[test]
    fn orphan_keeps_unrelated_files() {
        let root = tempfile::tempdir().unwrap();
        let files = Files(root.path().to_owned());
        fs::write(root.path().join("precious"), "").unwrap();
        files.remove_orphaned(0);
        assert!(root.path().join("precious").exists());
    }
}
