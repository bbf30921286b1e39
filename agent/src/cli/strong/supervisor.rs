//! The process that runs the command of `weft lock` or `weft elect`, and ends it at the deadline.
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
use rustix::process::{Signal, getpgid, getppid};
use tokio::signal::unix::{self, SignalKind};

use super::control::{Control, Order, Report};
use super::descendants::describe;
use super::job::Job;
use super::signals::{Handlers, NOTIFYING, TERMINATING};
use super::system::{self, Timer};
use super::{clock, launcher, terminal};
use crate::cli::exit::Failure;

/// The hidden subcommand that runs the supervisor.
pub(in crate::cli) const SUBCOMMAND: &str = "lock-supervisor";

/// The time between SIGTERM and SIGKILL for the processes that a command has left behind.
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);
/// How often to look for the end of processes that are not children of this one.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(in crate::cli) struct SupervisorArgs {
    /// Act as the launcher of the supervisor with this process ID
    #[arg(long, value_name = "PID")]
    launch_for: Option<u32>,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Starts a supervisor, which waits for [`Order::Start`].
pub(super) fn spawn(command: &[OsString]) -> io::Result<(Child, Control)> {
    spawn_with(&[], command)
}

fn spawn_with(flags: &[&str], command: &[OsString]) -> io::Result<(Child, Control)> {
    let (control, socket) = Control::pair()?;
    let mut child = Command::new(system::own_executable()?);
    child.arg0("weft").arg(SUBCOMMAND).args(flags).arg("--").args(command);
    Ok((child.stdin(socket).process_group(0).spawn()?, control))
}

pub(in crate::cli) fn run(args: &SupervisorArgs) -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime
        .and_then(|runtime| runtime.block_on(serve(args)))
        .context("cannot supervise the command")?;
    Ok(ExitCode::SUCCESS)
}

async fn serve(args: &SupervisorArgs) -> io::Result<()> {
    // The holder decides when the command ends, even if a service manager signals every process.
    Handlers::default().add(&[&TERMINATING[..], &NOTIFYING, &[Signal::TSTP]].concat())?;
    let control = Control::new(io::stdin().as_fd().try_clone_to_owned()?.into())?;
    match args.launch_for {
        Some(supervisor) => launcher::run(control, supervisor, &args.command).await,
        None => supervise(control, &args.command).await,
    }
}

async fn supervise(mut control: Control, command: &[OsString]) -> io::Result<()> {
    system::adopt_orphans()?;
    let holder_group = terminal::exists().then(|| getpgid(getppid())).transpose()?;
    let child_events = unix::signal(SignalKind::child())?;
    let timer = Timer::new()?;
    let (child, mut launch) =
        spawn_with(&["--launch-for", &std::process::id().to_string()], command)?;

    let Some((start @ Order::Start { deadline, grace, linger, .. }, Some(stdin))) =
        control.receive().await
    else {
        return launcher::dismiss(child);
    };
    let job = Job::new(&child);
    // The launcher may have been stopped during the wait.
    job.signal(Signal::CONT.as_raw());
    launch.send(&start, Some(stdin.as_fd()));
    let failure = tokio::select! {
        biased;
        failure = launch.receive::<Report>() => failure,
        _ = timer.sleep_until(deadline) => None,
    };
    if let Some((report, _)) = failure {
        control.send(&report, None);
        return launcher::dismiss(child);
    }
    control.send(&Report::Started(job.leader.as_raw_pid()), None);

    let mut supervisor =
        Supervisor { job, control, timer, child_events, deadline, grace, is_interrupted: false };
    let has_exited = supervisor.wait_for_leader().await.is_ok();
    holder_group.into_iter().for_each(|group| terminal::give_back(supervisor.job.leader, group));
    let is_in_time = has_exited && supervisor.wait_for_leftovers(linger).await.is_ok();
    if !is_in_time {
        supervisor.warn_of_loss().await;
    }
    let code = supervisor.job.finish().filter(|_| is_in_time);
    supervisor.control.send(&code.map_or(Report::Killed, Report::Exited), None);
    Ok(())
}

struct Supervisor {
    job: Job,
    control: Control,
    timer: Timer,
    child_events: unix::Signal,
    /// When the command gets SIGTERM. The lock is safe for `grace` longer.
    deadline: Duration,
    grace: Duration,
    /// Whether the user has asked the command to end.
    is_interrupted: bool,
}

/// The deadline has passed, or the holder has given up or died.
struct Lost;

impl Supervisor {
    async fn wait_for_leader(&mut self) -> Result<(), Lost> {
        while !self.job.has_exited(&self.control) {
            self.next_event(Duration::MAX).await?;
        }
        if clock::now() < self.deadline { Ok(()) } else { Err(Lost) }
    }

    /// Lets the remaining processes finish, and then asks them to.
    async fn wait_for_leftovers(&mut self, linger: Duration) -> Result<(), Lost> {
        let (exited_at, mut warned_at) = (clock::now(), None);
        while !self.job.is_gone() && warned_at.is_none_or(|at| clock::now() < at + LEFTOVER_GRACE) {
            let is_hurried = self.is_interrupted || self.job.was_signalled();
            let linger = if is_hurried { linger.min(LEFTOVER_GRACE) } else { linger };
            if warned_at.is_none() && clock::now() - exited_at >= linger {
                warned_at = Some(clock::now());
                let leftovers = self.job.descendants.terminate();
                if !leftovers.is_empty() {
                    self.control.send(&Report::Leftovers(describe(&leftovers)), None);
                }
            }
            self.next_event(clock::now() + POLL_INTERVAL).await?;
        }
        Ok(())
    }

    /// Sends SIGTERM, and waits for as long as the lock is still safe.
    async fn warn_of_loss(&mut self) {
        let kill_at = self.deadline.min(clock::now()) + self.grace;
        if clock::now() < kill_at {
            self.job.descendants.terminate();
        }
        while clock::now() < kill_at && !self.job.is_gone() {
            tokio::select! {
                _ = self.timer.sleep_until(kill_at.min(clock::now() + POLL_INTERVAL)) => {}
                _ = self.child_events.recv() => {}
            }
        }
    }

    /// Waits for a change of a child, an order or the time `until`.
    async fn next_event(&mut self, until: Duration) -> Result<(), Lost> {
        let order = tokio::select! {
            biased;
            slept = self.timer.sleep_until(until.min(self.deadline)) => {
                return slept.ok().filter(|()| clock::now() < self.deadline).ok_or(Lost);
            }
            order = self.control.receive() => order.ok_or(Lost)?.0,
            _ = self.child_events.recv() => return Ok(()),
        };
        match order {
            Order::Extend(later) if clock::now() < self.deadline => self.deadline = later,
            Order::Signal(number) => {
                // SIGHUP often asks for a reload instead.
                self.is_interrupted |= matches!(
                    Signal::from_named_raw(number),
                    Some(Signal::INT | Signal::TERM | Signal::QUIT)
                );
                self.job.signal(number);
            }
            Order::Kill => {
                self.grace = Duration::ZERO;
                return Err(Lost);
            }
            Order::Extend(_) | Order::Start { .. } => return Err(Lost),
        }
        Ok(())
    }
}
