//! Times commands for `INFO commandstats` and `SLOWLOG`.
//!
//! A command counts on its client's agent, with the time that it took wherever it ran. Reading the
//! clock takes about a fifth as long as a `GET`, so a run of brief commands with one name is timed as
//! a whole.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::client::{ClientId, Pending};
use super::{Command, Engine};
use crate::command::args::is;
use crate::command::{self, Usage, Usages};
use crate::leader::Outcome;

/// The most commands in a run, and the most bytes of arguments and reply in each.
const RUN_LEN_MAX: u64 = 32;
const BRIEF_BYTES_MAX: usize = 1 << 10;
/// Below this threshold of the slow log, every command is timed by itself.
const RUN_TIME_MAX: Duration = Duration::from_millis(1);
/// How much of a command the slow log keeps, as in Redis.
const LOGGED_ARGS_MAX: usize = 32;
const LOGGED_ARG_BYTES_MAX: usize = 128;
/// The most error codes that are counted, and their longest. Scripts can invent any.
const ERROR_CODES_MAX: usize = 128;
const ERROR_CODE_BYTES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Monitor {
    pub(super) usages: Usages,
    pub(super) errors: BTreeMap<String, u64>,
    /// The newest first.
    pub(super) slow_log: VecDeque<SlowCommand>,
    next_slow_id: u64,
    run: Option<Run>,
    pub(super) input_bytes: u64,
    pub(super) output_bytes: u64,
    pub(super) peak_bytes: usize,
    pub(super) commands_per_second: u64,
    /// A time, and the number of commands until then.
    sample: (Duration, u64),
}

#[derive(Debug)]
struct Run {
    name: &'static str,
    started_at: Duration,
    usage: Usage,
}

#[derive(Debug)]
pub(super) struct SlowCommand {
    pub(super) id: u64,
    pub(super) unix_seconds: i64,
    pub(super) time: Duration,
    pub(super) args: Vec<Vec<u8>>,
    pub(super) addr: String,
    pub(super) client_name: String,
}

impl Monitor {
    pub(super) fn reset_counters(&mut self) {
        (self.usages, self.errors) = Default::default();
        (self.input_bytes, self.output_bytes, self.peak_bytes) = (0, 0, 0);
    }

    pub(super) fn sample(&mut self, now: Duration, commands: u64, used_bytes: usize) {
        self.peak_bytes = self.peak_bytes.max(used_bytes);
        let seconds = now.saturating_sub(self.sample.0).as_secs_f64();
        if seconds >= 1.0 {
            self.commands_per_second = ((commands - self.sample.1) as f64 / seconds) as u64;
            self.sample = (now, commands);
        }
    }

    /// Ends the current run, and returns its time.
    fn end_run(&mut self, now: Duration) -> Option<Duration> {
        let Run { name, started_at, usage } = self.run.take()?;
        let time = now.saturating_sub(started_at);
        self.usages.entry(name).or_default().add(Usage { time, ..usage });
        Some(time)
    }
}

impl Engine {
    /// Starts timing a command that runs outside a request.
    #[inline]
    pub(super) fn start_timing(&mut self, name: &'static str) {
        if !self.monitor.run.as_ref().is_some_and(|run| std::ptr::eq(run.name, name)) {
            let started_at = self.extension.now();
            self.monitor.end_run(started_at);
            self.monitor.run = Some(Run { name, started_at, usage: Usage::default() });
        }
    }

    /// Counts that command. If it [is brief](Self::is_brief), its run stays open.
    #[inline]
    pub(super) fn count_call(
        &mut self,
        id: ClientId,
        args: &[&[u8]],
        is_brief: bool,
        has_failed: bool,
    ) {
        let Some(Run { usage, .. }) = &mut self.monitor.run else { return };
        (usage.calls, usage.failed) = (usage.calls + 1, usage.failed + u64::from(has_failed));
        if (!is_brief || usage.calls == RUN_LEN_MAX)
            && let Some(time) = self.stop_timing()
        {
            self.log_if_slow(id, args, time);
        }
    }

    /// Ends the open run. Call it before any other work.
    pub(super) fn stop_timing(&mut self) -> Option<Duration> {
        self.monitor.run.as_ref()?;
        self.monitor.end_run(self.extension.now())
    }

