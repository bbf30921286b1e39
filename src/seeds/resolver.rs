//! Periodic resolution of DNS names and seed files.
//!
//! A background task, separate from the event loop, resolves each [`Seed`] and publishes the
//! addresses and warnings as [`Seeds`]. Failures are never fatal: a name or file is retried
//! indefinitely, and its last good result stays in use meanwhile. This module contacts no peers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};

use super::SeedAddr;
use super::spec::{InvalidSeed, PORT_MISSING, Seed, SeedSpec};
use crate::file::read_text;
use crate::log;
use crate::text::{self, list};
use crate::tree::CollectTree as _;

/// Interval between DNS lookups and file reads. It matches the usual TTL of a headless service's
/// DNS records.
pub(crate) const RESOLVE_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while the peer is cut off from its seeds, and so may be missing invalidations.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of seed addresses. A few suffice to join; 256 allow for a name that resolves to
/// every peer.
pub(crate) const SEED_ADDRS_MAX: usize = 256;
/// Maximum number of seeds from the configuration and all seed files combined.
pub(crate) const SEED_SPECS_MAX: usize = 256;
/// Maximum size of a seed file, enough for 256 lines of the longest names.
const FILE_BYTES_MAX: u64 = 128 * 1024;
/// Maximum number of concurrent lookups. Each occupies a thread of the runtime's blocking pool.
const LOOKUPS_MAX: usize = 8;
/// Timeout of one lookup, longer than a resolver needs for two servers and a retry.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

impl SeedSpec {
    /// Validates a seed file for `weft config check`, and returns a warning if it is empty.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or has an invalid seed.
    #[doc(hidden)]
    pub fn check_file(path: &Path) -> Result<Option<String>, String> {
        let text =
            read_text(path, FILE_BYTES_MAX).map_err(|error| unreadable_warning(path, &error))?;
        let mut warnings = Vec::new();
        parse_lines(path, &text, &mut warnings);
        match warnings.into_iter().next() {
            Some(problem) if text::entries(&text).next().is_some() => Err(problem),
            warning => Ok(warning),
        }
    }
}

/// The result of resolving the seeds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Seeds {
    /// Up to [`SEED_ADDRS_MAX`] addresses, sorted and without duplicates.
    pub(crate) addrs: Vec<SeedAddr>,
    /// Whether a name lists several hosts. Such a list changes with the fleet, and can lag behind
    /// it.
    pub(crate) has_fleet_name: bool,
    /// Host names that have never resolved, and files that have never been read.
    pub(crate) unresolved: Vec<String>,
    /// The current problems. Each is also logged once when it first appears.
    pub(crate) warnings: Vec<String>,
}

impl Seeds {
    /// Returns whether no seed was given. A seed file without a usable entry leaves only a warning.
    pub(crate) const fn is_empty(&self) -> bool {
        self.addrs.is_empty() && self.unresolved.is_empty() && self.warnings.is_empty()
    }
}

