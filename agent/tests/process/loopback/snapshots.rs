//! Snapshot files and real processes: foreign files, unsaved data and readiness.

use std::fs;
use std::io::ErrorKind::AlreadyExists;
use std::path::Path;

use serde_json::json;
use weft::cache::RestoreError;
use weft::{Json, Mesh, Raw};
use weft_test_support::wait_until;

use super::{peer, start, wait_for_membership};
use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

const COMPAT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat");

fn replica(dir: &Path) -> AgentSpec {
    replica_with_binary(WEFT, dir)
}

fn replica_with_binary(binary: &str, dir: &Path) -> AgentSpec {
    let args = ["--cluster", "shop", "--bind", "127.0.0.1:0", "--replicated", "users"];
    AgentSpec::new(binary, args).with("--replicated-dir", dir.display())
}

fn start_ready(spec: AgentSpec) -> Agent {
    let agent = Agent::start(spec);
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    agent
}

fn set(agent: &Agent, key: &str) {
    let request = json!({"namespace": "users", "key": key, "value": "Ann"}).to_string();
    agent.request("POST", "/v1/values/set", &request).expect("the write succeeds");
}

fn has(agent: &Agent, key: &str) -> bool {
    let response = agent.get(&format!("/v1/values?namespace=users&key={key}"));
    response.expect("the replica is open").contains("Ann")
}

/// Returns the exit code and output of `weft check`.
fn check(agent: &Agent) -> (Option<i32>, String) {
    let output = weft(&["check", "--agent", &agent.http().to_string()]);
    (output.status.code(), String::from_utf8(output.stdout).expect("valid UTF-8"))
}

/// Stops the agent, and asserts that it reports unsaved data because of `reason`.
fn assert_exits_unsaved(agent: Agent, reason: &str) {
    agent.signal(libc::SIGTERM);
    wait_until("the agent reports unsaved data", TIMEOUT, || {
        let is_report = |line: &str| line.starts_with("weft: exiting with unsaved data in users");
        agent.log().lines().any(|line| is_report(line) && line.contains(reason))
    });
    assert_eq!(agent.terminate(TIMEOUT).code(), Some(4));
}

#[test]
#[cfg(target_os = "linux")]
fn snapshot_beyond_the_file_size_limit_fails_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let agent = start_ready(replica(dir.path()));
    let (pid, limit) = (agent.pid().try_into().unwrap(), libc::rlimit { rlim_cur: 0, rlim_max: 0 });
    // SAFETY: `pid` is a child of this process, and the call only reads `limit`.
    assert_eq!(unsafe { libc::prlimit(pid, libc::RLIMIT_FSIZE, &limit, std::ptr::null_mut()) }, 0);
    set(&agent, "ann");
    assert_eq!(agent.status().unwrap()["snapshots"][0]["unsaved"], true);
    assert_eq!(agent.metric("weft_snapshot_unsaved").unwrap(), 1.0);
    assert_exits_unsaved(agent, "File too large");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn snapshot_into_a_removed_directory_fails_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let agent = start_ready(replica(dir.path()));
    set(&agent, "ann");
    dir.close().unwrap();
    assert_exits_unsaved(agent, "No such file or directory");
}

#[test]
fn snapshot_of_an_unsynchronised_replica_fails_the_exit() {
    let dir = tempfile::tempdir().unwrap();
    let silent = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let agent = Agent::start(replica(dir.path()).with("--seed", silent.local_addr().unwrap()));
    assert_exits_unsaved(agent, "not synchronised");
}

