//! Runs one audit at a time, and keeps the progress or result of the latest.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use weft::inspect::{AuditOptions, AuditReport, Inspector};

/// The audits of one admin interface.
#[derive(Clone, Default)]
pub(in crate::http) struct Audits(Arc<Mutex<Option<Audit>>>);

/// One audit.
#[derive(Clone)]
pub(in crate::http) struct Audit {
    pub(in crate::http) id: u64,
    pub(in crate::http) is_full: bool,
    pub(in crate::http) started_at: SystemTime,
    start: Instant,
    /// Set once it has ended.
    pub(in crate::http) took: Option<Duration>,
    pub(in crate::http) report: Arc<AuditReport>,
}

/// Ends the audit however its task ends, so that the next one can start.
struct Running(Audits);

impl Audit {
    pub(in crate::http) fn elapsed(&self) -> Duration {
        self.took.unwrap_or_else(|| self.start.elapsed())
    }
}

impl Audits {
    pub(in crate::http) fn latest(&self) -> Option<Audit> {
        self.lock().clone()
    }

    /// Starts an audit with valid `options` and returns it, or fails with the one that is running.
    pub(in crate::http) fn start(
        &self,
        inspector: Inspector,
        options: AuditOptions,
    ) -> Result<Audit, Audit> {
        let mut latest = self.lock();
        if let Some(running) = latest.as_ref().filter(|audit| audit.took.is_none()) {
            return Err(running.clone());
        }
        let audit = Audit {
            id: latest.as_ref().map_or(1, |previous| previous.id + 1),
            is_full: options.sample.is_none(),
            started_at: SystemTime::now(),
            start: Instant::now(),
            took: None,
            report: Arc::default(),
        };
        *latest = Some(audit.clone());
        drop(latest);
        let running = Running(self.clone());
        tokio::spawn(async move {
            match inspector.audit(options, |report| running.update(report.clone())).await {
                Ok(report) => running.update(report),
                Err(error) => tracing::warn!("{error}"),
            }
        });
        Ok(audit)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Audit>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    fn update(&self, report: AuditReport) {
        if let Some(audit) = &mut *self.0.lock() {
            audit.report = Arc::new(report);
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(audit) = &mut *self.0.lock() {
            audit.took = Some(audit.start.elapsed());
        }
    }
}