/// Resolves seeds until it is stopped or dropped.
#[derive(Debug)]
pub(crate) struct Resolver {
    specs: watch::Sender<Vec<Seed>>,
    seeds: watch::Receiver<Seeds>,
    is_alone: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Resolver {
    /// Spawns the resolver task on the current tokio runtime. IP addresses are available
    /// immediately.
    ///
    /// # Panics
    ///
    /// Panics if called outside a tokio runtime.
    #[must_use]
    pub(crate) fn start(specs: Vec<Seed>) -> Self {
        Self::with_interval(specs, RESOLVE_INTERVAL)
    }

    fn with_interval(specs: Vec<Seed>, interval: Duration) -> Self {
        let mut initial = Round::default();
        for spec in &specs {
            if let SeedSpec::Addr(addr) = spec.spec {
                initial.addrs.insert(spec.at(addr));
            } else {
                initial.unresolved.insert(spec.to_string());
            }
        }
        let (sender, seeds) = watch::channel(initial.into_seeds());
        let (specs, mut wanted) = watch::channel(specs);
        let (is_alone, mut alone) = watch::channel(true);
        let task = tokio::spawn(async move {
            let mut state = State::default();
            let mut retry = SEARCH_INTERVAL;
            loop {
                let start = Instant::now();
                let specs = wanted.borrow_and_update().clone();
                let is_dynamic = specs.iter().any(|spec| !matches!(spec.spec, SeedSpec::Addr(_)));
                let seeds = resolve_all(&mut state.last_good, &specs).await;
                // An unresolved seed may lead to another part of the mesh.
                retry = if seeds.unresolved.is_empty() {
                    interval
                } else if *alone.borrow() {
                    // The backoff starts when another peer finds this one.
                    interval.min(SEARCH_INTERVAL)
                } else {
                    interval.min(retry * 5 / 4)
                };
                state.publish(&sender, seeds);
                let search = async {
                    sleep_until(start + SEARCH_INTERVAL).await;
                    alone.wait_for(|&is_alone| is_alone).await.is_ok()
                };
                tokio::select! {
                    () = sender.closed() => return,
                    Ok(()) = wanted.changed() => retry = SEARCH_INTERVAL,
                    () = sleep_until(start + retry), if is_dynamic => {}
                    true = search, if is_dynamic => {}
                }
            }
        });
        Self { specs, seeds, is_alone, task }
    }

    /// Replaces the seeds, which are resolved as soon as the current round has ended.
    pub(crate) fn set_specs(&self, specs: Vec<Seed>) {
        self.specs.send_replace(specs);
    }

    /// Sets whether the peer is cut off from its seeds, in which case it resolves every second.
    pub(crate) fn set_alone(&self, is_alone: bool) {
        self.is_alone.send_if_modified(|was| std::mem::replace(was, is_alone) != is_alone);
    }

    /// Returns a receiver for the current seeds and their changes.
    #[must_use]
    pub(crate) fn watch(&self) -> watch::Receiver<Seeds> {
        self.seeds.clone()
    }

    /// Stops the task and waits for it. An in-flight lookup runs to completion, and its result is
    /// discarded.
    pub(crate) async fn stop(mut self) {
        self.task.abort();
        // The error only reports the cancellation.
        let _ = (&mut self.task).await;
    }
}

impl Drop for Resolver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The resolver's state between rounds.
#[derive(Default)]
struct State {
    last_good: LastGood,
    warned: BTreeSet<String>,
}

/// The last successful result for each name and file, used while newer attempts fail.
#[derive(Default)]
struct LastGood {
    hosts: BTreeMap<Seed, Vec<SocketAddr>>,
    files: BTreeMap<PathBuf, Vec<Seed>>,
}

impl State {
    fn publish(&mut self, sender: &watch::Sender<Seeds>, seeds: Seeds) {
        let warned: BTreeSet<String> = seeds.warnings.iter().cloned().collect_tree();
        for warning in warned.difference(&self.warned) {
            let warning = warning.clone();
            log::warn!("{warning}");
        }
        self.warned = warned;
        sender.send_if_modified(|last| {
            let changed = *last != seeds;
            *last = seeds;
            changed
        });
    }
}

/// The results accumulated during one round.
#[derive(Default)]
struct Round {
    addrs: BTreeSet<SeedAddr>,
    has_fleet_name: bool,
    unresolved: BTreeSet<String>,
    warnings: Vec<String>,
}

impl Round {
    fn into_seeds(mut self) -> Seeds {
        if self.addrs.len() > SEED_ADDRS_MAX {
            let count = self.addrs.len();
            self.warnings.push(format!(
                "the seeds resolve to {count} addresses; only the first {SEED_ADDRS_MAX} are used"
            ));
        }
        Seeds {
            addrs: self.addrs.into_iter().take(SEED_ADDRS_MAX).collect(),
            has_fleet_name: self.has_fleet_name,
            unresolved: self.unresolved.into_iter().collect(),
            warnings: self.warnings,
        }
    }
}

/// Reads all seed files and resolves all names once.
async fn resolve_all(last_good: &mut LastGood, specs: &[Seed]) -> Seeds {
    let mut round = Round::default();
    let mut hosts = BTreeSet::new();
    let mut from_files = Vec::new();
    last_good.files.retain(|path, _| specs.iter().any(|it| it.file() == Some(path)));
    for path in specs.iter().filter_map(Seed::file) {
        from_files.extend(read_seed_file(path, last_good, &mut round.warnings).await);
        if !last_good.files.contains_key(path) {
            round.unresolved.insert(format!("file:{}", path.display()));
        }
    }
    let all = specs.iter().filter(|spec| spec.file().is_none()).chain(&from_files);
    let count = all.clone().count();
    if count > SEED_SPECS_MAX {
        round
            .warnings
            .push(format!("there are {count} seeds; the first {SEED_SPECS_MAX} are used"));
    }
    for spec in all.take(SEED_SPECS_MAX) {
        match spec.spec {
            SeedSpec::Addr(addr) => {
                round.addrs.insert(spec.at(addr));
            }
            SeedSpec::Host { .. } => {
                hosts.insert(spec.clone());
            }
            SeedSpec::File(_) => {} // Filtered out above, and a seed file cannot name another file.
        }
    }
    last_good.hosts.retain(|host, _| hosts.contains(host));
    resolve_hosts(hosts, last_good, &mut round).await;
    round.warnings.sort();
    round.into_seeds()
}

/// Returns the seeds in a file, or its last known seeds if it cannot be read.
async fn read_seed_file(
    path: &Path,
    last_good: &mut LastGood,
    warnings: &mut Vec<String>,
) -> Vec<Seed> {
    let owned = path.to_owned();
    let read = tokio::task::spawn_blocking(move || read_text(&owned, FILE_BYTES_MAX)).await;
    match read.map_err(std::io::Error::other).and_then(|text| text) {
        Ok(text) => {
            let specs = parse_lines(path, &text, warnings);
            last_good.files.insert(path.to_owned(), specs.clone());
            specs
        }
        Err(error) => {
            warnings.push(unreadable_warning(path, &error));
            last_good.files.get(path).cloned().unwrap_or_default()
        }
    }
}

fn unreadable_warning(path: &Path, error: &std::io::Error) -> String {
    format!("seed file {} cannot be read: {error}", path.display())
}

/// Returns the valid seeds in a file. Only the first invalid one gets a warning of its own.
fn parse_lines(path: &Path, text: &str, warnings: &mut Vec<String>) -> Vec<Seed> {
    let mut specs = Vec::new();
    let mut invalid = 0;
    let seeds = text::entries(text)
        .flat_map(|(line, entry)| list::split(entry).into_iter().map(move |seed| (line, seed)));
    for (line, seed) in seeds {
        let problem = match seed.parse() {
            Ok(Seed { spec: SeedSpec::File(_), .. }) => {
                "a seed file cannot name another file".to_owned()
            }
            // The file may hold a password instead of seeds.
            Ok(Seed { spec: SeedSpec::Host { host, .. }, .. })
                if host == seed && !host.contains('.') =>
            {
                InvalidSeed { value: host, problem: PORT_MISSING }.to_string()
            }
            Ok(spec) => {
                specs.push(spec);
                continue;
            }
            // Warnings are public in the status, and this may be a key file named by mistake.
            Err(error) if text::may_be_secret(&seed) => {
                format!("the seed is not valid: {}", error.problem)
            }
            Err(error) => error.to_string(),
        };
        invalid += 1;
        if invalid == 1 {
            warnings.push(format!("{}:{line}: {problem}", path.display()));
        }
    }
    if specs.is_empty() && invalid == 0 {
        warnings.push(format!("seed file {} contains no seeds", path.display()));
    }
    if invalid > 1 {
        warnings.push(format!("{}: {invalid} entries are not valid seeds", path.display()));
    }
    specs
}

async fn resolve_hosts(hosts: BTreeSet<Seed>, last_good: &mut LastGood, round: &mut Round) {
    let mut waiting = hosts.into_iter();
    let mut running = JoinSet::new();
    loop {
        while running.len() < LOOKUPS_MAX
            && let Some(host) = waiting.next()
        {
            running.spawn(resolve_host(host));
        }
        let Some(done) = running.join_next().await else {
            return;
        };
        let Ok((host, result)) = done else {
            continue; // The lookup panicked, which the panic hook has already reported.
        };
        match result {
            Ok(addrs) => {
                last_good.hosts.insert(host.clone(), addrs);
            }
            Err(problem) => {
                round.warnings.push(format!("seed {host} {problem}"));
            }
        }
        if let Some(addrs) = last_good.hosts.get(&host) {
            let ipv4 = addrs.iter().filter(|addr| addr.is_ipv4()).count();
            round.has_fleet_name |= ipv4.max(addrs.len() - ipv4) > 1;
            round.addrs.extend(addrs.iter().map(|&addr| host.at(addr)));
        } else {
            round.unresolved.insert(host.to_string());
        }
    }
}

async fn resolve_host(host: Seed) -> (Seed, Result<Vec<SocketAddr>, String>) {
    let lookup = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(host.spec.to_string())).await;
    let result = match lookup {
        Ok(Ok(addrs)) => {
            let mut addrs: Vec<SocketAddr> = addrs.collect();
            addrs.sort();
            addrs.truncate(SEED_ADDRS_MAX);
            if addrs.is_empty() { Err("has no address".to_owned()) } else { Ok(addrs) }
        }
        Ok(Err(error)) => Err(format!("does not resolve: {error}")),
        Err(_) => Err(format!("does not resolve within {} s", LOOKUP_TIMEOUT.as_secs())),
    };
    (host, result)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn spec(text: &str) -> Seed {
        text.parse().unwrap()
    }

