//! `weft-sim scale`: reports the cost of a mesh by size, as a table, JSON or an SVG chart.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;
use weft::sim::scale::{self, Idle, Kinds, Loaded};
use weft_proto::event::Purpose;

use crate::chart::{Line, Panel, svg};
use crate::output::{self, EXIT_CHECK_FAILED, Format};

/// Minimum fraction of deliveries that must succeed without repair.
const FIRST_TRY_MIN: f64 = 0.999;
/// Maximum packets per peer and batch.
const PACKETS_MAX: f64 = 2.2;

#[derive(Debug, Args)]
pub(crate) struct ScaleArgs {
    /// Sizes of the idle meshes to measure
    ///
    /// Memory grows quadratically; 1,000 peers need about 1 GB. Meshes of more than 1,000 peers run
    /// unencrypted, which needs less than half the memory.
    #[arg(long, value_delimiter = ',', default_values_t = [5, 50, 500], value_name = "N,...",
          value_parser = RangedU64ValueParser::<usize>::new().range(3..=8_192))]
    peers: Vec<usize>,
    /// Also measure a mesh of this size at 1,000 batches per second and 1% packet loss
    #[arg(long, value_name = "N", value_parser = RangedU64ValueParser::<usize>::new().range(3..=8_192))]
    loaded: Option<usize>,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write an SVG chart of the idle measurements to this file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value_t = Format::Table)]
    output: Format,
}

#[derive(Serialize)]
struct IdleDocument {
    peers: usize,
    sealed: bool,
    packets_per_second: f64,
    packets_by_kind: BTreeMap<&'static str, f64>,
    bytes_per_second: f64,
    steps_per_second: f64,
    window_bytes: usize,
    log_bytes: usize,
    horizon_lag_p50_ms: f64,
    horizon_lag_p99_ms: f64,
    detection_first_ms: f64,
    detection_all_ms: f64,
}

#[derive(Serialize)]
struct LoadedDocument {
    peers: usize,
    sealed: bool,
    batches: u64,
    first_try: f64,
    batch_packets_per_peer_and_batch: f64,
    other_packets_per_second: f64,
    other_packets_by_kind: BTreeMap<&'static str, f64>,
    horizon_lag_p50_ms: f64,
    horizon_lag_p99_ms: f64,
    complete: bool,
}

#[derive(Serialize)]
struct Document {
    seed: u64,
    idle: Vec<IdleDocument>,
    loaded: Option<LoadedDocument>,
}

/// Rounds to three decimal places.
fn rounded(value: f64) -> f64 {
    (value * 1_000.0).round() / 1_000.0
}

fn millis(time: Duration) -> f64 {
    rounded(time.as_secs_f64() * 1_000.0)
}

pub(crate) fn run(args: &ScaleArgs) -> anyhow::Result<ExitCode> {
    let mut sizes = args.peers.clone();
    sizes.sort_unstable();
    sizes.dedup();
    let write = |path: &PathBuf, text: &str| {
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
    };
    // Fail on an invalid path before spending time on measurements.
    args.plot.iter().try_for_each(|path| write(path, ""))?;
    let idle = measure(&sizes, args.seed);
    let loaded = args.loaded.map(|n| scale::loaded(n, args.seed));
    args.plot.iter().try_for_each(|path| write(path, &svg(&panels(&idle))))?;
    let text = match args.output {
        Format::Table => table(&idle, loaded.as_ref()),
        Format::Json => serde_json::to_string(&document(args.seed, &idle, loaded.as_ref()))? + "\n",
    };
    output::write(&text)?;
    let meets_targets = |loaded: &Loaded| {
        loaded.complete && loaded.first_try >= FIRST_TRY_MIN && loaded.packets <= PACKETS_MAX
    };
    Ok(if loaded.as_ref().is_none_or(meets_targets) {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(EXIT_CHECK_FAILED)
    })
}

/// Measures the sizes in parallel, one per core. The largest takes longest, so it starts first.
fn measure(sizes: &[usize], seed: u64) -> Vec<Idle> {
    let (pending, rows) = (Mutex::new(sizes.to_vec()), Mutex::new(Vec::new()));
    let next = || pending.lock().unwrap_or_else(PoisonError::into_inner).pop();
    let work = || {
        while let Some(size) = next() {
            let row = scale::idle(size, seed);
            rows.lock().unwrap_or_else(PoisonError::into_inner).push(row);
        }
    };
    thread::scope(|scope| {
        for _ in 1..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
        work();
    });
    let mut rows = rows.into_inner().unwrap_or_else(PoisonError::into_inner);
    rows.sort_by_key(|row| row.peers);
    rows
}

