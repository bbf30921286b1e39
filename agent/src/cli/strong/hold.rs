//! Holds a lock while a command runs, or until a signal arrives. Used by `lock` and `elect`.

use std::ffi::OsString;
use std::future::pending;
use std::io;
use std::os::fd::AsFd as _;
use std::process::{Child, ExitCode};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, getpid, kill_process, waitid};
use tokio::sync::mpsc;
use weft::strong::limits::LOCK_TTL_MAX;
use weft::strong::raw::LockSpec;

use super::control::{Control, Order, Report};
use super::descendants::Descendants;
use super::group::{cause, usage};
use super::keeper::{Event, Keeper, Terms};
use super::signals::{self, Handlers, NOTIFYING, TERMINATING};
use super::system::{self, Timer};
use super::{clock, supervisor, terminal};
use crate::cli::client::ConnectionArgs;
use crate::cli::exit::{AGENT, Failure, LOCK_LOST};
use crate::cli::output;

/// How often a background job checks whether it can lend the terminal. `fg` sends no signal to a
/// job that is running.
const FOREGROUND_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for releasing a lost lock, which is about to expire anyway.
const LOST_RELEASE_TIMEOUT: Duration = Duration::from_millis(250);
/// A command that is about to lose its lock has a tenth of the time to live to end, up to this.
const GRACE_MAX: Duration = Duration::from_secs(5);

/// The flags that `weft lock` and `weft elect` share.
#[derive(Debug, Args)]
pub(super) struct HoldArgs {
    /// Time after which the lock passes on if this process stops renewing it; 2s to 5m
    ///
    /// The lock is renewed three or four times in this period. It is relied on for 80% of the
    /// period after the last acknowledged renewal was sent, including time in suspend. The default
    /// survives an outage of about 4.5 s; a longer time delays the next holder after a crash. A
    /// waiter whose request expires joins the end of the queue again.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = crate::config::duration::parse)]
    ttl: Duration,
    /// Exit 1 at once if the lock is taken
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Exit 1 if the lock is still taken after this long [default: wait indefinitely]
    #[arg(long, value_name = "DURATION", value_parser = crate::config::duration::parse)]
    wait: Option<Duration>,
    /// Keep the lock this long for processes that the command leaves behind, and then end them
    ///
    /// The time is 2 s if the command was interrupted. The processes get SIGTERM, and SIGKILL 2 s
    /// later. That includes daemons, so start those through a service manager.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = crate::config::duration::parse)]
    linger: Duration,
    #[command(flatten)]
    pub(super) connection: ConnectionArgs,
}

impl HoldArgs {
    /// Checks the limits on a lock's name, value and time to live.
    pub(super) fn validate(&self, name: &str, value: &str) -> Result<(), Failure> {
        let (name, value) = (name.to_owned().into(), value.to_owned().into());
        LockSpec { name, ttl: self.ttl, value, waits: true }.validate().map_err(usage)
    }
}

/// Acquires a lock and passes its token to `on_grant`. Then holds it until `command` ends, or, if
/// that is empty, until a signal arrives.
pub(super) fn run(
    args: &HoldArgs,
    name: &str,
    value: Option<&str>,
    command: &[OsString],
    on_grant: impl FnOnce(u64) -> Result<(), Failure>,
) -> Result<ExitCode, Failure> {
    args.validate(name, value.unwrap_or_default())?;
    let (name, value, ttl) = (name.to_owned(), value.map(str::to_owned), args.ttl);
    let wait = if args.no_wait { Some(Duration::ZERO) } else { args.wait };
    let timeout = args.connection.timeout.timeout;
    let grace = if command.is_empty() { Duration::ZERO } else { GRACE_MAX.min(ttl / 10) };
    let client = args.connection.client()?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.context("cannot start the runtime")?;
    let _context = runtime.enter();
    let mut handlers = Handlers::default();
    handlers.add(&[&TERMINATING[..], &NOTIFYING].concat()).context("cannot handle signals")?;
    let timer = Timer::new().context("cannot create a timer")?;
    // The supervisor starts during the wait, so that it does not delay the handover.
    let mut supervised = Supervised::spawn(command).context("cannot start the supervisor")?;
    let (keeper, events) = Keeper::start(client, Terms { name, value, ttl, grace, wait, timeout })
        .context("cannot start a thread")?;

    let mut holder =
        Holder { keeper: &keeper, events, handlers, timer, linger: args.linger, problem: None };
    let result = runtime.block_on(holder.run(supervised.as_mut(), on_grant));
    if result.as_ref().is_err_and(|failure| failure.code == LOCK_LOST) {
        drop(keeper.release(LOST_RELEASE_TIMEOUT));
    } else if let Err(failure) = keeper.release(timeout.min(ttl)) {
        let cause = cause(&failure);
        output::warn(&format!("cannot release the lock, which will expire instead: {cause}"));
    }
    result.map(ExitCode::from)
}

