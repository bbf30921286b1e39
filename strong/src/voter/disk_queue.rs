//! Collects everything that must become durable into one write, while the previous one runs.

use std::mem::take;
use std::time::Duration;

use crate::context::Context;
use crate::disk::{DiskWrite, LogEntry};
use crate::event::Output;

/// A voter whose write takes this long stops taking part, so that the others replace it as leader.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// A disk that is steadily slow gets twice its usual time, up to this. If all disks are like that,
/// another leader would be no better.
const STALLED_AFTER_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct DiskQueue {
    next: Option<DiskWrite>,
    started_at: Option<Duration>,
    /// The durations of the last two writes.
    recent: [Duration; 2],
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
        let limit =
            (2 * self.recent[0].min(self.recent[1])).clamp(STALLED_AFTER, STALLED_AFTER_MAX);
        self.started_at.is_some_and(|at| now >= at + limit)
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
            self.recent = [now.saturating_sub(started_at), self.recent[0]];
            self.total_time += self.recent[0];
        }
    }
}
