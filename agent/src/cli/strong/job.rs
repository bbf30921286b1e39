//! The command of `weft lock` or `weft elect`, as a child of its supervisor.

use std::process::Child;

use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpid, kill_process_group, wait,
    waitid,
};

use super::control::{Control, Report};
use super::descendants::Descendants;
use super::{signals, system};

pub(super) struct Job {
    /// The command's process, whose ID is also that of its group.
    pub(super) leader: Pid,
    /// The leader's status, once it has been reaped.
    status: Option<WaitStatus>,
    pub(super) descendants: Descendants,
}

impl Job {
    /// Takes over a child that leads its own process group.
    pub(super) fn new(child: &Child) -> Self {
        let leader = Pid::from_child(child);
        Self { leader, status: None, descendants: Descendants::new(leader, Some(getpid())) }
    }

    /// Returns whether the leader has ended. Otherwise reaps orphans and reports a stopped leader.
    pub(super) fn has_exited(&mut self, control: &Control) -> bool {
        while self.is_running() {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) if pid == self.leader => match status.stopping_signal() {
                    Some(signal) => control.send(&Report::Stopped(signal), None),
                    None => self.status = Some(status),
                },
                Ok(Some(_)) => {}
                _ => return false,
            }
        }
        true
    }

    pub(super) fn signal(&self, number: i32) {
        if let Some(signal) = Signal::from_named_raw(number) {
            // A command that cannot be signalled is reported when it has to be killed.
            _ = kill_process_group(self.leader, signal);
        }
    }

    /// Reaps the processes that have ended, and returns whether none is left.
    pub(super) fn is_gone(&mut self) -> bool {
        reap(self.leader, &mut self.status);
        // A process that forks and exits while the table is read hides its child from one reading.
        !system::may_have_descendants() || (0..2).all(|_| self.descendants.list().is_empty())
    }

    /// Kills whatever is left, and returns the leader's exit code.
    pub(super) fn finish(mut self) -> Option<u8> {
        reap(self.leader, &mut self.status);
        if system::may_have_descendants() {
            self.descendants.kill(|| reap(self.leader, &mut self.status));
        }
        let code = self.status?.exit_status().and_then(|code| u8::try_from(code).ok());
        code.or_else(|| self.status?.terminating_signal().map(signals::exit_code))
    }

    /// Returns whether the reaped leader was ended by a signal.
    pub(super) fn was_signalled(&self) -> bool {
        self.status.is_some_and(WaitStatus::signaled)
    }

    fn is_running(&self) -> bool {
        // An unreaped leader keeps the group in existence, which returning the terminal requires.
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        // macOS can report a stopped process although only exits were requested.
        waitid(WaitId::Pid(self.leader), peek)
            .is_ok_and(|status| status.is_none_or(|status| status.stopped()))
    }
}

/// Collects all children that have ended, and stores the status of `leader`.
fn reap(leader: Pid, stored: &mut Option<WaitStatus>) {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == leader {
            stored.get_or_insert(status);
        }
    }
}
