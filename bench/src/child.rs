//! A benchmark child process: a publisher, a receiver or an idle member.
//!
//! It runs a [`Task`], reads commands from stdin, reports events on stdout and writes a journal to
//! the run's directory. The coordinator verifies the results. Keys, clocks and journals are common
//! to all systems; system-specific code is behind the traits in [`system`].

use std::io::{self, BufRead};
use std::ops::Range;
use std::process;
use std::slice::Chunks;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::mpsc::{self, Receiver as Channel};
use std::thread;

use anyhow::{Context, anyhow, bail};

use crate::journal::{self, Entry};
use crate::keys::{self, Key};
use crate::pacer::Pacer;
use crate::system::{self, AppliedLog, Publisher, StopSignal};
use crate::task::{ChildReport, Event, Instruction, Role, Task, emit};
use crate::{stats, sys};

/// Exit code of a child whose coordinator has exited. Nothing reads it.
const EXIT_ORPHANED: i32 = 3;
/// Capacity of the instruction channel. A child receives only two instructions.
const INSTRUCTIONS_MAX: usize = 2;

/// Runs the task, and reports any error to the coordinator as well as returning it.
pub(crate) fn run(task: &Task) -> anyhow::Result<()> {
    let instructions = spawn_stdin_reader();
    let outcome = match task.role {
        Role::Publisher => publish(task, &instructions),
        Role::Receiver => receive(task, &instructions),
        Role::Idle => idle(task, &instructions),
    };
    if let Err(error) = &outcome {
        emit(&Event::Failed { message: format!("{error:#}") });
    }
    outcome
}

fn spawn_stdin_reader() -> Channel<Instruction> {
    let (sender, instructions) = mpsc::sync_channel(INSTRUCTIONS_MAX);
    thread::spawn(move || {
        for line in io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            if let Some(instruction) = Instruction::parse(&line) {
                sender.send(instruction).ok();
            }
        }
        process::exit(EXIT_ORPHANED);
    });
    instructions
}

fn wait_for(instructions: &Channel<Instruction>, expected: Instruction) -> anyhow::Result<()> {
    while instructions.recv().context("the coordinator closed the command pipe")? != expected {}
    Ok(())
}

fn idle(task: &Task, instructions: &Channel<Instruction>) -> anyhow::Result<()> {
    let app = system::App::member(task, &[])?;
    emit(&Event::Ready);
    wait_for(instructions, Instruction::Go)?;
    let probe = app.wire_probe()?;
    let before = probe()?;
    emit(&Event::Armed);
    wait_for(instructions, Instruction::Finish)?;
    let traffic = probe()?.zip(before).map(|(after, before)| after.since(before));
    emit(&Event::Report(ChildReport { wire: traffic, ..ChildReport::default() }));
    Ok(())
}

fn publish(task: &Task, instructions: &Channel<Instruction>) -> anyhow::Result<()> {
    let keys = keys::generate(task.seed, task.records);
    let mut publisher = system::publisher(task, &keys)?;
    let assigned = task.first..task.first + task.count;
    let assigned = keys.get(assigned).context("the assigned key range is out of bounds")?.to_vec();
    let calls = Arc::new(CallLog::new(assigned.len()));
    emit(&Event::Ready);
    wait_for(instructions, Instruction::Go)?;
    // Publish on a separate thread, so that a blocked publisher can still report.
    let worker = (Arc::clone(&calls), assigned.clone(), task.rate, task.keys_per_call);
    let publishing = thread::Builder::new().name("publish".into()).spawn(move || {
        let (calls, assigned, rate, keys_per_call) = worker;
        match publish_keys(publisher.as_mut(), assigned.chunks(keys_per_call), rate, &calls) {
            Ok(()) => emit(&Event::Published),
            Err(error) => emit(&Event::Failed { message: format!("{error:#}") }),
        }
        publisher
    })?;
    // The join handle keeps the publisher alive, because leaving the mesh right after publishing
    // could lose records.
    wait_for(instructions, Instruction::Finish)?;
    let hasher = keys::hasher();
    let calls = calls.stop();
    let entries: Vec<Entry> = assigned
        .iter()
        .zip(&calls)
        .map(|(key, call)| Entry { hash: hasher.hash(key).0, at: call.started })
        .collect();
    journal::save(&task.journal, &entries)?;
    let mut costs = stats::histogram();
    calls.iter().for_each(|call| costs.saturating_record(call.duration));
    let publish_ns = Some(stats::quantiles(&costs, 1.0));
    emit(&Event::Report(ChildReport { publish_ns, ..ChildReport::default() }));
    drop(publishing);
    Ok(())
}

