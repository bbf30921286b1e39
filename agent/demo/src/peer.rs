//! Demo child process, which embeds the mesh like any application.
//!
//! It reads commands from stdin (`start`, `stop`, `check`, `quit`) and exits at end of file, which
//! means that the parent died. It writes one `Report` per line to stdout and journals the records
//! it applies. `Application` runs the workload on a separate thread. The parent checks the results.

use std::io::{self, BufRead, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, anyhow};
use tokio::sync::mpsc::{Receiver, channel};
use weft::mesh::monotonic_nanos;
use weft::status::MemberState;
use weft::watch::{AppliedBatch, WatchBatch};
use weft::{Cache, Mesh};

use crate::application::{Application, Progress, compare, open_cache};
use crate::journal::{AppliedWriter, Origin};
use crate::protocol::{Files, PeerArgs, PeerCommand, Report};
use crate::store::Store;

/// Number of batches by which the journal may lag. At one record per batch this covers a few
/// seconds in which a busy machine does not schedule the journal's thread.
const WATCH_BATCHES: usize = 65_536;
/// Interval of the membership check, and so the resolution of the reported join time.
const TICK: Duration = Duration::from_millis(20);
/// Ticks between flushes of the applied journal. Flushing every 100 ms keeps the live table current
/// at negligible cost.
const FLUSH_TICKS: u32 = 5;
/// Ticks between reports.
const REPORT_TICKS: u32 = 10;
/// Delay from a peer seeing all members until it must apply every new record. On any machine that
/// can run the demo, joining completes within this time, so it cannot explain a later loss.
const JOIN_GRACE: Duration = Duration::from_millis(500);
/// Capacity of the command queue. The parent sends each process four commands.
const COMMANDS_MAX: usize = 4;

/// Runs a peer until it receives `quit`. Must not be called inside a tokio runtime.
///
/// Fails if the mesh does not start or a journal cannot be written.
pub fn run(args: PeerArgs) -> anyhow::Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let peer = DemoPeer::start(args).await?;
        peer.serve().await
    })?;
    Ok(ExitCode::SUCCESS)
}

struct DemoPeer {
    args: PeerArgs,
    mesh: Mesh,
    cache: Cache<u64>,
    journal: AppliedWriter,
    commands: Receiver<PeerCommand>,
    application: Option<JoinHandle<anyhow::Result<()>>>,
    progress: Arc<Progress>,
    report: Report,
}

impl DemoPeer {
    async fn start(args: PeerArgs) -> anyhow::Result<Self> {
        let commands = listen_to_parent(Files(args.dir.clone()), args.life);
        let mut builder = Mesh::builder(args.cluster.as_str())
            .name(args.name.as_str())
            .bind(args.bind)
            .insecure(args.insecure)
            .watch_capacity(WATCH_BATCHES);
        if let Some(seed) = &args.seed {
            builder = builder.seed(seed.as_str());
        }
        if let Some(bytes) = args.socket_buffer {
            builder = builder.socket_buffer(bytes);
        }
        let mesh = builder.start().await?;
        let cache = open_cache(&mesh, &args)?;
        let journal = AppliedWriter::create(&Files(args.dir.clone()).applied(args.life))?;
        let report = Report { addr: mesh.status().addr.to_string(), ..Report::default() };
        Ok(Self {
            args,
            mesh,
            cache,
            journal,
            commands,
            application: None,
            progress: Arc::default(),
            report,
        })
    }

    async fn serve(mut self) -> anyhow::Result<()> {
        let mut watch = self.mesh.watch_batches().with_intents();
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut ticks = 0_u32;
        loop {
            tokio::select! {
                batch = watch.next() => match batch {
                    Some(batch) => self.journal_batch(&batch)?,
                    None => return Err(anyhow!("the mesh stopped unexpectedly")),
                },
                _ = tick.tick() => {
                    self.on_tick(ticks)?;
                    ticks = ticks.wrapping_add(1);
                }
                command = self.commands.recv() => match command {
                    Some(PeerCommand::Quit) | None => break,
                    Some(command) => self.handle_command(command).await?,
                },
            }
        }
        self.journal.flush(monotonic_nanos())?;
        self.mesh.leave().await;
        Ok(())
    }

    fn journal_batch(&mut self, batch: &WatchBatch) -> io::Result<()> {
        match batch {
            WatchBatch::Applied(batch) => self.journal_records(batch),
            WatchBatch::Flushed { .. } => self.journal.flushed(),
            WatchBatch::Lagged(records) => self.journal.lagged(*records),
            other => Err(io::Error::other(format!("cannot journal watch event {other:?}"))),
        }
    }

