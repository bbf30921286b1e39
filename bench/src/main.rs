//! `weft-bench`: compares Weft with other systems on identical workloads in the same run.
//!
//! Results go to stdout as a table or JSON, and progress goes to stderr. Exit codes: 0 success, 1
//! records were lost, 2 invalid arguments, 4 the benchmark failed to run, 130 interrupted.

mod bar_chart;
mod baseline;
mod brokers;
mod cache;
mod chart;
mod child;
mod cluster;
mod dashboard;
mod fleet;
mod idle;
mod journal;
mod keys;
mod local_mesh;
mod machine;
mod network;
mod pacer;
mod progress;
mod reads;
mod redis_client;
mod regions;
mod replicated;
mod report;
mod scaling;
mod server;
mod stats;
mod suite;
mod summary;
mod sys;
mod system;
mod target;
mod task;
mod values;

use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};

use crate::suite::Options;
use crate::task::Task;

/// Counts allocations during the cache memory benchmark.
#[global_allocator]
static ALLOCATOR: cache::CountingAllocator = cache::CountingAllocator;

/// Records were lost.
const EXIT_LOST: u8 = 1;
/// The benchmark failed to run.
const EXIT_FAILED: u8 = 4;
/// The benchmark was interrupted by a signal.
const EXIT_INTERRUPTED: u8 = 130;

/// Compare Weft with other systems on identical workloads.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure invalidation throughput, latency and loss between processes.
    Cluster(Options),
    /// Compare the speed, hit ratio and memory use of Weft's cache with other caches.
    Cache(cache::Options),
    /// Measure writes, initial synchronisation and reads of a replicated namespace.
    Replicated(replicated::Options),
    /// Compare reads from a Weft cache with reads from a Redis server.
    Reads(reads::Options),
    /// Measure catch-up, gateway failover and replication between two regions.
    Regions(regions::Options),
    /// Measure Weft over Redis, NATS and Kafka: outages, throughput and regions.
    Brokers(brokers::Options),
    /// Measure how the cost of an operation changes when unrelated data grows tenfold.
    Scaling(scaling::Options),
    /// Measure the CPU time and traffic that an open dashboard costs a mesh of five peers.
    Dashboard(dashboard::Options),
    /// Measure the network traffic and CPU usage of an idle mesh.
    Idle {
        /// Number of peers.
        #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
        peers: u16,
        /// Duration of the measurement, in seconds.
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
        seconds: u64,
        /// Output format.
        #[arg(long, value_enum, default_value_t)]
        output: Output,
    },
    #[command(name = fleet::CHILD_COMMAND, hide = true)]
    Child { task: String },
    #[command(name = baseline::CHILD_COMMAND, hide = true)]
    FloorChild { mode: String, ip: Ipv4Addr },
    #[command(name = regions::failover::CHILD_COMMAND, hide = true)]
    GatewayChild { task: String },
    #[command(name = brokers::peer::CHILD_COMMAND, hide = true)]
    BrokerChild { task: String },
    #[command(name = replicated::CHILD_COMMAND, hide = true)]
    WriteChild(replicated::WriteRound),
    #[command(name = cache::CHILD_COMMAND, hide = true)]
    MemoryChild(cache::MemoryRound),
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable tables.
    #[default]
    Table,
    /// One JSON object per line.
    Json,
}

fn main() -> ExitCode {
    let lists = ["--brokers", "--only", "--rate", "--sizes", "--systems", "--threads"];
    let args = weft::text::list::normalize_flags(std::env::args_os(), &lists);
    match run(Arguments::parse_from(args).command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_LOST),
        Err(_) if sys::interrupted() => ExitCode::from(EXIT_INTERRUPTED),
        Err(error) => {
            eprintln!("weft-bench: {error:#}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}

/// Runs a subcommand. Returns `false` if records were lost.
fn run(command: Command) -> anyhow::Result<bool> {
    match command {
        Command::Child { task } => {
            // The child sends its errors to the coordinator, which prints them.
            child::run(&serde_json::from_str::<Task>(&task)?).ok();
            Ok(true)
        }
        Command::FloorChild { mode, ip } => baseline::child(&mode, ip).map(|()| true),
        Command::GatewayChild { task } => regions::failover::child(&task).map(|()| true),
        Command::BrokerChild { task } => brokers::peer::child(&task).map(|()| true),
        Command::WriteChild(round) => round.child().map(|()| true),
        Command::MemoryChild(round) => round.child().map(|()| true),
        Command::Cache(options) => {
            sys::catch_interrupts();
            cache::run(&options)
        }
        Command::Cluster(options) => {
            sys::catch_interrupts();
            suite::run(&options)
        }
        Command::Brokers(options) => {
            sys::catch_interrupts();
            brokers::run(&options)
        }
        Command::Replicated(options) => replicated::run(&options).map(|()| true),
        Command::Reads(options) => reads::run(&options).map(|()| true),
        Command::Regions(options) => regions::run(&options).map(|()| true),
        Command::Scaling(options) => scaling::run(&options).map(|()| true),
        Command::Dashboard(options) => dashboard::run(&options).map(|()| true),
        Command::Idle { peers, seconds, output } => {
            sys::catch_interrupts();
            let idle = idle::measure(usize::from(peers), Duration::from_secs(seconds))?;
            match output {
                Output::Table => print!("{}", idle.table()),
                Output::Json => println!("{}", serde_json::to_string(&idle)?),
            }
            Ok(true)
        }
    }
}
