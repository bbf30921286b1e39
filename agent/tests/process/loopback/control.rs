//! `weft leave`, `weft reload`, SIGHUP and `weft log-level`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_agent::admin::AdminInterface;
use weft_test_support::wait_until;

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{
    TIMEOUT, loopback_agent, loopback_mesh, names_in_state, new_key_file, publish,
    wait_for_agreement, weft, weft_at,
};

/// Starts an agent with this configuration file, and returns the file's path.
fn configured(dir: &TempDir, text: &str) -> (Agent, PathBuf) {
    let file = dir.path().join("weft.toml");
    fs::write(&file, text).expect("write the configuration");
    (Agent::start(loopback_agent("a").with("--config", file.display())), file)
}

fn write_secret(path: &Path, text: &str) {
    fs::write(path, text).expect("write the secret");
    fs::set_permissions(path, Permissions::from_mode(0o600)).expect("set permissions");
}

/// Runs a command that must succeed, and returns its output.
fn run(agent: &Agent, args: &[&str]) -> String {
    let (code, stdout, stderr) = weft_at(agent.http(), args);
    assert_eq!(code, 0, "{args:?}: {stderr}");
    stdout
}

#[test]
fn leave_delivers_the_last_records_and_waits_for_the_exit() {
    let mut agents = loopback_mesh(&["a", "b"]);
    let leaver = agents.remove(1);
    publish(&leaver, "last", 1_000);
    let response: Value = serde_json::from_str(&run(&leaver, &["leave", "-o", "json"])).unwrap();
    assert_eq!(response, json!({"schema": 1, "name": "b", "delivered": true, "problem": null}));
    assert!(leaver.get("/livez").is_err(), "the command returns after the port has closed");
    assert_eq!(leaver.wait_for_exit(TIMEOUT).code(), Some(0));
    wait_until("the other agent sees it as left", TIMEOUT, || {
        names_in_state(&agents[0], "left").is_some_and(|names| names.contains("b"))
    });
    assert!(agents[0].metric("weft_records_applied_total").unwrap() >= 1_000.0);
}

#[test]
fn leave_reports_unsaved_values_and_undelivered_records() {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = dir.path().join("snapshots");
    let spec = loopback_agent("a").with("--replicated", "carts");
    let agent = Agent::start(spec.with("--replicated-dir", snapshots.display()));
    run(&agent, &["wait"]);
    fs::remove_dir_all(&snapshots).unwrap();
    fs::write(&snapshots, "not a directory").unwrap();
    run(&agent, &["set", "-n", "carts", "ann", "pear"]);
    let (code, stdout, stderr) = weft_at(agent.http(), &["leave"]);
    assert_eq!((code, stdout.as_str()), (4, "a has left\n"), "{stderr}");
    assert!(
        stderr.contains("unsaved data in carts") && stderr.contains("no peer confirmed"),
        "{stderr}"
    );
    assert_eq!(agent.wait_for_exit(TIMEOUT).code(), Some(4));
}

#[tokio::test]
async fn control_commands_are_refused_by_an_embedded_interface() {
    let mesh = start(peer("control", "service")).await;
    let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.unwrap();
    let addr = admin.addr();
    tokio::spawn(admin.serve());
    for args in [&["leave"][..], &["reload"], &["log-level"], &["log-level", "debug"]] {
        let (code, _, error) =
            tokio::task::spawn_blocking(move || weft_at(addr, args)).await.unwrap();
        assert!(code == 4 && error.contains("409: this peer is embedded in a service"), "{error}");
    }
    assert!(mesh.is_running());
}

#[test]
fn reload_applies_seeds_and_the_log_filter_and_names_the_rest() {
    let dir = tempfile::tempdir().unwrap();
    let (agent, file) = configured(&dir, "");
    let other = Agent::start(loopback_agent("b"));
    assert_eq!(run(&agent, &["reload"]), "no changes\n");

    // The name is also a flag, which keeps overriding the file.
    let text = format!("seed = \"{}\"\nlog = \"warn\"\nzone = \"z\"\nname = \"x\"\n", other.mesh());
    fs::write(&file, text).unwrap();
    assert_eq!(run(&agent, &["reload"]), "applied: seed, log\nrestart required: zone\n");
    let agents = [agent, other];
    wait_for_agreement(&agents);
    assert_eq!(run(&agents[0], &["log-level"]), "warn\n");
    assert_eq!(agents[0].status().unwrap()["zone"], "");
    assert_eq!(run(&agents[0], &["reload"]), "restart required: zone\n");

    fs::write(&file, "seed = \"file:missing\"\n").unwrap();
    agents[0].signal(libc::SIGHUP);
    let warns = || agents[0].status().unwrap()["warnings"].to_string().contains("seed file");
    wait_until("SIGHUP applies the seed file", TIMEOUT, warns);
    fs::write(&file, "").unwrap();
    assert_eq!(run(&agents[0], &["reload"]), "applied: seed\n");
    wait_until("the seed file is no longer read", TIMEOUT, || !warns());
}

