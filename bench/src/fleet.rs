//! The coordinator's management of child processes.
//!
//! It sends tasks and commands, and merges the children's events into one channel. No child
//! outlives the run: each exits when its stdin closes, is killed when its handle is dropped, and is
//! killed by the kernel when the coordinator's thread exits.

use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::network::{Host, Network};
use crate::sys;
use crate::task::{ChildReport, Event, Instruction, Role, Task};

/// Hidden subcommand that runs a child process.
pub(crate) const CHILD_COMMAND: &str = "child";
/// Capacity of the event channel. Each child sends four events. A full channel blocks only the
/// reader threads, which does not affect measurements.
const EVENTS_MAX: usize = 64;
/// Interval between checks for an interrupt while waiting.
const INTERRUPT_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Grace period between closing a child's stdin and killing it, in case it is still writing its
/// journal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Writing a journal of a million records takes well under a second.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// A child process that is killed when dropped.
pub(crate) struct Process {
    child: Child,
}

impl Process {
    /// Spawns `command`, on a simulated host if one is given.
    pub(crate) fn start(command: &mut Command, host: Option<&Host>) -> anyhow::Result<Self> {
        sys::kill_on_parent_exit(command);
        if let Some(host) = host {
            host.attach(command);
        }
        let child = command
            .spawn()
            .with_context(|| format!("cannot start {}", command.get_program().to_string_lossy()))?;
        Ok(Self { child })
    }

    /// Returns the process ID.
    #[must_use]
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Takes the stdin and stdout pipes of a process created by [`self_command`]. Fails if called
    /// twice.
    pub(crate) fn take_pipes(&mut self) -> anyhow::Result<(ChildStdin, ChildStdout)> {
        let pipes = self.child.stdin.take().zip(self.child.stdout.take());
        pipes.context("the child process has no stdin or stdout pipe")
    }

    /// Returns whether the process has exited.
    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills the process and waits until it has exited.
    pub(crate) fn kill(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a command that runs the current executable with piped stdin and stdout.
pub(crate) fn self_command(arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command =
        Command::new(env::current_exe().context("cannot locate the current executable")?);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok(command)
}

struct Peer {
    role: Role,
    process: Process,
    /// `None` once closed, which makes the child exit.
    stdin: Option<ChildStdin>,
}

/// All child processes of a run.
pub(crate) struct Fleet {
    peers: Vec<Peer>,
    events: Receiver<(usize, Event)>,
}

impl Fleet {
    /// Starts one child per task, in order. With a simulated network, each runs on its own host.
    pub(crate) fn start(tasks: &[Task], network: Option<&Network>) -> anyhow::Result<Self> {
        let (sender, events) = mpsc::sync_channel(EVENTS_MAX);
        let host = |task: &Task| network.map(|network| network.host(task.index));
        let start = |task| start_peer(task, host(task), &sender);
        let peers = tasks.iter().map(start).collect::<Result<_, _>>()?;
        Ok(Self { peers, events })
    }

    /// Returns the process IDs of all children.
    #[must_use]
    pub(crate) fn pids(&self) -> Vec<u32> {
        self.peers.iter().map(|peer| peer.process.pid()).collect()
    }

    /// Returns the number of children with this role.
    #[must_use]
    pub(crate) fn count(&self, role: Role) -> usize {
        self.peers.iter().filter(|peer| peer.role == role).count()
    }

    /// Sends an instruction to all children with this role.
    pub(crate) fn send(&mut self, role: Role, instruction: Instruction) -> anyhow::Result<()> {
        let recipients = self.peers.iter_mut().filter(|peer| peer.role == role);
        for stdin in recipients.filter_map(|peer| peer.stdin.as_mut()) {
            writeln!(stdin, "{}", instruction.as_str()).context("a child process exited early")?;
        }
        Ok(())
    }

    /// Waits for `count` events that match `predicate`. Returns `false` if the deadline passes
    /// first.
    ///
    /// Fails if a child fails or exits, or on an interrupt.
    pub(crate) fn wait(
        &self,
        count: usize,
        deadline: Instant,
        mut predicate: impl FnMut(usize, &Event) -> bool,
    ) -> anyhow::Result<bool> {
        let mut missing = count;
        while missing > 0 {
            if sys::interrupted() {
                bail!("interrupted");
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(false);
            }
            match self.events.recv_timeout(remaining.min(INTERRUPT_POLL_INTERVAL)) {
                Ok((index, Event::Failed { message })) => bail!("process {index}: {message}"),
                Ok((index, Event::Gone)) => bail!("process {index} exited early"),
                Ok((index, event)) => missing -= usize::from(predicate(index, &event)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => bail!("all child processes exited early"),
            }
        }
        Ok(true)
    }

    /// Instructs all children to finish, and returns their reports in task order.
    pub(crate) fn finish(&mut self) -> anyhow::Result<Vec<ChildReport>> {
        for role in [Role::Publisher, Role::Receiver, Role::Idle] {
            self.send(role, Instruction::Finish)?;
        }
        let mut reports = vec![ChildReport::default(); self.peers.len()];
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let all_reported = self.wait(self.peers.len(), deadline, |index, event| {
            let Event::Report(report) = event else { return false };
            reports[index] = *report;
            true
        })?;
        if !all_reported {
            bail!("not every process reported its results within {} s", REPORT_TIMEOUT.as_secs());
        }
        Ok(reports)
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for peer in &mut self.peers {
            peer.stdin = None;
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        for peer in &mut self.peers {
            while !peer.process.has_exited() && Instant::now() < deadline {
                thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

fn start_peer(
    task: &Task,
    host: Option<&Host>,
    sender: &SyncSender<(usize, Event)>,
) -> anyhow::Result<Peer> {
    let text = serde_json::to_string(task)?;
    let mut process = Process::start(&mut self_command(&[CHILD_COMMAND, &text])?, host)?;
    let (stdin, stdout) = process.take_pipes()?;
    let (sender, index) = (sender.clone(), task.index);
    thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            let Ok(event) = serde_json::from_str(&line) else { continue };
            let last = matches!(event, Event::Report(_));
            sender.send((index, event)).ok();
            if last {
                return;
            }
        }
        sender.send((index, Event::Gone)).ok();
    });
    Ok(Peer { role: task.role, process, stdin: Some(stdin) })
}
