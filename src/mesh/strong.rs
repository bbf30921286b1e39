//! The entry points of strong mode, and the startup of a voter.

use std::path::PathBuf;

use weft_strong::VoterConfig;

use super::{Mesh, StartError};
use crate::finding::code;
use crate::inspect::RoleSummary;
use crate::strong::{
    Client, Disk, Election, Lock, Metrics, OpenError, StrongBuilder, check_voters,
};
use crate::types::Codec;
use crate::view::{Finding, Severity};

/// The voter settings of a [`MeshBuilder`](super::MeshBuilder).
#[derive(Clone, Debug, Default)]
pub(super) struct VoterSettings {
    pub(super) voters: Vec<String>,
    pub(super) dir: Option<PathBuf>,
}

impl VoterSettings {
    /// Checks the settings and opens the directory. Returns `None` if this peer is not a voter.
    pub(super) async fn open(
        self,
        name: &str,
        is_standalone: bool,
    ) -> Result<Option<(VoterConfig, Disk)>, StartError> {
        let Self { voters, dir } = self;
        let mistake = |text: &str| Err(StartError::Voters(text.to_owned()));
        let dir = match dir {
            None if voters.is_empty() => return Ok(None),
            None => return mistake("a voter needs a directory for its log; set `strong_dir`"),
            Some(_) if voters.is_empty() => {
                return mistake(
                    "`strong_dir` is set without `voters`; list them, including this peer",
                );
            }
            Some(dir) => dir,
        };
        check_voters(name, &voters).map_err(StartError::Voters)?;
        if is_standalone && voters.len() > 1 {
            return mistake(
                "a standalone mesh cannot reach other voters; list only this peer, or use \
                 `Mesh::builder`",
            );
        }
        let (disk, stored) =
            Disk::open(dir, name.to_owned()).await.map_err(|error| match error {
                OpenError::Directory(error) => StartError::StrongDir(error),
                OpenError::Thread(error) => StartError::Thread(error),
            })?;
        let name = name.to_owned();
        Ok(Some((VoterConfig { name, voters, stored, ..VoterConfig::default() }, disk)))
    }
}

impl Mesh {
    #[cfg(feature = "sim")]
    pub(crate) fn strong_host(&self) -> &crate::strong::Host {
        &self.inner.strong
    }

    /// Adds the role and any problem of this peer's voter to its summary.
    pub(crate) fn annotate_voter(&self) {
        let metrics = self.inner.strong.metrics_reader();
        let annotation = self.inspector().annotate(move |summary| {
            let Some(voter) = metrics().and_then(|metrics| metrics.voter) else { return };
            let figures = [
                ("term", voter.term),
                ("applied", voter.applied),
                ("keys", voter.usage.keys),
                ("used_bytes", voter.usage.bytes),
                ("lock_requests", voter.usage.lock_requests),
            ];
            // A voter that has stopped no longer knows its state.
            let figures = if voter.role == weft_strong::Role::Stopped { &[] } else { &figures[..] };
            summary.roles.push(RoleSummary::new("raft", voter.role.label(), figures));
            summary.findings.extend(voter.problem.map(|problem| {
                let warning = format!("this peer's voter: {problem}");
                Finding::from_warning(code::VOTER, Severity::Warning, &warning)
            }));
        });
        self.inner.voter_annotation.get_or_init(|| annotation);
    }

    /// Returns a builder for a namespace of [linearizable values](crate::strong::Strong).
    ///
    /// The mesh needs [voters](super::MeshBuilder::voters), unless it is standalone. The group
    /// stores only bytes, so all readers need a `codec` that can decode what the writers encode.
    pub fn strong<V>(&self, namespace: &str, codec: impl Codec<V>) -> StrongBuilder<V>
    where
        V: Clone + Send + Sync + 'static,
    {
        self.inner.strong.client().strong(namespace, codec)
    }

    /// Returns a request for the [distributed lock](Lock) `name`, which has 1 to 1,024 bytes.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        self.inner.strong.client().lock(name)
    }

    /// Returns the [election](Election) `name`, which has 1 to 1,024 bytes.
    pub fn election(&self, name: impl AsRef<[u8]>) -> Election {
        self.inner.strong.client().election(name)
    }

    /// Returns this peer's client of the strong-mode group, for status, backups and raw requests.
    ///
    /// On a peer that is not a voter, the first use of strong mode starts the thread `weft-strong`.
    #[must_use]
    pub fn strong_client(&self) -> Client {
        self.inner.strong.client().clone()
    }

    /// Returns this peer's strong-mode counters, or `None` if it is not a voter and has not used
    /// strong mode.
    #[must_use]
    pub fn strong_metrics(&self) -> Option<Metrics> {
        self.inner.strong.metrics()
    }
}