#[test]
fn reload_of_a_bad_file_changes_nothing_and_gives_the_startup_error() {
    let dir = tempfile::tempdir().unwrap();
    let (agent, file) = configured(&dir, "");
    for bad in ["seeds = []", "zone = ", "probe-interval = \"1ms\"", "http-token-file = \"none\""] {
        fs::write(&file, format!("log = \"debug\"\n{bad}\n")).unwrap();
        let expected = weft(&["config", "check", file.to_str().unwrap()]).stderr;
        let (code, _, error) = weft_at(agent.http(), &["reload"]);
        assert_eq!((code, error), (78, String::from_utf8(expected).unwrap()));
        assert_eq!(run(&agent, &["log-level"]), "info\n");
    }

    fs::remove_file(&file).unwrap();
    agent.signal(libc::SIGHUP);
    wait_until("the failure is logged", TIMEOUT, || {
        agent.log().contains("cannot read the configuration")
    });
    assert!(
        std::process::Command::new("mkfifo").arg("-m700").arg(&file).status().unwrap().success()
    );
    let (code, _, error) = weft_at(agent.http(), &["reload"]);
    assert!(code == 78 && error.contains("only a regular file"), "{error}");
}

#[test]
fn reload_replaces_the_bearer_token_but_never_removes_it() {
    let dir = tempfile::tempdir().unwrap();
    let [token, old, new] = ["token", "old", "new"].map(|name| dir.path().join(name));
    write_secret(&old, "the-old-token-of-this-agent");
    write_secret(&new, "the-new-token-of-this-agent");
    fs::copy(&old, &token).unwrap();
    let (agent, file) = configured(&dir, "http-token-file = \"token\"\n");
    let accepts = |token: &PathBuf| {
        weft_at(agent.http(), &["status", "--token-file", token.to_str().unwrap()]).0 == 0
    };
    let accepted = || [&old, &new].map(accepts);
    assert_eq!((run(&agent, &["reload"]).as_str(), accepted()), ("no changes\n", [true, false]));

    let post = |path, body: Value| -> Value {
        serde_json::from_str(&agent.request("POST", path, &body.to_string()).unwrap()).unwrap()
    };
    let code = post("/v1/sessions/codes", json!({}))["code"].take();
    let session = dir.path().join("session");
    write_secret(&session, post("/v1/sessions", json!({"code": code}))["token"].as_str().unwrap());
    assert!(accepts(&session));

    fs::copy(&new, &token).unwrap();
    assert_eq!(run(&agent, &["reload"]), "applied: http-token-file\n");
    assert_eq!(accepted(), [false, true]);
    assert!(!accepts(&session), "sessions end with the token that opened them");

    fs::write(&file, "").unwrap();
    assert_eq!(run(&agent, &["reload"]), "restart required: http-token-file\n");
    assert_eq!(accepted(), [false, true]);
    assert!(agent.get_unauthenticated("/v1/status").is_err());
}

#[test]
fn reload_names_edited_secret_files_that_need_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let ((key, _), (next, _)) = (new_key_file(&dir, "key"), new_key_file(&dir, "next"));
    let users = dir.path().join("users");
    write_secret(&users, "user default on >first ~* +@all\n");
    let text = "key-file = \"key\"\nresp = \"127.0.0.1:0\"\nresp-users = \"users\"\n";
    let (agent, _) = configured(&dir, text);

    write_secret(&users, "user default on >second ~* +@all\n");
    write_secret(&key, &[&key, &next].map(|path| fs::read_to_string(path).unwrap()).concat());
    assert_eq!(run(&agent, &["reload"]), "restart required: key-file, resp-users\n");
    run(&agent, &["keys", "add", next.to_str().unwrap()]);
    assert_eq!(run(&agent, &["reload"]), "restart required: resp-users\n");
}

#[test]
fn log_level_changes_the_output_until_the_next_reload() {
    let agent = Agent::start(loopback_agent("a"));
    let invalidate = |reason| run(&agent, &["invalidate", "key", "--reason", reason]);
    invalidate("while-quiet");
    assert_eq!(run(&agent, &["log-level", "WARNING, weft = debug"]), "warn,weft=debug\n");
    invalidate("while-verbose");
    wait_until("the debug line is logged", TIMEOUT, || agent.log().contains("while-verbose"));
    assert!(!agent.log().contains("while-quiet"), "{}", agent.log());

    let (code, _, error) = weft_at(agent.http(), &["log-level", "loud"]);
    assert!(code == 2 && error.contains("is not a log filter"), "{error}");
    let error = agent.request("POST", "/v1/log-level", r#"{"filter": "loud"}"#).unwrap_err();
    assert!(error.to_string().contains("400"), "{error}");
    assert_eq!(run(&agent, &["log-level"]), "warn,weft=debug\n");
    assert_eq!(run(&agent, &["reload"]), "applied: log\n");
    assert_eq!(run(&agent, &["log-level"]), "info\n");
}