/// The state of a process that waits for a lock or holds it.
struct Holder<'a> {
    keeper: &'a Keeper,
    events: mpsc::Receiver<Event>,
    handlers: Handlers,
    timer: Timer,
    linger: Duration,
    /// The reason why the lock has not been renewed.
    problem: Option<String>,
}

impl Holder<'_> {
    async fn run(
        &mut self,
        supervised: Option<&mut Supervised>,
        on_grant: impl FnOnce(u64) -> Result<(), Failure>,
    ) -> Result<u8, Failure> {
        let (token, deadline) = tokio::select! {
            biased;
            signal = self.handlers.next_of(&TERMINATING) => return Ok(signals::exit_code(signal.as_raw())),
            event = self.events.recv() => match event {
                Some(Event::Granted { token, deadline }) => (token, deadline),
                Some(Event::Failed(failure)) => return Err(failure),
                _ => return Err(Failure::new(AGENT, "the thread that requests the lock failed")),
            },
        };
        if clock::now() >= deadline {
            return Err(self.lost(""));
        }
        on_grant(token)?;
        let Some(supervised) = supervised else {
            return self.hold(deadline, None).await.unwrap_or_else(|| Err(self.lost("")));
        };
        self.handlers.add(&[Signal::TSTP]).context("cannot handle signals")?;
        let (grace, linger) = (self.keeper.terms.grace, self.linger);
        supervised
            .control
            .send(&Order::Start { token, deadline, grace, linger }, Some(io::stdin().as_fd()));
        let result = match self.hold(deadline, Some(supervised)).await {
            Some(result) => Some(result),
            None => supervised.kill().await,
        };
        result.unwrap_or_else(|| {
            let fate = if supervised.group.is_some() { "killed" } else { "not started" };
            Err(self.lost(&format!(", so the command was {fate}")))
        })
    }

    /// Holds the lock until there is a result. Returns `None` if the lock is lost first.
    async fn hold(
        &mut self,
        mut deadline: Duration,
        mut supervised: Option<&mut Supervised>,
    ) -> Option<Result<u8, Failure>> {
        loop {
            tokio::select! {
                biased;
                _ = self.timer.sleep_until(deadline) => return None,
                result = Supervised::end_of(supervised.as_deref_mut()) => return result,
                signal = self.handlers.next() => match &supervised {
                    Some(supervised) => supervised.forward(signal),
                    None if NOTIFYING.contains(&signal) => {}
                    None => return Some(Ok(0)),
                },
                Some(event) = self.events.recv() => match event {
                    Event::Renewed(later) if clock::now() < deadline => {
                        (deadline, self.problem) = (later, None);
                        if let Some(supervised) = &supervised {
                            supervised.control.send(&Order::Extend(later), None);
                        }
                    }
                    // The first failure had the most time to find the cause.
                    Event::RenewalFailed(cause) => _ = self.problem.get_or_insert(cause),
                    Event::Expired => {
                        self.problem = Some("the group has ended the request".to_owned());
                        supervised.iter().for_each(|it| it.control.send(&Order::Kill, None));
                        return None;
                    }
                    _ => return None,
                },
            }
        }
    }

    fn lost(&self, consequence: &str) -> Failure {
        let Terms { name, ttl, .. } = &self.keeper.terms;
        let cause = self.problem.as_deref().unwrap_or(
            "it was not renewed in time, because this process was paused or the agent was slow",
        );
        let remedy =
            if *ttl < LOCK_TTL_MAX { "; a longer --ttl survives longer outages" } else { "" };
        Failure::new(LOCK_LOST, format!("lost {name:?}{consequence}: {cause}{remedy}"))
    }
}

/// A command under its supervisor.
struct Supervised {
    program: OsString,
    supervisor: Child,
    control: Control,
    /// The command's process group, once it has started.
    group: Option<Pid>,
    /// This process, if it inherits the command's processes from a supervisor that dies.
    heir: Option<Pid>,
    /// Whether the command is stopped until it gets the terminal.
    needs_terminal: bool,
    /// Whether the supervisor has sent its last report.
    has_ended: bool,
}