fn by_kind(kinds: &Kinds) -> BTreeMap<&'static str, f64> {
    Purpose::LABELS.into_iter().zip(kinds.map(rounded)).collect()
}

fn document(seed: u64, idle: &[Idle], loaded: Option<&Loaded>) -> Document {
    let idle = idle.iter().map(|row| IdleDocument {
        peers: row.peers,
        sealed: row.sealed,
        packets_per_second: rounded(row.packets),
        packets_by_kind: by_kind(&row.kinds),
        bytes_per_second: rounded(row.bytes),
        steps_per_second: rounded(row.steps),
        window_bytes: row.window_bytes,
        log_bytes: row.log_bytes,
        horizon_lag_p50_ms: millis(row.horizon_lag[0]),
        horizon_lag_p99_ms: millis(row.horizon_lag[1]),
        detection_first_ms: millis(row.detection[0]),
        detection_all_ms: millis(row.detection[1]),
    });
    let loaded = loaded.map(|row| LoadedDocument {
        peers: row.peers,
        sealed: row.sealed,
        batches: row.batches,
        first_try: row.first_try,
        batch_packets_per_peer_and_batch: rounded(row.packets),
        other_packets_per_second: rounded(row.others.iter().sum()),
        other_packets_by_kind: by_kind(&row.others),
        horizon_lag_p50_ms: millis(row.horizon_lag[0]),
        horizon_lag_p99_ms: millis(row.horizon_lag[1]),
        complete: row.complete,
    });
    Document { seed, idle: idle.collect(), loaded }
}

fn table(idle: &[Idle], loaded: Option<&Loaded>) -> String {
    let mut text = String::from(
        "Idle mesh (packets, bytes and steps are per peer per second)\n\
         peers  key  packets     bytes    steps  windows    log  lag p50  lag p99  crash seen  by all\n",
    );
    for row in idle {
        let [p50, p99] = row.horizon_lag.map(|lag| lag.as_secs_f64());
        let [first, all] = row.detection.map(|time| time.as_secs_f64());
        writeln!(
            text,
            "{:>5} {:>4} {:>8.1} {:>9.0} {:>8.1} {:>8} {:>6} {p50:>6.2} s {p99:>6.2} s {first:>8.2} s {all:>5.2} s",
            row.peers,
            yes_no(row.sealed),
            row.packets,
            row.bytes,
            row.steps,
            row.window_bytes,
            row.log_bytes
        )
        .ok();
    }
    if let Some(row) = loaded {
        write_loaded(row, &mut text);
    }
    text
}

const fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn write_loaded(row: &Loaded, text: &mut String) {
    let [p50, p99] = row.horizon_lag.map(|lag| lag.as_secs_f64());
    writeln!(
        text,
        "\n{} peers, encrypted: {}, {} batches at 1,000 per second, 1% loss\n\
         delivered without repair  {:>10.3} %\n\
         packets per delivery      {:>10.2}\n\
         horizon lag, p50 and p99  {p50:>10.2} s {p99:.2} s\n\
         all batches delivered     {:>10}\n\
         other packets per second  {:>10.1}",
        row.peers,
        yes_no(row.sealed),
        row.batches,
        row.first_try * 100.0,
        row.packets,
        if row.complete { "yes" } else { "no" },
        row.others.iter().sum::<f64>(),
    )
    .ok();
    for (kind, packets) in Purpose::LABELS.into_iter().zip(row.others) {
        writeln!(text, "  {kind:<23} {packets:>10.1}").ok();
    }
}

fn panels(idle: &[Idle]) -> Vec<Panel> {
    let line = |name, metric: &dyn Fn(&Idle) -> f64| Line {
        name,
        points: idle.iter().map(|row| (row.peers as f64, metric(row))).collect(),
    };
    vec![
        Panel {
            title: "Cost per idle peer per second",
            lines: vec![
                line("packets", &|row| row.packets),
                line("bytes / 100", &|row| row.bytes / 100.0),
                line("steps", &|row| row.steps),
            ],
        },
        Panel {
            title: "Horizon lag and crash detection (seconds)",
            lines: vec![
                line("lag, p50", &|row| row.horizon_lag[0].as_secs_f64()),
                line("lag, p99", &|row| row.horizon_lag[1].as_secs_f64()),
                line("crash seen", &|row| row.detection[0].as_secs_f64()),
                line("by all", &|row| row.detection[1].as_secs_f64()),
            ],
        },
    ]
}
