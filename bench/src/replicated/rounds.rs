//! Interleaved rounds of writes to Weft and Redis.
//!
//! Every measurement starts new processes with empty replicas. If Weft reused a process, later
//! rounds would find their heap already mapped, which the new Redis servers do not.

use std::env;
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use serde::Serialize;

use super::redis;
use super::replicas::{Mode, Replicas};
use crate::progress::Progress;
use crate::stats::median;
use crate::target::RatioRange;
use crate::{redis_client, summary, sys, values};

/// Hidden subcommand that runs one measurement of Weft.
pub(crate) const CHILD_COMMAND: &str = "write-child";

/// Write rates as medians over rounds, each measured until all other replicas have the writes.
#[derive(Debug, Serialize)]
pub(super) struct WriteRates {
    /// Weft, awaiting each write.
    pub(super) writes_per_second: f64,
    /// Weft, awaiting each batch.
    pub(super) batched_writes_per_second: f64,
    /// Weft, awaiting each write in a causal namespace.
    pub(super) causal_writes_per_second: f64,
    /// Redis, with pipelines of the same length as Weft's batches. `None` if it is not installed.
    pub(super) redis_writes_per_second: Option<f64>,
    /// Batched writes relative to Redis.
    #[serde(skip)]
    pub(super) batched_range: Option<RatioRange>,
    /// Single writes relative to Redis.
    #[serde(skip)]
    pub(super) single_range: Option<RatioRange>,
    /// Causal writes relative to single ones.
    #[serde(skip)]
    pub(super) causal_range: Option<RatioRange>,
}

/// The arguments of one measurement of Weft.
#[derive(Debug, clap::Args)]
pub(crate) struct WriteRound {
    mode: Mode,
    writes: usize,
    bytes: u16,
}

impl WriteRound {
    /// Measures in this process and prints the writes per second.
    pub(crate) fn child(&self) -> anyhow::Result<()> {
        let values = values::generate(self.writes, self.bytes).into();
        let write = async { Replicas::start(self.mode).await?.write(self.mode, &values).await };
        println!("{}", summary::block_on(write)?);
        Ok(())
    }
}

/// Runs `rounds` rounds of `writes` values of `bytes` bytes. The order rotates by one each round.
pub(super) fn measure(rounds: usize, writes: usize, bytes: u16) -> anyhow::Result<WriteRates> {
    let values = values::generate(writes, bytes);
    let [mut single, mut batched, mut causal, mut redis] = [const { Vec::new() }; 4];
    let systems = 3 + usize::from(redis_client::is_installed());
    let mut progress = Progress::new(rounds * systems);
    for round in 0..rounds {
        for offset in 0..systems {
            progress.step(&format!("writes, round {}", round + 1));
            match (round + offset) % systems {
                0 => single.push(run_child("single", writes, bytes)?),
                1 => batched.push(run_child("batched", writes, bytes)?),
                2 => causal.push(run_child("causal", writes, bytes)?),
                _ => redis.push(redis::writes_per_second(&values)?),
            }
        }
    }
    Ok(WriteRates {
        batched_range: RatioRange::of(&batched, &redis, f64::clone),
        single_range: RatioRange::of(&single, &redis, f64::clone),
        causal_range: RatioRange::of(&causal, &single, f64::clone),
        writes_per_second: median(single).context("no write round ran")?,
        batched_writes_per_second: median(batched).context("no write round ran")?,
        causal_writes_per_second: median(causal).context("no write round ran")?,
        redis_writes_per_second: median(redis),
    })
}

/// Runs a [`WriteRound`] in a new process and returns its result.
fn run_child(mode: &str, writes: usize, bytes: u16) -> anyhow::Result<f64> {
    let mut command = Command::new(env::current_exe()?);
    command.args([CHILD_COMMAND, mode, &writes.to_string(), &bytes.to_string()]);
    sys::kill_on_parent_exit(&mut command);
    let output = command.stderr(Stdio::inherit()).output().context("cannot start a write round")?;
    ensure!(output.status.success(), "a round of {mode} writes failed: {}", output.status);
    let rate = String::from_utf8_lossy(&output.stdout).trim().parse();
    rate.context("cannot parse the result of a write round")
}
