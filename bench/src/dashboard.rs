//! `weft-bench dashboard`: the cost of an open dashboard to a mesh of five peers.
//!
//! The load varies by more than the dashboard costs, so the difference in total CPU time cannot
//! resolve it. The cost is therefore the sum of two parts that can be measured precisely: the extra
//! time of the threads that serve and answer the poller, under load, and the extra time of the
//! event loops, without load. The browser's own work is not included.

use std::io::{self, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context as _, ensure};
use clap::Parser;
use serde::Serialize;
use tokio::runtime;
use weft::{Cache, Mesh};
use weft_agent::admin::AdminInterface;

use crate::keys::NAMESPACE;
use crate::pacer::Pacer;
use crate::stats::median;
use crate::summary::{self, Summary};
use crate::target::Target;
use crate::{Output, local_mesh, sys};

const OTHER_PEERS: usize = 4;
/// The name of the thread that runs the admin interface.
const ADMIN_THREAD: &str = "admin";
/// Longer than the poller keeps running after its last viewer.
const POLLER_STOP: Duration = Duration::from_secs(4);
/// Excludes the first round, which also fetches each peer's history.
const WARM_UP: Duration = Duration::from_secs(1);
const TIMED_HITS: u32 = 2_000_000;

/// Options of the dashboard benchmark.
#[derive(Debug, Parser)]
pub(crate) struct Options {
    /// Records published per second.
    #[arg(long, default_value_t = 50_000, value_parser = clap::value_parser!(u64).range(1..))]
    rate: u64,
    /// Number of rounds; results are medians.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Duration of each of a round's four measurements, in seconds.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// One measurement. CPU times are percentages of one core, summed over all peers.
#[derive(Clone, Copy, Debug, Serialize)]
struct Usage {
    event_loops_percent: f64,
    /// The admin interface and each peer's `weft-tasks`.
    diagnostics_percent: f64,
    requests_per_second: f64,
    records_per_second: f64,
    hit_ns: f64,
}

/// The medians without and with a viewer.
#[derive(Debug, Serialize)]
struct Comparison {
    closed: Usage,
    open: Usage,
}

#[derive(Debug, Serialize)]
struct Results {
    rounds: u16,
    idle: Comparison,
    loaded: Comparison,
}

impl Summary for Results {
    fn title(&self) -> String {
        format!("a dashboard on five peers, medians of {} rounds, CPU of all peers", self.rounds)
    }

    fn rows(&self) -> Vec<(&'static str, f64, &'static str)> {
        let Self { idle, loaded: Comparison { closed, open }, .. } = self;
        vec![
            ("records, closed", closed.records_per_second, "/s"),
            ("records, open", open.records_per_second, "/s"),
            ("diagnostic threads, closed", closed.diagnostics_percent, "%"),
            ("diagnostic threads, open", open.diagnostics_percent, "%"),
            ("event loops, closed", closed.event_loops_percent, "%"),
            ("event loops, open", open.event_loops_percent, "%"),
            ("event loops without load, closed", idle.closed.event_loops_percent, "%"),
            ("event loops without load, open", idle.open.event_loops_percent, "%"),
            ("cache hit, closed", closed.hit_ns, "ns"),
            ("cache hit, open", open.hit_ns, "ns"),
            ("diagnostic requests, open", open.requests_per_second, "/s"),
        ]
    }

    fn targets(&self) -> Vec<Target> {
        let Self { idle, loaded, .. } = self;
        let cost = (loaded.open.diagnostics_percent - loaded.closed.diagnostics_percent)
            + (idle.open.event_loops_percent - idle.closed.event_loops_percent);
        let unviewed = idle.closed.requests_per_second + loaded.closed.requests_per_second;
        vec![
            Target::at_most("percent of a core for an open dashboard", 1.0, cost),
            Target::at_most("diagnostic requests per second without a viewer", 0.0, unviewed),
        ]
    }
}

/// The running mesh, and the counters that a measurement reads.
struct Rig {
    admin: SocketAddr,
    cache: Cache<u64>,
    requests: Arc<AtomicU64>,
    records: AtomicU64,
    duration: Duration,
}

pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(ADMIN_THREAD)
        .enable_all()
        .build()?;
    let (first, others) = runtime.block_on(local_mesh::start(OTHER_PEERS))?;
    let admin = runtime.block_on(AdminInterface::bind(&first, ([127, 0, 0, 1], 0), None))?;
    let meshes: Vec<&Mesh> = others.iter().chain([&first]).collect();
    let caches = meshes.iter().map(|mesh| mesh.cache::<u64>(NAMESPACE));
    let caches = caches.collect::<Result<Vec<_>, _>>()?;
    let requests = Arc::<AtomicU64>::default();
    let count_requests = |mesh: &&Mesh| {
        let requests = Arc::clone(&requests);
        mesh.inspector().annotate(move |_| {
            requests.fetch_add(1, Relaxed);
        })
    };
    let _annotations: Vec<_> = meshes.iter().map(count_requests).collect();
    let rig = Rig {
        admin: admin.addr(),
        cache: caches[0].clone(),
        requests,
        records: AtomicU64::new(0),
        duration: Duration::from_secs(options.seconds),
    };
    runtime.spawn(admin.serve());