/// Start time and duration of one publish call, in nanoseconds.
#[derive(Clone, Copy)]
struct Call {
    started: u64,
    duration: u64,
}

/// Timings of the call that published each key, written by the publishing thread and read by the
/// reporting thread.
struct CallLog {
    started: Vec<AtomicU64>,
    duration: Vec<AtomicU64>,
    done: AtomicUsize,
    stopped: AtomicBool,
}

impl CallLog {
    /// Preallocates and touches space for `count` keys, so that page faults are not measured.
    fn new(count: usize) -> Self {
        let preallocate = || (0..count).map(|_| AtomicU64::new(1)).collect();
        Self {
            started: preallocate(),
            duration: preallocate(),
            done: 0.into(),
            stopped: false.into(),
        }
    }

    fn record(&self, keys: Range<usize>, start: u64, end: u64) {
        for index in keys.clone() {
            self.started[index].store(start, Relaxed);
            self.duration[index].store(end - start, Relaxed);
        }
        // Release: pairs with the load in `stop`, which must see the timings that this count
        // covers.
        self.done.store(keys.end, Release);
    }

    /// Stops the publisher before its next call, and returns the call of each published key.
    fn stop(&self) -> Vec<Call> {
        // Relaxed: the flag does not publish any other data.
        self.stopped.store(true, Relaxed);
        // Acquire: pairs with the store in `record`.
        let done = self.done.load(Acquire);
        let calls = self.started.iter().zip(&self.duration).take(done);
        calls
            .map(|(started, duration)| Call {
                started: started.load(Relaxed),
                duration: duration.load(Relaxed),
            })
            .collect()
    }
}

fn publish_keys(
    publisher: &mut dyn Publisher,
    assigned: Chunks<'_, Key>,
    rate: u64,
    calls: &CallLog,
) -> anyhow::Result<()> {
    sys::precise_timers();
    let mut now = sys::monotonic_nanos();
    let pacer = Pacer::new(now, rate);
    let mut index = 0;
    for keys in assigned {
        if calls.stopped.load(Relaxed) {
            return Ok(());
        }
        if rate > 0 {
            pacer.wait(index as u64);
            now = sys::monotonic_nanos();
        }
        publisher.publish(keys)?;
        if rate > 0 {
            publisher.flush()?;
        }
        // At full speed, one call's end is the next one's start, which saves a clock read.
        let end = sys::monotonic_nanos();
        calls.record(index..index + keys.len(), now, end);
        index += keys.len();
        now = end;
    }
    publisher.flush()
}

fn receive(task: &Task, instructions: &Channel<Instruction>) -> anyhow::Result<()> {
    let keys = keys::generate(task.seed, task.records);
    let mut receiver = system::receiver(task, &keys)?;
    let probe = receiver.traffic_probe()?;
    let stop = Arc::new(StopSignal::default());
    let mut applied = AppliedLog::new(task.records);
    let stopped = Arc::clone(&stop);
    let worker = thread::Builder::new().name("receive".into()).spawn(move || {
        let outcome = receiver.run(&mut applied, &stopped);
        if let Err(error) = &outcome {
            emit(&Event::Failed { message: format!("{error:#}") });
        }
        outcome.map(|()| (applied, receiver.cache_len()))
    })?;
    emit(&Event::Ready);
    wait_for(instructions, Instruction::Go)?;
    let before = probe()?;
    emit(&Event::Armed);
    wait_for(instructions, Instruction::Finish)?;
    let traffic = probe()?.zip(before).map(|(after, before)| after.since(before));
    stop.set();
    let Ok(outcome) = worker.join() else { bail!("the receiving thread panicked") };
    let (applied, remaining) = outcome.map_err(|error| anyhow!("receiver failed: {error:#}"))?;
    journal::save(&task.journal, applied.entries())?;
    emit(&Event::Report(ChildReport { wire: traffic, left: remaining, publish_ns: None }));
    Ok(())
}