    /// Returns whether a command that has just run cannot have been slow.
    #[inline]
    pub(super) fn is_brief(&self, args: &[&[u8]], reply_len: usize) -> bool {
        ["get", "set", "incr", "xadd"].iter().any(|name| is(args[0], name))
            && args.len() <= 5
            && !self.keyspace.has_just_evicted()
            && reply_len + args.iter().map(|arg| arg.len()).sum::<usize>() <= BRIEF_BYTES_MAX
            && self.config.slow_log_threshold.is_none_or(|threshold| threshold >= RUN_TIME_MAX)
    }

    /// Counts the commands of a request, and those that its scripts have called.
    pub(super) fn count_request(&mut self, id: ClientId, pending: &Pending, outcome: &Outcome) {
        outcome
            .replies()
            .filter_map(|it| it.strip_prefix(b"-"))
            .for_each(|it| self.count_error(it));
        let (mut total, mut run) = (Duration::ZERO, Usage::default());
        let replies = outcome.replies().filter(|_| !outcome.is_aborted);
        for (index, (mut args, reply)) in pending.request.commands.iter().zip(replies).enumerate() {
            run.add(Usage::call(Duration::ZERO, reply.starts_with(b"-")));
            // A refusal has no times.
            let Some(time) =
                outcome.details.times.get(index).copied().unwrap_or(Some(Duration::ZERO))
            else {
                continue;
            };
            if let Some(original) = pending.by_digest.iter().flat_map(|it| it.iter()).next() {
                args[..original.len()].copy_from_slice(&original);
            }
            if let Some(command) = Command::find(args[0]) {
                self.monitor
                    .usages
                    .entry(command.describe().name)
                    .or_default()
                    .add(Usage { time, ..run });
            }
            (total, run) = (total.saturating_add(time), Usage::default());
            self.log_if_slow(id, &args, time);
        }
        for (name, usage) in &outcome.details.script_calls {
            if let Some(spec) = command::find(name.as_bytes()) {
                self.monitor.usages.entry(spec.name).or_default().add(*usage);
            }
        }
        if pending.queued.is_some() {
            let has_failed = outcome.is_aborted && !outcome.replies.is_empty();
            self.monitor.usages.entry("exec").or_default().add(Usage::call(total, has_failed));
        }
    }

    pub(super) fn count_rejection(&mut self, name: &[u8]) {
        if let Some(command) = Command::find(name) {
            self.monitor.usages.entry(command.describe().name).or_default().rejected += 1;
        }
    }

    pub(super) fn count_error(&mut self, text: &[u8]) {
        self.counters.errors += 1;
        let code =
            text.iter().take(ERROR_CODE_BYTES_MAX).take_while(|it| it.is_ascii_alphanumeric());
        let (code, errors) =
            (String::from_iter(code.map(|&it| char::from(it))), &mut self.monitor.errors);
        if errors.len() < ERROR_CODES_MAX || errors.contains_key(&code) {
            *errors.entry(code).or_default() += 1;
        }
    }

    fn log_if_slow(&mut self, id: ClientId, args: &[&[u8]], time: Duration) {
        if self.config.slow_log_threshold.is_none_or(|threshold| time < threshold) {
            return;
        }
        let (client, monitor) = (&self.clients[id], &mut self.monitor);
        monitor.slow_log.push_front(SlowCommand {
            id: monitor.next_slow_id,
            unix_seconds: self.keyspace.now_ms() / 1_000,
            time,
            args: abridge(args),
            addr: client.addr.clone(),
            client_name: client.name.clone(),
        });
        monitor.next_slow_id += 1;
        monitor.slow_log.truncate(self.config.slow_log_len);
    }
}

fn abridge(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let first_secret = if is(args[0], "auth") {
        1
    } else if is(args[0], "hello") {
        2
    } else {
        usize::MAX
    };
    let shorten = |(index, arg): (usize, &&[u8])| match arg.split_at_checked(LOGGED_ARG_BYTES_MAX) {
        _ if index >= first_secret => b"(redacted)".to_vec(),
        _ if index + 1 == LOGGED_ARGS_MAX && args.len() > LOGGED_ARGS_MAX => {
            format!("... ({} more arguments)", args.len() - index).into()
        }
        Some((start, rest @ [_, ..])) => {
            [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => arg.to_vec(),
    };
    args.iter().enumerate().take(LOGGED_ARGS_MAX).map(shorten).collect()
}
