//! Findings: conditions that need an operator's attention, each with a stable code and a remedy.

pub mod code;
mod merge;
mod refusals;

use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use self::merge::merge_namespaces;
pub use self::refusals::LASTING;
pub(crate) use self::refusals::Refusals;

/// How much a [`Finding`] affects the mesh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", from = "String")]
#[non_exhaustive]
pub enum Severity {
    /// The mesh works, but could work better.
    Info,
    /// A peer or link is impaired, and the rest of the mesh works.
    #[default]
    Warning,
    /// A peer cannot do its work.
    Critical,
}

/// Reads a severity that a later release adds as a warning.
impl From<String> for Severity {
    fn from(name: String) -> Self {
        match name.as_str() {
            "info" => Self::Info,
            "critical" => Self::Critical,
            _ => Self::Warning,
        }
    }
}

/// A condition that needs an operator's attention.
///
/// `docs/operations/diagnostics.md` lists the codes. The text may contain names that other peers
/// chose, so escape it for the page or terminal that shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Finding {
    /// Identifies the kind of condition, such as `member_down`. Unlike the text, it does not change
    /// between releases.
    pub code: String,
    /// How much the condition affects the mesh.
    pub severity: Severity,
    /// The other peer that the condition concerns, or `None` if it concerns the reporting peer.
    pub peer: Option<String>,
    /// A description of the condition.
    pub message: String,
    /// The action that corrects it.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding about the reporting peer.
    pub fn new(
        code: &str,
        severity: Severity,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let (message, remedy) = (message.into(), remedy.into());
        Self { code: code.to_owned(), severity, peer: None, message, remedy }
    }

    /// Creates a finding from a warning of the form `message; remedy`. If the warning has no
    /// remedy, the finding refers to the troubleshooting guide.
    #[must_use]
    pub fn from_warning(code: &str, severity: Severity, warning: &str) -> Self {
        let (message, remedy) = warning.split_once("; ").unwrap_or((warning, SEE_GUIDE));
        Self::new(code, severity, message, remedy)
    }

    /// Names the other peer that the finding concerns.
    #[must_use]
    pub fn about(self, peer: impl Into<String>) -> Self {
        Self { peer: Some(peer.into()), ..self }
    }

    /// Returns the text in `Status::warnings`, which reverses [`from_warning`](Self::from_warning).
    pub(crate) fn warning(&self) -> String {
        if self.remedy == SEE_GUIDE { self.message.clone() } else { self.to_string() }
    }
}

const SEE_GUIDE: &str = "see docs/operations/troubleshooting.md";

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.message, self.remedy)
    }
}

/// The verdict on a peer or a mesh, which is decided by its most severe [`Finding`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Health {
    /// No finding is more severe than [`Severity::Info`].
    #[default]
    Healthy,
    /// The most severe finding is a [`Severity::Warning`].
    Degraded,
    /// A finding is [`Severity::Critical`].
    Unhealthy,
}

impl Health {
    /// Returns the verdict for these findings.
    pub fn of<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Self {
        match findings.into_iter().map(|finding| finding.severity).max() {
            None | Some(Severity::Info) => Self::Healthy,
            Some(Severity::Warning) => Self::Degraded,
            Some(Severity::Critical) => Self::Unhealthy,
        }
    }
}

/// Writes `healthy`, `degraded` or `unhealthy`.
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_severe_finding_decides_health() {
        let health = |severities: &[Severity]| {
            let finding = |&severity| Finding::new("code", severity, "message", "remedy");
            Health::of(&Vec::from_iter(severities.iter().map(finding)))
        };
        assert_eq!(health(&[]), Health::Healthy);
        assert_eq!(health(&[Severity::Info]), Health::Healthy);
        assert_eq!(health(&[Severity::Warning, Severity::Info]), Health::Degraded);
        assert_eq!(health(&[Severity::Critical, Severity::Warning]), Health::Unhealthy);
    }

    #[test]
    fn warning_keeps_its_text() {
        for text in ["the disk is full", "the disk is full; free some space; then retry"] {
            let finding = Finding::from_warning("code", Severity::Warning, text);
            assert_eq!((&*finding.message, &*finding.warning()), ("the disk is full", text));
        }
    }
}
