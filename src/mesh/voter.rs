//! Connects the voter of strong mode to the mesh's startup errors and summary.

use super::{Mesh, StartError};
use crate::inspect::RoleSummary;
use crate::services::{StrongHost, VoterError};

impl Mesh {
    pub(crate) fn strong_host(&self) -> &StrongHost {
        &self.inner.strong
    }

    /// Adds the role and any problem of this peer's voter to its summary.
    pub(crate) fn annotate_voter(&self) {
        let report = self.inner.strong.voter_reporter();
        let annotation = self.inspector().annotate(move |summary| {
            let Some(voter) = report() else { return };
            summary.roles.push(RoleSummary::new("raft", voter.role, &voter.figures));
            summary.findings.extend(voter.finding);
        });
        self.inner.voter_annotation.get_or_init(|| annotation);
    }
}

impl From<VoterError> for StartError {
    fn from(error: VoterError) -> Self {
        match error {
            VoterError::Settings(text) => Self::Voters(text),
            VoterError::Directory(error) => Self::StrongDir(error),
            VoterError::Thread(error) => Self::Thread(error),
        }
    }
}
