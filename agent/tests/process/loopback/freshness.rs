//! Freshness guarantees: consistency tokens, bounded staleness, paused readers and `weft forget`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use weft::invalidation::Behind;
use weft::{ConsistencyToken, Mesh};
use weft_test_support::wait_until;

use super::{eventually, peer, start, start_cluster};
use crate::agents::{Agent, signal};
use crate::support::{TIMEOUT, WEFT, loopback_agent, wait_for_agreement};

/// Staleness bound. It exceeds the age of a healthy horizon, even on a busy machine.
const MAX_STALENESS: Duration = Duration::from_secs(5);

fn age(mesh: &Mesh) -> Duration {
    mesh.horizon().age.unwrap_or(Duration::MAX)
}

#[tokio::test(flavor = "multi_thread")]
async fn consistency_token_gives_read_your_writes_on_another_peer() {
    const READ_TIMEOUT: Duration = Duration::from_secs(20);
    let meshes = start_cluster([peer("tokens", "writer"), peer("tokens", "reader")]).await;
    let [writer_cache, reader_cache] =
        [&meshes[0], &meshes[1]].map(|mesh| mesh.cache::<u32>("users").unwrap());
    for n in 0..500_u32 {
        // Make sure that the reader has the old value, regardless of earlier records.
        assert!(reader_cache.reserve("key").fill(n));
        writer_cache.begin_write("key").await.unwrap().insert(n + 1);
        let token = meshes[0].token().await.unwrap();
        let token: ConsistencyToken = token.to_string().parse().unwrap();
        let seen = reader_cache.get_at_least("key", &token, READ_TIMEOUT).await.unwrap();
        assert_eq!(seen, None, "{n}: the old value is invalidated");
        let own = writer_cache.get_at_least("key", &token, Duration::ZERO).await;
        assert!(own == Ok(Some(n + 1)) || own == Err(Behind));
    }
    // A token from an unknown origin cannot be satisfied.
    let foreign: ConsistencyToken = format!("w1-{:016x}{:016x}{:016x}", 7, 7, 7).parse().unwrap();
    let behind = reader_cache.get_at_least("key", &foreign, Duration::from_millis(30)).await;
    assert_eq!(behind, Err(Behind));
}

/// A child process with a cache. It prints one response for each line on its stdin.
pub(super) struct Reader {
    pub(super) child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

/// Environment variable that passes the seed address to a child process.
pub(super) const SEED_VAR: &str = "WEFT_TEST_READER_SEED";
/// Prefix that distinguishes a response from the test harness's output.
pub(super) const RESPONSE_PREFIX: &str = "READER ";

impl Reader {
    /// Runs an ignored test of this binary as a child process.
    pub(super) fn spawn(test: &str, seed: &str) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("path of the test binary"))
            .args(["--exact", "--ignored", "--nocapture", test])
            .env(SEED_VAR, seed)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("spawn the child");
        let input = child.stdin.take().expect("stdin is piped");
        let output = BufReader::new(child.stdout.take().expect("stdout is piped"));
        Self { child, input, output }
    }

    fn send_request(&mut self) {
        writeln!(self.input, "read").expect("write to the reader");
    }

    fn receive_response(&mut self) -> String {
        let mut line = String::new();
        loop {
            line.clear();
            assert!(
                self.output.read_line(&mut line).expect("read a line") > 0,
                "the reader exited"
            );
            if let Some((_, response)) = line.split_once(RESPONSE_PREFIX) {
                return response.trim().to_owned();
            }
        }
    }

    pub(super) fn read(&mut self) -> String {
        self.send_request();
        self.receive_response()
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Entry point of the [`Reader`] process. Does nothing when run directly.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "run as a child process by another test"]
async fn reader_process() {
    let Ok(seed) = std::env::var(SEED_VAR) else { return };
    let mesh = start(peer("weft", "reader").seed(seed)).await;
    let cache = mesh.cache_builder::<u32>("users").max_staleness(MAX_STALENESS).build().unwrap();
    eventually("the horizon is fresh", || age(&mesh) < MAX_STALENESS).await;
    assert!(cache.reserve("key").fill(1));
    for line in std::io::stdin().lock().lines() {
        line.unwrap();
        println!("{RESPONSE_PREFIX}{}", cache.get("key").map_or("miss", |_| "hit"));
    }
}