#[test]
fn snapshot_of_another_namespace_keeps_the_agent_unready() {
    let dir = tempfile::tempdir().unwrap();
    let (foreign, path) = (format!("{COMPAT}/snapshots/carts.held"), dir.path().join("users.held"));
    fs::copy(&foreign, &path).unwrap();
    let agent = Agent::start(replica(dir.path()));
    wait_until("the file is refused", TIMEOUT, || check(&agent).1.contains(r#"namespace "carts""#));
    assert_eq!(agent.metric("weft_ready").unwrap(), 0.0);
    assert_exits_unsaved(agent, "cannot restore snapshot");
    assert_eq!(fs::read(path).unwrap(), fs::read(foreign).unwrap());
}

#[test]
fn refused_snapshot_can_be_replaced_or_removed_without_a_restart() {
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [good, replaced, removed] = dirs.each_ref().map(|dir| dir.path().join("users.held"));
    let writer = start_ready(replica(dirs[0].path()));
    set(&writer, "ann");
    assert!(writer.terminate(TIMEOUT).success());
    let start_refused = |file: &Path, spec| {
        fs::write(file, "damaged").unwrap();
        let agent = Agent::start(spec);
        wait_until("the file is refused", TIMEOUT, || check(&agent).1.contains("cannot restore"));
        fs::remove_file(file).unwrap();
        agent
    };
    let first = start_refused(&replaced, replica(dirs[1].path()).with("--name", "first"));
    fs::copy(good, replaced).unwrap();
    wait_until("the new file is restored", TIMEOUT, || first.get("/readyz").is_ok());
    let second = start_refused(&removed, replica(dirs[2].path()).with("--seed", first.mesh()));
    wait_until("the values are copied", TIMEOUT, || second.get("/readyz").is_ok());
    assert!(has(&first, "ann") && has(&second, "ann"));
}

#[test]
fn last_agent_fails_its_exit_only_if_another_may_be_running() {
    for (is_orderly, code) in [(true, 0), (false, 4)] {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let first = start_ready(replica(dirs[0].path()).with("--name", "first"));
        let last = start_ready(replica(dirs[1].path()).with("--seed", first.mesh()));
        if is_orderly {
            assert!(first.terminate(TIMEOUT).success());
        } else {
            let _ = first.kill();
        }
        set(&last, "ann");
        assert_eq!(last.terminate(TIMEOUT).code(), Some(code));
    }
}

#[test]
fn corrupt_snapshot_of_a_redis_database_is_reported_once() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("redis0.held"), "damaged").unwrap();
    let output = replica(dir.path()).with("--resp", "127.0.0.1:0").command().output().unwrap();
    let log = String::from_utf8(output.stderr).unwrap();
    let error = log.lines().find(|line| line.starts_with("weft: ")).unwrap();
    assert!(error.matches("redis0.held").count() == 1 && !error.contains("redis1"), "{error}");
    assert_eq!(output.status.code(), Some(4));
}

#[test]
fn snapshot_directory_is_cleaned_and_not_shared() {
    let dir = tempfile::tempdir().unwrap();
    let abandoned = dir.path().join("users.held.0123456789abcdef.new");
    fs::write(&abandoned, "weft held 2\n").unwrap();
    let agent = start_ready(replica(dir.path()));
    assert!(!abandoned.exists());
    let second = replica(dir.path()).command().output().unwrap();
    assert_eq!(second.status.code(), Some(4));
    assert!(String::from_utf8_lossy(&second.stderr).contains("in use by another agent"));
    set(&agent, "ann");
    assert!(agent.terminate(TIMEOUT).success());
    assert!(has(&start_ready(replica(dir.path())), "ann"));
}

#[test]
#[ignore = "needs a build of the released version; run scripts/compat.sh"]
fn mixed_versions_read_each_others_snapshots() {
    let old = std::env::var("WEFT_RELEASED_BINARY").expect("run this test with scripts/compat.sh");
    let dir = tempfile::tempdir().unwrap();
    for (step, binary) in [&old, WEFT, &old, WEFT].into_iter().enumerate() {
        let agent = start_ready(replica_with_binary(binary, dir.path()));
        assert!((0..step).all(|earlier| has(&agent, &earlier.to_string())));
        set(&agent, &step.to_string());
        assert!(agent.terminate(TIMEOUT).success());
    }
}

#[test]
fn isolated_agent_warns_and_is_unready_only_with_min_members() {
    let other = Agent::start(loopback_agent("other").with("--cluster", "shop"));
    let misspelt =
        |name| loopback_agent(name).with("--cluster", "shpo").with("--seed", other.mesh());
    let lenient = Agent::start(misspelt("lenient"));
    let strict = Agent::start(misspelt("strict").with("--min-members", 2));
    wait_until("both warn", TIMEOUT, || {
        [&lenient, &strict].into_iter().all(|agent| check(agent).1.contains("is isolated"))
    });
    assert_eq!((check(&lenient).0, check(&strict).0), (Some(0), Some(1)));
    let _joiner = Agent::start(misspelt("joiner").with("--seed", strict.mesh()));
    wait_until("two members suffice", TIMEOUT, || check(&strict).0 == Some(0));
}

