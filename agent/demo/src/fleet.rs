//! Supervisor of the demo's child processes.
//!
//! Starts the peers, keeps the latest [`Report`] of each (one thread per peer reads its stdout),
//! and feeds their journals into the [`Ledger`]. A peer exits when its stdin closes, so it cannot
//! outlive the parent. Dropping a [`Fleet`], including during a panic, kills every child.

use std::fs;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use hdrhistogram::Histogram;

use crate::journal::{Ledger, LifeId, Owed, Tail};
use crate::protocol::{Files, PeerArgs, PeerCommand, Report};

/// The latency histogram covers one nanosecond to one hour, with three significant digits.
const LATENCY_MAX_NANOS: u64 = 3_600_000_000_000;
const LATENCY_DIGITS: u8 = 3;
/// Time for a peer to exit after `quit`. Leaving the mesh takes at most two seconds.
const QUIT_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Interval at which an exiting peer is polled.
const QUIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of trailing log lines shown for a failed peer.
const LOG_SHOWN_LINES: usize = 5;

/// Capacity of the report queue, which is a few seconds of the largest demo. When it is full,
/// reports wait in the peers' pipes.
const REPORTS_MAX: usize = 1_024;

/// Returns an empty latency histogram, in nanoseconds.
pub(crate) fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_MAX_NANOS, LATENCY_DIGITS)
        .expect("invariant: the bounds are constants that the histogram accepts")
}

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub struct TempDir(pub PathBuf);

impl TempDir {
    /// Creates a directory in the system's temporary directory, accessible only to the current
    /// user.
    pub fn create() -> anyhow::Result<Self> {
        let since_epoch = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let name = format!("weft-demo-{}-{}", std::process::id(), since_epoch.as_nanos());
        let path = std::env::temp_dir().join(name);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .with_context(|| format!("cannot create {}", path.display()))?;
        Ok(Self(path))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// The child process of one generation of a peer.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    pub(crate) name: String,
    pub(crate) id: LifeId,
    pub(crate) report: Report,
    /// Latencies of the records that this process applied from other peers.
    pub(crate) latencies: Histogram<u64>,
    /// Whether the process was sent the `start` command.
    pub(crate) started: bool,
    /// Whether the demo killed the process.
    pub(crate) killed: bool,
    number: u64,
    child: Child,
    published: Tail,
    applied: Tail,
}

impl ChildProcess {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    fn send(&mut self, command: PeerCommand) {
        if let Some(stdin) = &mut self.child.stdin {
            // A dead peer is detected by EOF on its stdout, so a write error can be ignored.
            writeln!(stdin, "{}", command.as_str()).ok();
        }
        self.started |= command == PeerCommand::Start;
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// A process number and its report, or `None` at EOF on its stdout.
type PeerOutput = (u64, Option<Report>);

/// All processes of a demo, including killed ones, in the order they were started.
pub(crate) struct Fleet {
    // Fields drop in declaration order, so no process outlives the directory it writes to.
    pub(crate) processes: Vec<ChildProcess>,
    pub(crate) ledger: Ledger,
    report_rx: Receiver<PeerOutput>,
    report_tx: SyncSender<PeerOutput>,
    dir: TempDir,
}

impl Fleet {
    pub(crate) fn new(dir: TempDir) -> Self {
        let (report_tx, report_rx) = sync_channel(REPORTS_MAX);
        Self { processes: Vec::new(), ledger: Ledger::default(), report_rx, report_tx, dir }
    }

    pub(crate) fn files(&self) -> Files {
        Files(self.dir.0.clone())
    }

    /// Starts a process and returns its index in `processes`. Overwrites `args.life` and
    /// `args.dir`.
    pub(crate) fn spawn(&mut self, mut args: PeerArgs, required: Owed) -> anyhow::Result<usize> {
        let index = self.processes.len();
        let number = index as u64;
        let files = self.files();
        args.life = number;
        args.dir.clone_from(&files.0);
        let log = fs::File::create_new(files.log(number))?;
        let program = std::env::current_exe().context("cannot locate the weft executable")?;
        let mut child = Command::new(program)
            .args(command_line(&args))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            // In a separate process group, Ctrl-C reaches only the parent, which then shuts the
            // demo down cleanly.
            .process_group(0)
            .spawn()
            .context("cannot start a peer")?;
        let stdout = child.stdout.take().context("invariant: stdout is piped")?;
        let report_tx = self.report_tx.clone();
        let id = self.ledger.add(&args.name, required);
        self.processes.push(ChildProcess {
            name: args.name,
            id,
            report: Report::default(),
            latencies: latency_histogram(),
            started: false,
            killed: false,
            number,
            child,
            published: Tail::new(files.published(number)),
            applied: Tail::new(files.applied(number)),
        });
        thread::Builder::new().name(format!("hear-{number}")).spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                // A peer prints only reports, so an invalid line was truncated by a kill.
                if let Ok(report) = serde_json::from_str(&line)
                    && report_tx.send((number, Some(report))).is_err()
                {
                    return;
                }
            }
            report_tx.send((number, None)).ok();
        })?;
        Ok(index)
    }

    /// Returns the processes that were not killed.
    pub(crate) fn live(&self) -> impl Iterator<Item = &ChildProcess> {
        self.processes.iter().filter(|process| !process.killed)
    }

    /// Sends a command to one process.
    pub(crate) fn send(&mut self, index: usize, command: PeerCommand) {
        self.processes[index].send(command);
    }