/// Returns whether all threads of a process have stopped. On a busy machine, some run briefly after
/// SIGSTOP.
pub(super) fn has_stopped(pid: u32) -> bool {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
    tasks.flatten().all(|task| {
        let stat = std::fs::read_to_string(task.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
    })
}

#[test]
#[cfg(target_os = "linux")]
fn first_read_after_a_pause_misses_if_the_horizon_is_stale() {
    let agent = Agent::start(loopback_agent("other"));
    let mut reader =
        Reader::spawn("loopback::freshness::reader_process", &agent.mesh().to_string());
    let filled = {
        assert_eq!(reader.read(), "hit");
        Instant::now()
    };
    wait_until("the fill is older than the bound", TIMEOUT, || filled.elapsed() > MAX_STALENESS);
    wait_until("the horizon keeps the entry fresh", TIMEOUT, || reader.read() == "hit");

    // Pause both, so that the horizon cannot advance before the first read.
    agent.pause();
    signal(&reader.child, libc::SIGSTOP);
    wait_until("both have stopped", TIMEOUT, || {
        has_stopped(agent.pid()) && has_stopped(reader.child.id())
    });
    let stopped = Instant::now();
    reader.send_request();
    wait_until("the pause exceeds the bound", TIMEOUT, || stopped.elapsed() > MAX_STALENESS);
    signal(&reader.child, libc::SIGCONT);
    assert_eq!(reader.receive_response(), "miss");

    agent.resume();
    wait_until("the entry is served again", TIMEOUT, || reader.read() == "hit");
}

#[test]
fn strict_horizon_waits_for_a_killed_peer_until_it_is_forgotten() {
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c"] {
        let spec = loopback_agent(name).with("--horizon", "strict");
        let spec = match agents.first() {
            Some(seed) => spec.with("--seed", seed.mesh()),
            None => spec,
        };
        agents.push(Agent::start(spec));
    }
    wait_for_agreement(&agents);
    let is_fresh = |agent: &Agent| {
        let age = agent.status().ok().and_then(|status| status["horizon"]["age_ms"].as_u64());
        age.is_some_and(|age| age < 3_000)
    };
    wait_until("all horizons are fresh", TIMEOUT, || agents.iter().all(is_fresh));
    let forget = |agent: &Agent, peer: &str| {
        let addr = agent.http().to_string();
        let output = Command::new(WEFT).args(["forget", peer, "--agent", &addr]).output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap().trim().to_owned())
    };
    let outcome = |code, text: &str| (Some(code), text.to_owned());
    assert_eq!(forget(&agents[0], "b"), outcome(1, "nothing forgotten: b is alive"));
    assert_eq!(forget(&agents[0], "d"), outcome(1, "nothing forgotten: d is not a known peer"));
    drop(agents.pop().unwrap().kill());
    wait_until("the killed peer holds back the horizons", TIMEOUT, || {
        agents.iter().all(|agent| {
            let horizon =
                agent.status().map(|status| status["horizon"].clone()).unwrap_or_default();
            horizon["age_ms"].as_u64() > Some(8_000)
                && horizon["held_back_by"] == "c"
                && horizon["among_reachable"] == false
        })
    });
    assert_eq!(forget(&agents[0], "c"), outcome(0, "1 stream forgotten"));
    let again = outcome(0, "nothing to forget: c has left or was already forgotten");
    assert_eq!(forget(&agents[0], "c"), again);
    wait_until("all horizons are fresh again", TIMEOUT, || agents.iter().all(is_fresh));
}