    /// Journals the invalidations of the application's writes, and the positions of other records.
    fn journal_records(&mut self, batch: &AppliedBatch) -> io::Result<()> {
        let origin = Origin { peer: batch.peer, boot: batch.boot };
        let seq = |index: usize| batch.first_seq + index as u64;
        let mut next = 0;
        // Intents belong to no run. Only the invalidations in a killed peer's place have a reason.
        for run in batch.runs.iter().filter(|run| run.reason.is_none()) {
            self.journal.skipped(origin, seq(next)..seq(run.records.start))?;
            let hashes = &batch.hashes[run.records.clone()];
            self.journal.applied(origin, seq(run.records.start), batch.applied_at, hashes)?;
            next = run.records.end;
        }
        self.journal.skipped(origin, seq(next)..seq(batch.hashes.len()))
    }

    /// Checks whether the peer has joined, flushes the journal and sends a report, each when due.
    fn on_tick(&mut self, ticks: u32) -> anyhow::Result<()> {
        let report_due = ticks.is_multiple_of(REPORT_TICKS);
        let was_joined = self.report.owed_from.is_some();
        if report_due || !was_joined {
            let members = self.mesh.members();
            let alive = members.iter().filter(|member| member.state == MemberState::Alive);
            self.report.alive = alive.count();
            // Also wait for `joined`: a peer that starts together with all the others initially
            // holds records back.
            let joined = self.report.alive >= self.args.peers && self.mesh.status().joined;
            if !was_joined && joined {
                let grace = u64::try_from(JOIN_GRACE.as_nanos())?;
                self.report.owed_from = Some(monotonic_nanos() + grace);
            }
        }
        if ticks.is_multiple_of(FLUSH_TICKS) {
            self.journal.flush(monotonic_nanos())?;
        }
        let is_finished = self.application.as_ref().is_some_and(JoinHandle::is_finished);
        if report_due || is_finished || self.report.owed_from.is_some() != was_joined {
            self.send_report()?;
        }
        Ok(())
    }

    async fn handle_command(&mut self, command: PeerCommand) -> anyhow::Result<()> {
        match command {
            PeerCommand::Start if self.application.is_none() => {
                let application = Application::new(
                    &self.args,
                    &self.cache,
                    self.mesh.status().boot,
                    &self.progress,
                )?;
                self.application = Some(
                    thread::Builder::new()
                        .name("application".into())
                        .spawn(|| application.run())?,
                );
            }
            // Relaxed: the flag carries no other data.
            PeerCommand::Stop => self.progress.stop.store(true, Ordering::Relaxed),
            PeerCommand::Check => {
                let (cache, keys) = (self.cache.clone(), self.args.keys);
                let store = Store::open(&Files(self.args.dir.clone()).store())?;
                let comparison = tokio::task::spawn_blocking(move || compare(&cache, &store, keys));
                let (checked, stale) = comparison.await??;
                self.report.checked = Some(checked);
                self.report.stale = stale;
            }
            PeerCommand::Start | PeerCommand::Quit => {}
        }
        self.send_report()
    }

    fn send_report(&mut self) -> anyhow::Result<()> {
        if self.application.as_ref().is_some_and(JoinHandle::is_finished) {
            let result = self.application.take().map(JoinHandle::join);
            self.report.error = match result {
                Some(Ok(Err(error))) => Some(format!("{error:#}")),
                Some(Err(_)) => Some("the application thread panicked".into()),
                Some(Ok(Ok(()))) | None => None,
            };
        }
        self.report.publishing = self.application.is_some();
        // Relaxed: a report is only a snapshot. Once the thread has finished, the join above orders
        // the final count.
        self.report.published = self.progress.published.load(Ordering::Relaxed);
        let mut line = serde_json::to_string(&self.report)?;
        line.push('\n');
        let mut stdout = io::stdout().lock();
        stdout.write_all(line.as_bytes()).context("cannot report to the parent process")?;
        Ok(stdout.flush()?)
    }
}

/// Spawns a thread that reads commands from stdin. It exits the process if the parent terminates
/// for any reason.
fn listen_to_parent(files: Files, process: u64) -> Receiver<PeerCommand> {
    let (sender, commands) = channel(COMMANDS_MAX);
    thread::spawn(move || {
        for line in io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            match PeerCommand::parse(&line) {
                Some(command) if sender.blocking_send(command).is_err() => return,
                Some(PeerCommand::Quit) => return,
                Some(_) => {}
                None => eprintln!("unknown command {line:?}"),
            }
        }
        files.remove_orphaned(process);
        Mesh::skip_leave_at_exit();
        std::process::exit(1);
    });
    commands
}
