//! Addresses, passwords, readiness and metrics.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixListener;

use redis::RedisResult;
use weft_test_support::wait_until;

use super::{
    addr, cli, connect, connect_to, query, resp_agent, run, start_all, start_one, wait_for_leader,
};
use crate::agents::Agent;
use crate::support::{TIMEOUT, weft};

fn code(result: RedisResult<()>) -> String {
    result.expect_err("the command fails").code().unwrap_or_default().to_owned()
}

#[test]
fn resp_users_file_requires_auth_and_limits_users() {
    let mut users = tempfile::NamedTempFile::new().unwrap();
    write!(users, "user default on >first ~* +@all\r\nuser web on >second ~web:* +@all\r\n")
        .unwrap();
    let agent = start_one(resp_agent("a").with("--resp-users", users.path().display()));
    let client = &mut connect(&agent);
    assert_eq!(code(query(client, "GET k")), "NOAUTH");
    assert_eq!(code(query(client, "AUTH second")), "WRONGPASS");
    run::<()>(client, "AUTH first");
    run::<()>(client, "SET k v");
    let web = &mut connect_to(&format!("redis://web:second@{}", addr(&agent))).unwrap();
    run::<()>(web, "SET web:k v");
    assert_eq!(code(query(web, "GET k")), "NOPERM");
}

#[test]
fn resp_config_check_reports_a_bad_users_file_without_its_passwords() {
    let (mut users, mut file) =
        (tempfile::NamedTempFile::new().unwrap(), tempfile::NamedTempFile::new().unwrap());
    writeln!(users, "user default on >hunter2 +@all\nuser web on hunter2").unwrap();
    writeln!(file, "resp = \"127.0.0.1:0\"\nresp-users = {:?}", users.path()).unwrap();
    let output = weft(&["config", "check", file.path().to_str().unwrap()]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(78), "{error}");
    assert!(error.contains("line 2, word 4") && !error.contains("hunter2"), "{error}");
}

#[test]
fn resp_address_in_use_is_a_startup_error() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = taken.local_addr().unwrap().to_string();
    let output = resp_agent("a").with("--resp", &addr).command().output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), error.lines().count()), (Some(4), 1), "{error}");
    assert!(error.contains(&addr) && error.contains("see --resp"), "{error}");
}

#[test]
fn resp_unix_socket_replaces_a_stale_file_and_is_removed_at_exit() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("redis.sock");
    drop(UnixListener::bind(&path).unwrap());
    let agent =
        start_one(resp_agent("a").with("--resp", format!("127.0.0.1:0,unix:{}", path.display())));
    run::<()>(&mut connect_to(&format!("unix://{}", path.display())).unwrap(), "SET k v");
    assert_eq!(run::<String>(&mut connect(&agent), "GET k"), "v");
    assert!(agent.terminate(TIMEOUT).success());
    assert!(!path.exists());
}

#[test]
fn resp_agent_is_ready_only_once_it_has_loaded() {
    let agent = Agent::start(resp_agent("a"));
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    assert!(agent.get("/readyz").unwrap().contains(r#"{"name":"resp","open":true}"#));
    run::<()>(&mut connect(&agent), "SET k v");
    wait_for_leader(std::slice::from_ref(&agent));
    let status = String::from_utf8(cli(&agent, &["status"]).stdout).unwrap();
    assert!(status.contains("redis leader  a (this agent)"), "{status}");
}

#[test]
fn resp_metrics_count_commands_and_connections() {
    let agent = start_one(resp_agent("a"));
    let metric = |name: &str| agent.metric(&format!("weft_resp_{name}")).unwrap();
    assert_eq!([metric("commands_total"), metric("connections")], [0.0, 0.0]);
    let idle = TcpStream::connect(addr(&agent)).unwrap();
    let mut client = connect(&agent);
    // The client library sends commands of its own when it connects.
    let (commands, errors) = (metric("commands_total"), metric("errors_total"));
    for command in ["SET k v", "GET k", "GET k", "GET missing"] {
        run::<()>(&mut client, command);
    }
    assert_eq!(code(query(&mut client, "LLEN k")), "WRONGTYPE");
    assert_eq!([metric("commands_total") - commands, metric("errors_total") - errors], [5.0, 1.0]);
    let names = ["connections", "connections_accepted_total", "misses_total", "keys", "is_leader"];
    assert_eq!(names.map(metric), [2.0, 2.0, 1.0, 1.0, 1.0]);
    assert!(metric("hits_total") >= 2.0 && metric("used_bytes") > 0.0);
    drop((idle, client));
    wait_until("the connections are gone", TIMEOUT, || metric("connections") == 0.0);
}

#[test]
fn resp_server_stops_before_the_agent_leaves_the_mesh() {
    let mut agents = start_all(["a", "b"].map(resp_agent));
    let leader = agents.remove(wait_for_leader(&agents));
    let mut client = connect(&leader);
    run::<()>(&mut client, "SET k v");
    // A successor that does not respond makes the handover last until its timeout.
    agents[0].pause();
    leader.signal(libc::SIGTERM);
    wait_until("the client is disconnected", TIMEOUT, || query::<()>(&mut client, "PING").is_err());
    let readiness = leader.get("/readyz").unwrap_err().to_string();
    assert!(readiness.contains("the Redis-protocol server is shutting down"), "{readiness}");
    assert!(readiness.contains(r#"{"name":"staying","open":true}"#), "{readiness}");
    wait_until("the agent has left", TIMEOUT, || leader.log().contains("shutdown: left"));
}