    /// Sends a command to all live processes.
    pub(crate) fn broadcast(&mut self, command: PeerCommand) {
        self.processes
            .iter_mut()
            .filter(|process| !process.killed)
            .for_each(|process| process.send(command));
    }

    /// Kills a process with SIGKILL and reaps it.
    pub(crate) fn kill(&mut self, index: usize) -> io::Result<()> {
        let process = &mut self.processes[index];
        process.killed = true;
        process.child.kill()?;
        process.child.wait()?;
        self.ledger.killed(self.processes[index].id);
        Ok(())
    }

    /// Receives reports for `duration`.
    ///
    /// Fails if a peer reports an error or exits unexpectedly. In the latter case, the error
    /// includes the end of its log.
    pub(crate) fn receive_reports(&mut self, duration: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + duration;
        while let Ok((number, report)) =
            self.report_rx.recv_timeout(deadline.saturating_duration_since(Instant::now()))
        {
            let files = self.files();
            let Some(process) = self.processes.iter_mut().find(|process| process.number == number)
            else {
                continue;
            };
            match report {
                Some(report) => {
                    if let Some(error) = &report.error {
                        bail!("{} failed: {error}", process.name);
                    }
                    if let Some(at) = report.owed_from {
                        self.ledger.joined(process.id, at);
                    }
                    process.report = report;
                }
                None if process.killed => {}
                None => {
                    let status = process.child.wait()?;
                    let log = fs::read_to_string(files.log(number)).unwrap_or_default();
                    return Err(anyhow!("{} exited ({status}): {}", process.name, log_tail(&log)));
                }
            }
        }
        Ok(())
    }

    /// Feeds new entries from all journals into the ledger.
    pub(crate) fn read_journals(&mut self) -> io::Result<()> {
        let Self { processes, ledger, .. } = self;
        // Read the applied journals first. The matching published entries are then already on disk,
        // except for the few records whose publish call has not returned.
        for process in processes.iter_mut() {
            process.applied.observed(|observed| ledger.observed(process.id, observed))?;
        }
        for process in processes.iter_mut() {
            process
                .published
                .published(|origin, call| ledger.published(process.id, origin, call))?;
        }
        for process in processes.iter_mut() {
            for nanos in ledger.latencies(process.id) {
                process.latencies.saturating_record(nanos);
            }
        }
        Ok(())
    }

    /// Asks all live processes to leave the mesh and exit. Any that miss the deadline are killed.
    pub(crate) fn quit(mut self) {
        self.broadcast(PeerCommand::Quit);
        let deadline = Instant::now() + QUIT_TIMEOUT;
        for process in &mut self.processes {
            while matches!(process.child.try_wait(), Ok(None)) && Instant::now() < deadline {
                thread::sleep(QUIT_POLL_INTERVAL);
            }
        }
    }
}

/// Returns the command line of the hidden `demo-peer` subcommand. See [`PeerArgs`].
fn command_line(args: &PeerArgs) -> Vec<String> {
    let mut line = vec!["demo-peer".to_owned()];
    let mut push_flag = |flag: &str, value: String| line.push(format!("--{flag}={value}"));
    push_flag("name", args.name.clone());
    push_flag("cluster", args.cluster.clone());
    push_flag("bind", args.bind.to_string());
    if let Some(seed) = &args.seed {
        push_flag("seed", seed.clone());
    }
    push_flag("peers", args.peers.to_string());
    push_flag("dir", args.dir.display().to_string());
    push_flag("life", args.life.to_string());
    push_flag("keys", args.keys.to_string());
    push_flag("zipf", args.zipf.to_string());
    if let Some(trace) = &args.trace {
        push_flag("trace", trace.display().to_string());
    }
    push_flag("trace-offset", args.trace_offset.to_string());
    push_flag("rate", args.rate.to_string());
    push_flag("random", args.random.to_string());
    if let Some(bytes) = args.socket_buffer {
        push_flag("socket-buffer", bytes.to_string());
    }
    if args.delivery_only {
        line.push("--delivery-only".to_owned());
    }
    if args.insecure {
        line.push("--insecure".to_owned());
    }
    line
}

fn log_tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
    match lines.len() {
        0 => "no output".into(),
        count => lines[count.saturating_sub(LOG_SHOWN_LINES)..].join("; "),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: PeerArgs,
    }

    #[test]
    fn peer_command_line_round_trips() {
        let args = PeerArgs {
            name: "peer-3".into(),
            cluster: "weft-demo-1".into(),
            bind: "127.0.0.1:0".parse().unwrap(),
            seed: Some("127.0.0.1:7946".into()),
            peers: 5,
            dir: "/tmp/a b".into(),
            life: 5,
            keys: 100,
            zipf: 0.99,
            trace: Some("/tmp/a b/trace".into()),
            trace_offset: 17,
            rate: 2_000,
            delivery_only: true,
            random: u64::MAX,
            insecure: true,
            socket_buffer: Some(4_096),
        };
        let parsed = CommandLine::parse_from(command_line(&args)).args;
        assert_eq!(format!("{parsed:?}"), format!("{args:?}"));
    }

    #[test]
    fn log_tail_keeps_the_last_non_empty_lines() {
        assert_eq!(log_tail(""), "no output");
        assert_eq!(log_tail("1\n2\n\n3\n4\n5\n6\n"), "2; 3; 4; 5; 6");
    }

    #[test]
    fn temp_dir_is_removed_on_drop() {
        let path = {
            let dir = TempDir::create().unwrap();
            fs::write(dir.0.join("file"), "x").unwrap();
            dir.0.clone()
        };
        assert!(!path.exists());
    }
}
