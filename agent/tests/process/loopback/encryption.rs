//! Cluster keys: rejection of outsiders, rotation under load and secrecy in logs.

use std::fs::Permissions;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use weft::{Mesh, StartError, new_key};
use weft_proto::error::DropReason;
use weft_test_support::{ports, wait_until};

use super::{peer, start_cluster, wait_for_applied};
use crate::agents::{Agent, AgentSpec, signal};
use crate::support::{
    TIMEOUT, WEFT, flushes, loopback_agent, new_key_file, publish, wait_for_agreement,
    wait_for_convergence, weft,
};

fn keyed_mesh(names: &[&str], keys: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in names {
        let spec = loopback_agent(name).with("--key-file", keys.display());
        let seed = agents.first().map(Agent::mesh);
        agents.push(Agent::start(match seed {
            Some(seed) => spec.with("--seed", seed),
            None => spec,
        }));
    }
    wait_for_agreement(&agents);
    agents
}

/// Runs `weft keys ARGS…` against `agent`. Returns stdout on success, and stderr on failure.
fn keys(agent: &Agent, args: &[&str]) -> Result<String, String> {
    let url = format!("http://{}", agent.http());
    let output = weft(&[&["keys"], args, &["--agent", &url]].concat());
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("valid UTF-8");
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

#[test]
fn key_rotation_under_load_loses_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old_file, old) = new_key_file(&dir, "old");
    let (new_file, new) = new_key_file(&dir, "new");
    let new_file = new_file.to_str().expect("valid UTF-8");
    let agents = keyed_mesh(&["a", "b", "c"], &old_file);
    let flushed = flushes(&agents);
    let (done, published) = (AtomicBool::new(false), AtomicU64::new(0));
    std::thread::scope(|scope| {
        for agent in &agents {
            scope.spawn(|| {
                while !done.load(Ordering::Acquire) {
                    publish(agent, "key", 50);
                    published.fetch_add(50, Ordering::AcqRel);
                }
            });
        }
        let rotated = std::panic::catch_unwind(|| {
            assert!(keys(&agents[0], &["add", new_file]).unwrap().contains(&new));
            assert!(keys(&agents[1], &["add", new_file]).unwrap().contains(&new));
            let rejected = keys(&agents[0], &["use", &new]).expect_err("c lacks the key");
            assert!(rejected.contains("missing: c"), "{rejected}");
            keys(&agents[2], &["add", new_file]).unwrap();
            for agent in &agents {
                let used = keys(agent, &["use", &new]).unwrap();
                assert!(used.starts_with(&new), "{used}");
            }
            for agent in &agents {
                assert!(!keys(agent, &["drop", &old]).unwrap().contains(&old));
            }
        });
        done.store(true, Ordering::Release);
        rotated.unwrap();
    });
    wait_for_convergence(&agents, published.into_inner(), TIMEOUT);
    assert_eq!(flushes(&agents), flushed, "no cache was flushed");
    for agent in &agents {
        let metric = format!("weft_packets_dropped_total{{reason=\"{}\"}}", DropReason::UnknownKey);
        assert_eq!(agent.metric(&metric).unwrap(), 0.0);
        let status = agent.status().unwrap();
        assert_eq!(status["keys"], serde_json::json!([new]));
        assert_ne!(status["encryption"], "off");
    }
}

#[test]
fn key_file_that_lacks_the_key_in_use_is_a_finding() {
    let dir = tempfile::tempdir().expect("a directory");
    let ((file, _), (new_file, new)) = (new_key_file(&dir, "old"), new_key_file(&dir, "new"));
    let agents = keyed_mesh(&["a"], &file);
    keys(&agents[0], &["add", new_file.to_str().expect("valid UTF-8")]).unwrap();
    keys(&agents[0], &["use", &new]).unwrap();
    let is_reported =
        || agents[0].status().unwrap()["findings"].to_string().contains("key_not_saved");
    wait_until("the agent reports its key file", TIMEOUT, is_reported);
    std::fs::copy(&new_file, &file).unwrap();
    wait_until("the finding ends", TIMEOUT, || !is_reported());
}

#[test]
fn agents_with_wrong_or_no_key_cannot_join() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, _) = new_key_file(&dir, "key");
    let (other, _) = new_key_file(&dir, "other");
    let agents = keyed_mesh(&["a", "b"], &key);
    let spec = loopback_agent("c").with("--key-file", other.display());
    let wrong_key = Agent::start(spec.with("--seed", agents[0].mesh()));
    let no_key = Agent::start(loopback_agent("d").with("--seed", agents[0].mesh()));
    let metric = format!("weft_packets_dropped_total{{reason=\"{}\"}}", DropReason::UnknownKey);
    wait_until("their packets are dropped", TIMEOUT, || agents[0].metric(&metric).unwrap() >= 4.0);
    assert_eq!([&agents[0], &wrong_key, &no_key].map(Agent::alive), [2, 1, 1]);
    // Both sides warn, in the status and in the log.
    let warned = |agent: &Agent, words: &str| {
        let status = agent.status().expect("fetch the status");
        let warnings = status["warnings"].as_array().expect("a list").clone();
        let contains_words =
            |warning: &serde_json::Value| warning.as_str().unwrap().contains(words);
        warnings.iter().any(contains_words) && agent.log().contains("WARN")
    };
    wait_until("the member warns", TIMEOUT, || warned(&agents[0], "does not accept"));
    for agent in [&wrong_key, &no_key] {
        wait_until("the outsider warns", TIMEOUT, || warned(agent, "has another key"));
    }
}

