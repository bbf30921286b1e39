//! Finds and signals everything that a command has started, in whichever process group.

use std::collections::BTreeSet;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};

use super::clock;
use super::system::{self, Process};
use crate::cli::output;

/// Killed processes usually end within this time, and the next holder is waiting.
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Bounds the wait for killed processes, which can be stuck in the kernel.
const KILL_WAIT_MAX: Duration = Duration::from_secs(5);
/// The number of processes that a message names.
const NAMED_MAX: usize = 5;

pub(super) struct Descendants {
    /// The process whose children all belong to the command.
    supervisor: Option<Pid>,
    /// The command's process group and those that it has created, for as long as they have members.
    groups: BTreeSet<i32>,
    /// Whether the process table could not be read.
    is_blind: bool,
}

impl Descendants {
    pub(super) fn new(command: Pid, supervisor: Option<Pid>) -> Self {
        Self { supervisor, groups: [command.as_raw_pid()].into(), is_blind: false }
    }

    /// Returns the running processes. Without a process table, each group stands for its members.
    pub(super) fn list(&mut self) -> Vec<Process> {
        let Some(mut others) = system::processes() else {
            self.is_blind = true;
            let groups = self.group_ids().filter(|&group| test_kill_process_group(group).is_ok());
            let row = |pid: Pid| Process {
                pid,
                parent: 0,
                group: pid.as_raw_pid(),
                name: "group".into(),
            };
            return groups.map(row).collect();
        };
        let mut parents = BTreeSet::from_iter(self.supervisor.map(Pid::as_raw_pid));
        let mut found = Vec::new();
        while let Some(index) = others
            .iter()
            .position(|it| parents.contains(&it.parent) || self.groups.contains(&it.group))
        {
            let process = others.swap_remove(index);
            parents.insert(process.pid.as_raw_pid());
            // A group that the process has merely joined may have unrelated members.
            self.groups
                .extend((process.pid.as_raw_pid() == process.group).then_some(process.group));
            found.push(process);
        }
        self.groups.retain(|&group| found.iter().any(|process| process.group == group));
        found
    }

    /// Asks each process to end, and returns them.
    pub(super) fn terminate(&mut self) -> Vec<Process> {
        let processes = self.list();
        // A stopped process would not act on the first signal.
        [Signal::TERM, Signal::CONT].into_iter().for_each(|it| self.signal(&processes, it));
        processes
    }

    /// Kills all processes, and waits for their end. `reap` collects this process's dead children.
    pub(super) fn kill(&mut self, mut reap: impl FnMut()) {
        // Reading the table takes time, during which the known groups must not act.
        self.signal(&[], Signal::STOP);
        let give_up_at = clock::now() + KILL_WAIT_MAX;
        let survivors = loop {
            let processes = self.list();
            self.signal(&processes, Signal::KILL);
            reap();
            let is_foreign = |it: &Process| kill_process(it.pid, Signal::KILL) == Err(Errno::PERM);
            if processes.iter().all(is_foreign) || clock::now() >= give_up_at {
                break processes;
            }
            std::thread::sleep(KILL_POLL_INTERVAL);
        };
        if self.is_blind {
            output::warn(
                "cannot list processes, so any that left the command's process group continue \
                 without the lock; make /proc available, or `ps` on macOS",
            );
        }
        if !survivors.is_empty() {
            output::warn(&format!(
                "{} cannot be killed, and may continue without the lock; if that is another \
                 user's process, run `weft lock` as that user",
                describe(&survivors)
            ));
        }
    }

    fn group_ids(&self) -> impl Iterator<Item = Pid> {
        self.groups.iter().filter_map(|&group| Pid::from_raw(group))
    }

    /// Signals each process once. Signalling its group also reaches a child that it is forking.
    fn signal(&self, processes: &[Process], signal: Signal) {
        // A process that cannot be signalled has ended, or is reported by `kill`.
        self.group_ids().for_each(|group| _ = kill_process_group(group, signal));
        let others = processes.iter().filter(|process| !self.groups.contains(&process.group));
        others.for_each(|process| _ = kill_process(process.pid, signal));
    }
}

/// Names the first few processes.
pub(super) fn describe(processes: &[Process]) -> String {
    let named = processes.iter().take(NAMED_MAX);
    let mut names =
        Vec::from_iter(named.map(|it| format!("{:?} ({})", it.name, it.pid.as_raw_pid())));
    if processes.len() > NAMED_MAX {
        names.push(format!("and {} more", processes.len() - NAMED_MAX));
    }
    names.join(", ")
}
