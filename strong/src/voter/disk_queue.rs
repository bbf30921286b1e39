//! Collects everything that must become durable into one write, while the previous one runs.

use std::mem::take;
use std::time::Duration;

use crate::context::Context;
use crate::disk::{DiskWrite, LogEntry};
use crate::event::Output;

/// A voter whose write takes this long stops taking part, so that the others replace it as leader.
const STALLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct DiskQueue {
    next: Option<DiskWrite>,
    started_at: Option<Duration>,
    /// The number of completed writes, and their total duration.
    pub(super) completed: u64,
    pub(super) total_time: Duration,
}

impl DiskQueue {
    pub(super) fn next_mut(&mut self) -> &mut DiskWrite {
        self.next.get_or_insert_default()
    }

    pub(super) fn append(&mut self, entries: Vec<LogEntry>) {
        if let Some(first) = entries.first() {
            let queued = &mut self.next_mut().entries;
            queued.truncate(queued.partition_point(|entry| entry.index < first.index));
            queued.extend(entries);
        }
    }

    /// Returns the value that `completed` has once everything so far is durable.
    pub(super) fn ticket(&self) -> u64 {
        self.completed + u64::from(self.is_writing()) + u64::from(self.next.is_some())
    }

    pub(super) const fn is_writing(&self) -> bool {
        self.started_at.is_some()
    }

    pub(super) fn is_stalled(&self, now: Duration) -> bool {
        self.started_at.is_some_and(|at| now >= at + STALLED_AFTER)
    }

    /// Starts the next write, unless one is running.
    pub(super) fn start(&mut self, cx: &mut Context) {
        if !self.is_writing()
            && let Some(write) = take(&mut self.next)
        {
            self.started_at = Some(cx.now);
            cx.emit(Output::Write(Box::new(write)));
        }
    }

    pub(super) fn complete(&mut self, now: Duration) {
        if let Some(started_at) = self.started_at.take() {
            self.completed += 1;
            self.total_time += now.saturating_sub(started_at);
        }
    }
}