    let idle = rig.compare(options.rounds)?;
    let is_done = AtomicBool::new(false);
    let loaded = thread::scope(|scope| {
        let publisher = scope.spawn(|| rig.publish(&others[1], options.rate, &is_done));
        let loaded = rig.compare(options.rounds);
        is_done.store(true, Relaxed);
        publisher.join().expect("the publisher does not panic").and(loaded)
    })?;
    summary::print(&Results { rounds: options.rounds, idle, loaded }, options.output)
}

impl Rig {
    fn publish(&self, mesh: &Mesh, rate: u64, is_done: &AtomicBool) -> anyhow::Result<()> {
        let pacer = Pacer::new(sys::monotonic_nanos(), rate);
        while !is_done.load(Relaxed) {
            let index = self.records.fetch_add(1, Relaxed);
            pacer.wait(index);
            mesh.invalidate(NAMESPACE, index.to_le_bytes()).blocking()?;
        }
        Ok(())
    }

    fn compare(&self, rounds: u16) -> anyhow::Result<Comparison> {
        let (mut closed, mut open) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            thread::sleep(POLLER_STOP);
            closed.push(self.measure()?);
            open.push(self.measure_viewed()?);
        }
        Ok(Comparison { closed: medians(&closed), open: medians(&open) })
    }

    /// Measures while a client reads the event stream, as the page does.
    fn measure_viewed(&self) -> anyhow::Result<Usage> {
        let mut stream = TcpStream::connect(self.admin)?;
        let headers = format!("Host: {}\r\nAccept: text/event-stream", self.admin);
        write!(stream, "GET /v1/fleet HTTP/1.1\r\n{headers}\r\n\r\n")?;
        let mut reader = stream.try_clone()?;
        let reader = thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
        thread::sleep(WARM_UP);
        let usage = self.measure();
        stream.shutdown(Shutdown::Both)?;
        ensure!(reader.join().is_ok(), "the viewer's thread panicked");
        usage
    }

    fn measure(&self) -> anyhow::Result<Usage> {
        let read = || -> anyhow::Result<[u64; 4]> {
            let (loops, diagnostics) = thread_nanos()?;
            Ok([loops, diagnostics, self.requests.load(Relaxed), self.records.load(Relaxed)])
        };
        let (start, before) = (Instant::now(), read()?);
        thread::sleep(self.duration);
        let (seconds, after) = (start.elapsed().as_secs_f64(), read()?);
        let rate = |index: usize| after[index].saturating_sub(before[index]) as f64 / seconds;
        Ok(Usage {
            event_loops_percent: rate(0) / 1e7,
            diagnostics_percent: rate(1) / 1e7,
            requests_per_second: rate(2),
            records_per_second: rate(3),
            hit_ns: self.time_hits(),
        })
    }

    fn time_hits(&self) -> f64 {
        let start = sys::thread_cpu_nanos();
        for _ in 0..TIMED_HITS {
            if std::hint::black_box(self.cache.get("hot")).is_none() {
                self.cache.reserve("hot").fill(1);
            }
        }
        (sys::thread_cpu_nanos() - start) as f64 / f64::from(TIMED_HITS)
    }
}

fn medians(rounds: &[Usage]) -> Usage {
    let of = |field: fn(&Usage) -> f64| median(rounds.iter().map(field)).unwrap_or_default();
    Usage {
        event_loops_percent: of(|usage| usage.event_loops_percent),
        diagnostics_percent: of(|usage| usage.diagnostics_percent),
        requests_per_second: of(|usage| usage.requests_per_second),
        records_per_second: of(|usage| usage.records_per_second),
        hit_ns: of(|usage| usage.hit_ns),
    }
}

/// Returns the CPU time of this process's event loops and of its diagnostic threads.
fn thread_nanos() -> anyhow::Result<(u64, u64)> {
    let (mut loops, mut diagnostics) = (0, 0);
    for task in fs::read_dir("/proc/self/task")? {
        let path = task?.path();
        // A thread can exit at any time, but those that are counted do not.
        let name = fs::read_to_string(path.join("comm")).unwrap_or_default();
        let sum = match name.trim_end() {
            ADMIN_THREAD | "weft-tasks" => &mut diagnostics,
            name if name == "weft-first" || name.starts_with("weft-other-") => &mut loops,
            _ => continue,
        };
        let stats = fs::read_to_string(path.join("schedstat"))?;
        *sum += stats.split(' ').next().context("schedstat is empty")?.parse::<u64>()?;
    }
    Ok((loops, diagnostics))
}