    fn file(path: &Path) -> Seed {
        spec(&format!("file:{}", path.display()))
    }

    async fn wait_for(
        seeds: &mut watch::Receiver<Seeds>,
        done: impl FnMut(&Seeds) -> bool,
    ) -> Seeds {
        let result = timeout(Duration::from_secs(20), seeds.wait_for(done)).await;
        result.expect("timed out waiting for the seeds").unwrap().clone()
    }

    #[tokio::test]
    async fn addresses_are_available_before_names_resolve() {
        let specs = vec![spec("127.0.0.9:1"), spec("127.0.0.9:1"), spec("localhost:7946")];
        let resolver = Resolver::start(specs);
        let mut seeds = resolver.watch();
        assert_eq!(seeds.borrow().addrs, [SeedAddr::exact(([127, 0, 0, 9], 1).into())]);
        let found = wait_for(&mut seeds, |seeds| seeds.addrs.len() > 1).await;
        assert!(
            found
                .addrs
                .iter()
                .any(|addr| addr.first.port() == 7946 && addr.first.ip().is_loopback())
        );
        assert!(found.warnings.is_empty(), "{found:?}");
        resolver.stop().await;
        assert!(seeds.changed().await.is_err(), "the task should have stopped");
    }

    #[tokio::test]
    async fn unresolvable_name_warns_once_and_keeps_other_seeds() {
        // The system resolver rejects a label over 63 bytes without sending a query.
        let invalid = format!("{}.invalid:1", "x".repeat(64));
        let specs = vec![spec("127.0.0.9:1"), spec(&invalid)];
        let resolver = Resolver::with_interval(specs, Duration::from_millis(20));
        let mut seeds = resolver.watch();
        let found = wait_for(&mut seeds, |seeds| !seeds.warnings.is_empty()).await;
        assert_eq!(found.addrs.len(), 1);
        assert!(found.warnings[0].contains("does not resolve"), "{found:?}");
        assert_eq!(found.unresolved, [invalid]);
        let again = timeout(Duration::from_millis(200), seeds.changed()).await;
        assert!(again.is_err(), "an unchanged result should not be published again");
        resolver.stop().await;
    }