impl Supervised {
    fn spawn(command: &[OsString]) -> io::Result<Option<Self>> {
        let Some(program) = command.first().cloned() else { return Ok(None) };
        // A command that dies with its supervisor no longer leads to its other process groups.
        // Children from before an `exec` are not the command's, and neither are their orphans.
        let heir = (!system::may_have_descendants()).then(getpid);
        if heir.is_some() {
            system::adopt_orphans()?;
        }
        let (supervisor, control) = supervisor::spawn(command)?;
        let (needs_terminal, has_ended) = (false, false);
        Ok(Some(Self {
            program,
            supervisor,
            control,
            group: None,
            heir,
            needs_terminal,
            has_ended,
        }))
    }

    /// Like [`end`](Self::end), but waits forever if there is no command.
    async fn end_of(supervised: Option<&mut Self>) -> Option<Result<u8, Failure>> {
        match supervised {
            Some(supervised) => supervised.end().await,
            None => pending().await,
        }
    }

    /// Waits for the command's result, or returns `None` if the supervisor killed it. Cancel safe.
    async fn end(&mut self) -> Option<Result<u8, Failure>> {
        let result = loop {
            let report = tokio::select! {
                report = self.control.receive() => report.map(|(report, _)| report),
                () = tokio::time::sleep(FOREGROUND_POLL_INTERVAL), if self.needs_terminal => {
                    self.lend_terminal();
                    continue;
                }
            };
            match report {
                Some(Report::Started(pid)) => {
                    self.group = Pid::from_raw(pid);
                    if terminal::is_sole_user() {
                        self.lend_terminal();
                    }
                }
                Some(Report::Stopped(signal)) => self.handle_stop(signal),
                Some(Report::Leftovers(names)) => output::warn(&format!(
                    "the command has left {names} running, which will be killed before the lock \
                     is released; wait for them in the command, or see --linger"
                )),
                Some(Report::Exited(code)) => break Some(Ok(code)),
                Some(Report::Killed) => break None,
                Some(Report::NotStarted { code, reason }) => {
                    let hint = if self.program.as_encoded_bytes().contains(&b' ') {
                        "; no shell is used, so pass each argument separately, or use `sh -c`"
                    } else {
                        ""
                    };
                    let message = format!("cannot run {:?}: {reason}{hint}", self.program);
                    break Some(Err(Failure::new(code, message)));
                }
                None => {
                    self.kill_orphans();
                    let message = "the supervisor process has died, so the command was killed";
                    break Some(Err(Failure::new(LOCK_LOST, message)));
                }
            }
        };
        self.has_ended = true;
        result
    }

    /// Kills the processes that a failed supervisor has left.
    fn kill_orphans(&self) {
        // The socket closes before the supervisor's children get their new parent.
        let supervisor = Pid::from_child(&self.supervisor);
        _ = kill_process(supervisor, Signal::KILL);
        _ = waitid(WaitId::Pid(supervisor), WaitIdOptions::EXITED | WaitIdOptions::NOWAIT);
        // It may have died before it could report the command's group.
        Descendants::new(self.group.unwrap_or(supervisor), self.heir).kill(|| {});
        if self.heir.is_none() {
            output::warn(
                "processes that left the command's process group may continue without the lock; \
                 find and end them",
            );
        }
    }

    /// Has the command killed. Returns its result instead if it ended while the lock was held.
    async fn kill(&mut self) -> Option<Result<u8, Failure>> {
        if self.has_ended {
            return None;
        }
        self.close();
        self.end().await
    }

    fn close(&self) {
        self.control.close();
        // The supervisor is an unreaped child, so this cannot fail.
        _ = kill_process(Pid::from_child(&self.supervisor), Signal::CONT);
    }

    fn forward(&self, signal: Signal) {
        if signal == Signal::TSTP {
            output::warn("the command cannot be suspended while it holds the lock");
        } else {
            self.control.send(&Order::Signal(signal.as_raw()), None);
        }
        // A stopped command would not act on the signal.
        self.resume();
    }

    fn resume(&self) {
        self.control.send(&Order::Signal(Signal::CONT.as_raw()), None);
    }

    fn handle_stop(&mut self, signal: i32) {
        match Signal::from_named_raw(signal) {
            Some(Signal::TSTP) => self.forward(Signal::TSTP),
            Some(Signal::TTIN | Signal::TTOU) => {
                self.needs_terminal = true;
                self.lend_terminal();
                if self.needs_terminal {
                    output::warn("the command holds the lock and waits for the terminal; run `fg`");
                }
            }
            _ => {}
        }
    }

    fn lend_terminal(&mut self) {
        if self.group.is_some_and(terminal::lend) {
            self.needs_terminal = false;
            self.resume();
        }
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        self.close();
        drop(self.supervisor.wait());
    }
}
