//! The health of a running peer. Unlike readiness, it follows the current state of the mesh.

use super::Mesh;
use crate::finding::code;
use crate::view::{Finding, Health, HealthRules, InvalidHealthRules, Severity};

/// A verdict with its reasons, returned by [`Mesh::health`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HealthReport {
    /// The verdict, which the most severe finding decides.
    pub status: Health,
    /// The peer's findings, most severe first. A healthy peer can have informational ones.
    pub findings: Vec<Finding>,
}

impl Mesh {
    /// Returns the health of this peer and of the mesh as this peer sees it.
    ///
    /// The peer is degraded while, for example, a member is suspect or down, or a link to another
    /// region is disconnected. It is unhealthy while it refuses requests for a lasting reason, such
    /// as a full replica or a strong group without a majority, and while its waits for other regions
    /// keep violating the [rules](super::MeshBuilder::health_rules).
    ///
    /// Use this for alerts. Route traffic by [`gates`](Self::gates) instead, because one fault can
    /// affect the health of every peer. Like the [status](Self::status), the result can be up to a
    /// second old.
    ///
    /// # Examples
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let mesh = weft::Mesh::standalone("shop").start().await?;
    /// let health = mesh.health();
    /// for finding in &health.findings {
    ///     println!("{}: {finding}", finding.code);
    /// }
    /// assert_eq!(health.status, weft::Health::Healthy);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn health(&self) -> HealthReport {
        let mut findings = self.inspector().local().findings;
        let shared = self.inner.running.as_ref().map(|running| &running.shared);
        if shared.is_some_and(|shared| shared.is_stopped() && !shared.has_failed()) {
            let (message, remedy) = ("this peer has left the mesh", "start a new peer to rejoin");
            findings.insert(0, Finding::new(code::LEFT, Severity::Critical, message, remedy));
        }
        HealthReport { status: Health::of(&findings), findings }
    }

    /// Returns the [health rules](super::MeshBuilder::health_rules) in effect.
    #[must_use]
    pub fn health_rules(&self) -> HealthRules {
        *self.inner.source.health_rules()
    }

    /// Replaces the [health rules](super::MeshBuilder::health_rules).
    ///
    /// # Errors
    ///
    /// Returns [`InvalidHealthRules`] and keeps the current rules if the success rate is not
    /// between 0 and 1.
    pub fn set_health_rules(&self, rules: HealthRules) -> Result<(), InvalidHealthRules> {
        rules.validate()?;
        *self.inner.source.health_rules() = rules;
        Ok(())
    }
}
