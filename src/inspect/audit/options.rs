//! The settings of an audit.

use std::time::Duration;

use weft_proto::id::Namespace;

use super::message::NAMESPACES_MAX;

const SAMPLE_MAX: u32 = 1_000_000;
/// The lowest rate at which a page of keys takes less than half a minute.
const RATE_MIN: u32 = 10;
/// The highest rate within a peer's limit on requests.
const RATE_MAX: u32 = 50_000;
const RECHECKS_MAX: usize = 10;
/// An agent runs one audit at a time, so a mistyped delay must not block it for long.
const RECHECK_MAX: Duration = Duration::from_secs(600);

/// Selects the keys that an audit compares, and how long a difference must last.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditOptions {
    /// At most 1,000 namespaces. Empty by default, which selects all that can be audited.
    pub namespaces: Vec<String>,
    /// The number of keys to sample in each namespace, from 1 to 1,000,000, or `None` for all keys.
    /// Defaults to 1,000.
    pub sample: Option<u32>,
    /// The maximum number of keys that a peer lists or hashes per second, from 10 to 50,000.
    /// Defaults to 10,000.
    pub rate: u32,
    /// One to ten ascending times after the scan, of at most 10 minutes, at which differences are
    /// checked again. Defaults to 1, 10 and 60 seconds.
    ///
    /// The last must exceed the longest time between a change of the source and its invalidation.
    /// A slower write is reported as a mismatch.
    pub rechecks: Vec<Duration>,
}

/// The error returned for invalid [`AuditOptions`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot start the audit: {0}")]
pub struct InvalidAudit(pub(in crate::inspect) String);

impl Default for AuditOptions {
    fn default() -> Self {
        let rechecks = [1, 10, 60].map(Duration::from_secs).into();
        Self { namespaces: Vec::new(), sample: Some(1_000), rate: 10_000, rechecks }
    }
}

impl AuditOptions {
    /// Checks that every setting is within its range.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidAudit`] for the first setting that is not.
    pub fn check(&self) -> Result<(), InvalidAudit> {
        let Self { namespaces, sample, rate, rechecks } = self;
        let invalid_name = namespaces.iter().find_map(|name| Namespace::new(name).err());
        let problem = if let Some(error) = invalid_name {
            error.to_string()
        } else if namespaces.len() > NAMESPACES_MAX {
            format!("name at most {NAMESPACES_MAX} namespaces")
        } else if sample.is_some_and(|keys| !(1..=SAMPLE_MAX).contains(&keys)) {
            format!("the sample must have 1 to {SAMPLE_MAX} keys; a full audit compares all")
        } else if !(RATE_MIN..=RATE_MAX).contains(rate) {
            format!("the rate must be {RATE_MIN} to {RATE_MAX} keys per second")
        } else if !(1..=RECHECKS_MAX).contains(&rechecks.len()) {
            format!("give 1 to {RECHECKS_MAX} recheck times")
        } else if !rechecks.is_sorted_by(|earlier, later| earlier < later) {
            "recheck times count from the end of the scan, so they must ascend".to_owned()
        } else if rechecks.last().is_some_and(|last| *last > RECHECK_MAX) {
            format!("a recheck time must be at most {} s", RECHECK_MAX.as_secs())
        } else {
            return Ok(());
        };
        Err(InvalidAudit(problem))
    }
}