#[tokio::test]
async fn snapshot_refuses_other_clusters_regions_codecs_and_files() {
    let dir = tempfile::tempdir().unwrap();
    let (path, notes) = (dir.path().join("carts"), dir.path().join("notes.txt"));
    let in_region = |region| start(peer("shop", "a").region(region).separate_regions());
    let eu = in_region("eu").await;
    let carts = eu.replicated::<String>("carts", Raw).open().await.unwrap();
    let snapshot = carts.snapshot().await.unwrap();
    snapshot.write_to(&path).unwrap();
    fs::write(&notes, "important").unwrap();
    assert_eq!(snapshot.write_to(&notes).unwrap_err().kind(), AlreadyExists);

    let standalone = async |cluster| Mesh::standalone(cluster).start().await.unwrap();
    for (mesh, is_json, problem) in [
        (in_region("us").await, false, r#"region "eu", not "us""#),
        (standalone("other").await, false, "another cluster"),
        (standalone("shop").await, true, "different codec"),
    ] {
        let builder = || match is_json {
            true => mesh.replicated::<String>("carts", Json),
            false => mesh.replicated::<String>("carts", Raw),
        };
        let result = builder().restore(&path).open().await.unwrap_err();
        assert!(result.to_string().contains(problem), "{result}");
        let snapshot = builder().open().await.unwrap().snapshot().await.unwrap();
        assert_eq!(snapshot.write_to(&path).unwrap_err().kind(), AlreadyExists, "{problem}");
    }
}

#[tokio::test]
async fn snapshot_of_a_cache_restores_nothing_if_foreign_or_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let (path, damaged) = (dir.path().join("users"), dir.path().join("damaged"));
    let witness = start(peer("saved", "a")).await;
    let joiner = || peer("saved", "b").seed(witness.status().addr.to_string());
    let first = start(joiner()).await;
    wait_for_membership(&[witness.clone(), first.clone()]).await;
    let [users, carts] = ["users", "carts"].map(|name| first.cache::<String>(name).unwrap());
    // Enough for two blocks, so that the first is intact when the second is damaged.
    for key in 0..3 {
        assert!(users.reserve(key.to_string()).fill("x".repeat(600_000)));
    }
    assert_eq!(users.save_to(&path, &Raw).unwrap(), 3);
    assert_eq!(carts.save_to(&path, &Raw).unwrap_err().kind(), AlreadyExists);
    first.leave().await;
    let mut bytes = fs::read(&path).unwrap();
    bytes[1_500_000] ^= 1;
    fs::write(&damaged, bytes).unwrap();

    let second = start(joiner().resume(&path)).await;
    let caches = ["users", "carts"].map(|name| second.cache::<String>(name).unwrap());
    for (cache, file) in caches.iter().zip([&damaged, &path]) {
        let result = cache.restore_from(file, Raw).await;
        assert!(matches!(result, Err(RestoreError::File(_))), "{result:?}");
        assert!((0..3).all(|key| cache.get(key.to_string()).is_none()));
    }
}

#[tokio::test]
async fn snapshot_of_a_cache_reports_its_age() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("users");
    // Dates the released file to 1970. Its header follows the magic, a length and a checksum.
    let mut bytes = fs::read(format!("{COMPAT}/b31bfee/users.cache")).unwrap();
    let end = 25 + u32::from_le_bytes(bytes[13..17].try_into().unwrap()) as usize;
    bytes[26..34].fill(0);
    let hasher = weft_proto::id::ClusterName::new("shop").unwrap().key_hasher();
    let checksum = hasher.hash(&bytes[25..end]).0;
    bytes[17..25].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&path, bytes).unwrap();
    let mesh = start(peer("shop", "a").resume(&path)).await;
    let result = mesh.cache::<String>("users").unwrap().restore_from(&path, Raw).await;
    assert!(matches!(result, Err(RestoreError::TooOld)), "{result:?}");
}

#[tokio::test]
async fn snapshot_fixtures_open_only_in_their_namespace() {
    let mesh = Mesh::standalone("shop").start().await.unwrap();
    let restore = |name| {
        mesh.replicated::<String>(name, Raw).restore(format!("{COMPAT}/snapshots/carts.held"))
    };
    restore("other").open().await.unwrap_err();
    let carts = restore("carts").open().await.unwrap();
    assert_eq!((carts.len(), carts.get("ann").unwrap().as_deref()), (1, Some("3 apples")));
    // `NotResumed` is reported only for a file that has passed every check.
    for (name, is_owner) in [("users", true), ("prices", false)] {
        let cache = mesh.cache::<String>(name).unwrap();
        let result = cache.restore_from(format!("{COMPAT}/snapshots/users.cache"), Raw).await;
        assert_eq!(matches!(result, Err(RestoreError::NotResumed)), is_owner, "{result:?}");
    }
}