    #[tokio::test]
    async fn seed_file_is_reread_and_last_content_survives_deletion() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        let resolver = Resolver::with_interval(vec![file(&path)], Duration::from_millis(20));
        let mut seeds = resolver.watch();
        let found = wait_for(&mut seeds, |seeds| !seeds.warnings.is_empty()).await;
        assert!(found.warnings[0].contains("cannot be read"), "{found:?}");

        fs::write(&path, "# the mesh\n10.0.0.1:7946 # one\n\n [::1]:7946\n").unwrap();
        let found = wait_for(&mut seeds, |seeds| seeds.addrs.len() == 2).await;
        assert!(found.warnings.is_empty(), "{found:?}");

        fs::write(&path, "10.0.0.2:7946\nnonsense\nfile:/other\n").unwrap();
        let found = wait_for(&mut seeds, |seeds| seeds.warnings.len() == 2).await;
        assert_eq!(found.addrs, [SeedAddr::exact(([10, 0, 0, 2], 7946).into())]);
        assert!(found.warnings.iter().any(|w| w.contains(":2: seed \"nonsense\"")), "{found:?}");

        fs::remove_file(&path).unwrap();
        let found =
            wait_for(&mut seeds, |seeds| seeds.warnings[0].contains("cannot be read")).await;
        assert_eq!(found.addrs.len(), 1, "the last known seeds should be kept");
        resolver.stop().await;
    }

    #[tokio::test(start_paused = true)]
    async fn seeds_are_resolved_often_while_alone_or_unresolved() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        let resolver = Resolver::start(vec![file(&path)]);
        let mut seeds = resolver.watch();
        seeds.changed().await.unwrap();
        for (port, is_alone, seconds) in [(1, false, 1), (2, true, 1), (3, false, 30), (4, true, 1)]
        {
            let start = Instant::now();
            resolver.set_alone(is_alone);
            fs::write(&path, format!("127.0.0.1:{port}")).unwrap();
            seeds.changed().await.unwrap();
            assert_eq!(start.elapsed().as_secs(), seconds, "change {port}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unresolved_seed_is_retried_soon_after_a_long_search_has_ended() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        let resolver = Resolver::start(vec![file(&path)]);
        tokio::time::sleep(Duration::from_millis(60_500)).await;
        resolver.set_alone(false);
        fs::write(&path, "127.0.0.1:1").unwrap();
        let start = Instant::now();
        resolver.watch().wait_for(|seeds| seeds.unresolved.is_empty()).await.unwrap();
        assert!(start.elapsed() <= SEARCH_INTERVAL, "{:?}", start.elapsed());
    }

    #[test]
    fn seed_file_accepts_any_line_ending_and_commas() {
        let mut warnings = Vec::new();
        let text = "\u{feff}a:1\r# comment\rb:2, c:3,\r\n";
        let specs = parse_lines(Path::new("f"), text, &mut warnings);
        assert_eq!((specs, warnings), (["a:1", "b:2", "c:3"].map(spec).to_vec(), vec![]));
    }

    #[test]
    fn seed_file_without_seeds_warns_and_hides_secrets() {
        let mut warnings = Vec::new();
        parse_lines(Path::new("f"), "# none\n", &mut warnings);
        parse_lines(Path::new("f"), &"0b".repeat(32), &mut warnings);
        let hidden = "f:1: the seed is not valid: the port is missing, and only a name with a dot can \
                      omit it here";
        assert_eq!(warnings, ["seed file f contains no seeds", hidden]);
    }

    #[tokio::test]
    async fn excess_seeds_are_truncated_with_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("seeds");
        let lines: String = (0..300).map(|n| format!("10.0.{}.{}:1\n", n / 250, n % 250)).collect();
        fs::write(&path, lines).unwrap();
        let resolver = Resolver::start(vec![file(&path)]);
        let found = wait_for(&mut resolver.watch(), |seeds| !seeds.addrs.is_empty()).await;
        assert_eq!(found.addrs.len(), SEED_ADDRS_MAX);
        assert!(found.warnings[0].contains("300 seeds"), "{found:?}");
        resolver.stop().await;
    }
}