#[test]
fn world_readable_key_file_is_rejected_without_printing_the_key() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, _) = new_key_file(&dir, "key");
    let secret = std::fs::read_to_string(&key).expect("read the key");
    std::fs::set_permissions(&key, Permissions::from_mode(0o644)).expect("set permissions");
    let path = key.display().to_string();
    let output = weft(&["agent", "--key-file", &path, "--bind", "127.0.0.1:0", "--http", "off"]);
    let stderr = String::from_utf8(output.stderr).expect("valid UTF-8");
    assert_eq!(output.status.code(), Some(78), "{stderr}");
    assert!(stderr.contains(&path) && stderr.contains("chmod 600"), "{stderr}");
    assert!(!stderr.contains(secret.trim()));
}

/// Runs an agent and returns its whole log. Calls `action` with the admin URL once the agent
/// responds, then terminates it.
fn capture_log(spec: &AgentSpec, action: impl FnOnce(&str)) -> String {
    let http = ports::reserve().to_string();
    let mut child = spec.clone().with("--http", &http).command().spawn().expect("spawn");
    let mut stderr = child.stderr.take().expect("stderr is piped");
    let reader = std::thread::spawn(move || {
        let mut log = String::new();
        stderr.read_to_string(&mut log).map(|_| log)
    });
    let url = format!("http://{http}");
    let responds = || weft(&["keys", "list", "--agent", &url]).status.success();
    wait_until("the agent responds", TIMEOUT, responds);
    action(&url);
    signal(&child, libc::SIGTERM);
    assert!(child.wait().expect("reap the agent").success());
    reader.join().expect("no panic").expect("valid UTF-8")
}

#[test]
fn keys_are_not_logged_at_any_level() {
    let dir = tempfile::tempdir().expect("a directory");
    let (old_file, old) = new_key_file(&dir, "old");
    let (new_file, new) = new_key_file(&dir, "new");
    let secret = |path: &Path| std::fs::read_to_string(path).expect("read the key");
    let (old_key, new_key) = (secret(&old_file), secret(&new_file));
    let spec = loopback_agent("a").with("--key-file", old_file.display()).with("--log", "trace");
    let log = capture_log(&spec, |url| {
        let new_file = new_file.to_str().expect("valid UTF-8");
        // Exercise the error paths: a truncated key, and a key passed in place of an ID.
        let truncated = dir.path().join("cut");
        std::fs::write(&truncated, &new_key[..40]).expect("write the file");
        std::fs::set_permissions(&truncated, Permissions::from_mode(0o600))
            .expect("set permissions");
        let rejected =
            weft(&["keys", "add", truncated.to_str().expect("valid UTF-8"), "--agent", url]);
        assert!(!rejected.status.success());
        assert!(!String::from_utf8_lossy(&rejected.stderr).contains(&new_key[..16]));
        assert!(!weft(&["keys", "use", new_key.trim(), "--agent", url]).status.success());
        for args in [["add", new_file], ["use", &new], ["drop", &old]] {
            let output = weft(&[&["keys"][..], &args, &["--agent", url]].concat());
            assert!(
                output.status.success(),
                "{args:?}: {}",
                String::from_utf8_lossy(&output.stderr)
            );
        }
    });
    assert!(log.contains(&old) && log.contains(&new), "ids are logged: {log}");
    for key in [&old_key, &new_key] {
        for part in [&key[..16], &key[24..40], &key[48..64]] {
            assert!(!log.to_lowercase().contains(part), "a part of a key was logged");
        }
    }
}

#[test]
fn unencrypted_agent_warns_in_log_and_status() {
    let spec = AgentSpec::new(WEFT, ["--name", "open", "--bind", "0.0.0.0:0", "--insecure"]);
    let spec = spec.with("--advertise", "127.0.0.1:7946");
    let mut status = String::new();
    let log = capture_log(&spec, |url| {
        let output = weft(&["status", "--agent", url]);
        status = String::from_utf8(output.stdout).expect("valid UTF-8");
    });
    assert!(log.contains("WARN") && log.contains("neither encrypted nor authenticated"), "{log}");
    assert!(status.contains("off (insecure)"), "{status}");
}

#[tokio::test]
async fn mesh_without_key_requires_loopback_or_insecure() {
    let open = || Mesh::builder("open").bind(([0, 0, 0, 0], 0).into());
    let rejected = open().start().await.err();
    assert!(matches!(rejected, Some(StartError::Insecure(_))), "{rejected:?}");
    let advertised = open().advertise(([127, 0, 0, 1], 7_946).into());
    assert!(advertised.clone().insecure(true).start().await.is_ok());
    assert!(advertised.key(new_key().unwrap()).start().await.is_ok());
}

#[tokio::test]
async fn library_mesh_rotates_its_key() {
    let (old, new) = (new_key().unwrap(), new_key().unwrap());
    let meshes =
        start_cluster([peer("keyed", "a").key(old.clone()), peer("keyed", "b").key(old.clone())])
            .await;
    for mesh in &meshes {
        mesh.add_key(new.clone()).await.unwrap();
    }
    for mesh in &meshes {
        mesh.use_key(new.id()).await.unwrap();
    }
    for mesh in &meshes {
        mesh.drop_key(old.id()).await.unwrap();
    }
    meshes[0].invalidate("users", "1").await.unwrap();
    wait_for_applied(&meshes[1], "a", 1).await;
    assert_eq!(meshes[1].status().keys, [new.id()]);
}
