//! The process that runs the command of `weft lock` or `weft elect`, and kills it at the deadline.
//!
//! The holder, the supervisor and the command each have their own process group. A signal that
//! stops or kills the holder's job therefore leaves the supervisor running. The supervisor makes no
//! requests and never waits for the holder.

use std::ffi::OsString;
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use rustix::io::{Errno, retry_on_intr};
use rustix::process::{
    Pid, Signal, WaitId, WaitIdOptions, WaitOptions, WaitStatus, getpgid, getppid, kill_process,
    kill_process_group, wait, waitid, waitpid,
};
use tokio::signal::unix::{SignalKind, signal};

use super::control::{Control, Order, Report};
use super::signals::{self, Handlers, TERMINATING};
use super::system::{self, Timer};
use super::{clock, terminal};
use crate::cli::exit::Failure;
use crate::cli::output;

/// The hidden subcommand that runs the supervisor.
pub(in crate::cli) const SUBCOMMAND: &str = "lock-supervisor";

/// The exit codes that shells use for a command that they cannot start.
const NOT_EXECUTABLE: u8 = 126;
const NOT_FOUND: u8 = 127;

#[derive(Debug, Args)]
pub(in crate::cli) struct SupervisorArgs {
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Starts a supervisor, which waits for [`Order::Start`].
pub(super) fn spawn(command: &[OsString]) -> io::Result<(Child, Control)> {
    let (control, socket) = Control::pair()?;
    let mut supervisor = Command::new(system::own_executable()?);
    supervisor.arg0("weft").args([SUBCOMMAND, "--"]).args(command).stdin(socket).process_group(0);
    Ok((supervisor.spawn()?, control))
}

pub(in crate::cli) fn run(args: &SupervisorArgs) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| runtime.block_on(supervise(&args.command)))
        .context("cannot supervise the command")?;
    Ok(ExitCode::SUCCESS)
}

async fn supervise(command: &[OsString]) -> io::Result<()> {
    // The holder decides when the command ends, even if a service manager signals every process.
    Handlers::default().add(&[&TERMINATING[..], &[Signal::TSTP]].concat())?;
    system::adopt_orphans()?;
    let holder_group = getpgid(getppid())?;
    let mut child_events = signal(SignalKind::child())?;
    let timer = Timer::new()?;
    let mut control = Control::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;

    let Some((Order::Start { token, mut deadline }, Some(stdin))) = control.receive().await else {
        return Ok(());
    };
    let mut builder = Command::new(&command[0]);
    builder.args(&command[1..]).env("WEFT_FENCING_TOKEN", token.to_string());
    let mut job = match start(builder.stdin(stdin), deadline) {
        Ok(job) => job,
        Err(report) => {
            control.send(&report, None);
            return Ok(());
        }
    };
    control.send(&Report::Started(job.leader.as_raw_pid()), None);

    let is_in_time = loop {
        tokio::select! {
            biased;
            _ = timer.sleep_until(deadline) => break false,
            _ = child_events.recv() => if job.has_exited(&control) {
                break clock::now() < deadline;
            },
            order = control.receive() => match order {
                Some((Order::Extend(later), _)) if clock::now() < deadline => deadline = later,
                Some((Order::Signal(number), _)) => job.signal(number),
                _ => break false,
            },
        }
    };
    job.kill();
    terminal::give_back(job.leader, holder_group);
    let code = job.reap().filter(|_| is_in_time);
    control.send(&code.map_or(Report::Killed, Report::Exited), None);
    Ok(())
}

/// Starts the command in a new process group, unless the deadline has passed.
fn start(command: &mut Command, deadline: Duration) -> Result<Job, Report> {
    if clock::now() >= deadline {
        return Err(Report::Killed);
    }
    match command.process_group(0).spawn() {
        Ok(child) => Ok(Job { leader: Pid::from_child(&child), status: None }),
        Err(error) => Err(Report::NotStarted {
            code: if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE },
            reason: error.to_string(),
        }),
    }
}

/// The command's process group.
struct Job {
    /// The command's process, whose ID is also that of the group.
    leader: Pid,
    /// The leader's status, once it has been reaped.
    status: Option<WaitStatus>,
}

impl Job {
    fn is_running(&self) -> bool {
        // An unreaped leader keeps the group in existence, which returning the terminal requires.
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        // macOS can report a stopped process although only exits were requested.
        waitid(WaitId::Pid(self.leader), peek)
            .is_ok_and(|status| status.is_none_or(|status| status.stopped()))
    }

    /// Returns whether the leader has ended. Otherwise reaps orphans and reports a stopped leader.
    fn has_exited(&mut self, control: &Control) -> bool {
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

    fn signal(&self, number: i32) {
        if let Some(signal) = Signal::from_named_raw(number) {
            // A command that cannot be signalled is reported when it has to be killed.
            _ = kill_process_group(self.leader, signal);
        }
    }

    fn kill(&self) {
        self.signal(Signal::KILL.as_raw());
        // The leader may have moved to another group.
        if self.is_running() && kill_process(self.leader, Signal::KILL) == Err(Errno::PERM) {
            output::warn(
                "the command runs as another user and cannot be killed, so it continues without \
                 the lock; run `weft lock` as that user",
            );
        }
    }

    /// Waits for the end of every process in the group, and returns the leader's exit code.
    fn reap(self) -> Option<u8> {
        let options = WaitOptions::empty();
        let status = self
            .status
            .or_else(|| Some(retry_on_intr(|| waitpid(Some(self.leader), options)).ok()??.1))?;
        system::wait_for_killed_group(self.leader);
        let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
        code.or_else(|| status.terminating_signal().map(signals::exit_code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_not_started_after_the_deadline() {
        assert!(matches!(start(&mut Command::new("true"), clock::now()), Err(Report::Killed)));
    }
}
