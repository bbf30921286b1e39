//! The settings of this peer's voter, and its part of the peer's summary.

use std::path::PathBuf;

use weft_strong::{Metrics, Role, VoterConfig};

use super::check_voters;
use super::disk::{Disk, OpenError};
use crate::finding::{Finding, Severity, code};

/// The voter settings of a [`MeshBuilder`](crate::MeshBuilder).
#[derive(Clone, Debug, Default)]
pub(crate) struct VoterSettings {
    pub(crate) voters: Vec<String>,
    pub(crate) dir: Option<PathBuf>,
}

impl VoterSettings {
    /// Checks the settings and opens the directory. Returns `None` if this peer is not a voter.
    pub(crate) async fn open(
        self,
        name: &str,
        is_standalone: bool,
    ) -> Result<Option<(VoterConfig, Disk)>, OpenError> {
        let Self { voters, dir } = self;
        let mistake = |text: &str| Err(OpenError::Settings(text.to_owned()));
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
        check_voters(name, &voters).map_err(OpenError::Settings)?;
        if is_standalone && voters.len() > 1 {
            return mistake(
                "a standalone mesh cannot reach other voters; list only this peer, or use \
                 `Mesh::builder`",
            );
        }
        let (disk, stored) = Disk::open(dir, name.to_owned()).await?;
        let name = name.to_owned();
        Ok(Some((VoterConfig { name, voters, stored, ..VoterConfig::default() }, disk)))
    }
}

pub(crate) struct VoterReport {
    pub(crate) role: &'static str,
    pub(crate) figures: Vec<(&'static str, u64)>,
    pub(crate) finding: Option<Finding>,
}

impl VoterReport {
    /// Returns `None` if this peer is not a voter.
    pub(super) fn new(metrics: Metrics) -> Option<Self> {
        let voter = metrics.voter?;
        let figures = vec![
            ("term", voter.term),
            ("applied", voter.applied),
            ("keys", voter.usage.keys),
            ("used_bytes", voter.usage.bytes),
            ("lock_requests", voter.usage.lock_requests),
        ];
        // A voter that has stopped no longer knows its state.
        let figures = if voter.role == Role::Stopped { Vec::new() } else { figures };
        let finding = voter.problem.map(|problem| {
            let warning = format!("this peer's voter: {problem}");
            Finding::from_warning(code::VOTER, Severity::Warning, &warning)
        });
        Some(Self { role: voter.role.label(), figures, finding })
    }
}
