//! Error messages and documented exit codes of the client commands.

use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};

use socket2::{Domain, SockAddr, Socket, Type};
use weft_agent::admin::{AdminError, AdminInterface};
use weft_test_support::{ports, wait_until};

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent, new_key_file, publish, weft};

/// A check or wait had a negative result.
const EXIT_NEGATIVE: i32 = 1;
/// The command line is invalid.
pub(super) const EXIT_USAGE: i32 = 2;
/// The agent cannot be reached.
const EXIT_UNREACHABLE: i32 = 3;
/// The agent returned an error.
pub(super) const EXIT_AGENT: i32 = 4;
/// The configuration is invalid.
const EXIT_CONFIG: i32 = 78;

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a client command against `agent`.
pub(super) fn run_client(agent: &Agent, args: &[&str]) -> Output {
    weft(&[args, &["--agent", &agent.http().to_string()]].concat())
}

/// Asserts that the exit code is `code`, and that stderr is one line containing all of `words`.
pub(super) fn assert_exit(output: &Output, code: i32, words: &[&str]) {
    let line = text(&output.stderr);
    assert_eq!((output.status.code(), line.lines().count()), (Some(code), 1), "{line}");
    for word in words {
        assert!(line.contains(word), "no {word:?} in {line}");
    }
}

/// Starts `weft watch` and waits until it is subscribed.
pub(super) fn watch(agent: &Agent, args: &[&str]) -> Child {
    use std::io::Read as _;
    let mut command = Command::new(WEFT);
    command.arg("watch").args(args).args(["--agent", &agent.http().to_string()]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("spawn");
    let mut banner = [0; "watching a\n".len()];
    child.stderr.as_mut().expect("piped").read_exact(&mut banner).expect("a line");
    assert_eq!(text(&banner), "watching a\n");
    child
}

#[test]
fn watch_announces_subscription_and_fails_if_the_agent_leaves_early() {
    let agent = Agent::start(loopback_agent("a"));
    let (satisfied, unsatisfied) =
        (watch(&agent, &["--count", "2"]), watch(&agent, &["--count", "3"]));
    let endless = watch(&agent, &[]);
    publish(&agent, "key", 1);
    assert!(run_client(&agent, &["invalidate", "-n", "pages", "--all"]).status.success());
    let satisfied = satisfied.wait_with_output().expect("reap the watcher");
    assert!(
        satisfied.status.success() && text(&satisfied.stdout).ends_with("a/2 pages all keys\n")
    );
    assert!(agent.terminate(TIMEOUT).success());
    let unsatisfied = unsatisfied.wait_with_output().expect("reap the watcher");
    assert_exit(&unsatisfied, EXIT_UNREACHABLE, &["lost the connection", "2 of 3 records"]);
    assert!(endless.wait_with_output().expect("reap the watcher").status.success());
}

#[test]
fn watch_resumes_from_the_cursor_of_a_large_mesh() {
    let agent = Agent::start(loopback_agent("a"));
    let cursor: String = (1..1_200).map(|stream| format!("-{stream:016x}1")).collect();
    let watcher = watch(&agent, &["--count", "1", "--after", &format!("0{cursor}")]);
    publish(&agent, "key", 1);
    assert!(watcher.wait_with_output().expect("reap the watcher").status.success());
    assert_exit(
        &run_client(&agent, &["watch", "--after", "yesterday"]),
        EXIT_USAGE,
        &["--after", "not a cursor"],
    );
}

#[test]
fn invalidate_requires_a_target_and_all_applies_to_the_default_namespace() {
    let agent = Agent::start(loopback_agent("a"));
    let watcher = watch(&agent, &["--count", "1"]);
    assert!(run_client(&agent, &["invalidate", "--all"]).status.success());
    let stdout = watcher.wait_with_output().expect("reap the watcher").stdout;
    assert_eq!(text(&stdout), "a/1 default all keys\n");
    assert_exit(
        &run_client(&agent, &["invalidate", "-n", "users"]),
        EXIT_USAGE,
        &["KEY", "--all", "--stdin"],
    );
}

#[test]
fn config_check_validates_referenced_files() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, _) = new_key_file(&dir, "key");
    let path = dir.path().join("weft.toml");
    let file = path.to_str().expect("valid UTF-8");
    let write = |setting: &str, value: &str| {
        std::fs::write(&path, format!("{setting} = \"{value}\"\n")).expect("write the file");
    };
    write("key-file", key.to_str().expect("valid UTF-8"));
    assert!(weft(&["config", "check", file]).status.success());
    let contents = std::fs::read_to_string(&key).expect("read the key");
    std::fs::write(&key, contents.repeat(2)).expect("write the key");
    assert_exit(
        &weft(&["config", "check", file]),
        EXIT_CONFIG,
        &["weft.toml:1", "key: ", "already"],
    );
    for setting in ["key-file", "http-token-file"] {
        write(setting, "/nonexistent/secret");
        let words = ["weft.toml:1", "/nonexistent/secret", "No such file"];
        assert_exit(&weft(&["config", "check", file]), EXIT_CONFIG, &words);
        let printed = weft(&["config", "print", "--config", file]);
        assert_exit(&printed, 0, &words);
        assert!(text(&printed.stdout).contains("/nonexistent/secret"));
    }
}

#[test]
#[cfg(target_os = "linux")]
fn client_times_out_if_the_agent_accepts_no_connections() {
    // Mimics a paused agent whose listen backlog is already full.
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = tcp.local_addr().expect("bound").to_string();
    let name = SockAddr::unix(format!("\0weft/{addr}")).expect("the name fits");
    let listener = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    listener.bind(&name).and_then(|()| listener.listen(0)).expect("bind and listen");
    let queued = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    queued.connect(&name).expect("the backlog has one slot");
    let refused = weft(&["status", "--timeout", "300ms", "--agent", &addr]);
    assert_exit(&refused, EXIT_UNREACHABLE, &[&addr, "--timeout"]);
}

#[test]
fn client_without_an_agent_says_how_to_reach_one() {
    let address = ports::reserve().to_string();
    let refused = weft(&["status", "--agent", &address]);
    assert_exit(&refused, EXIT_UNREACHABLE, &[&address, "run `weft agent`", "--agent"]);
}

/// Starts two agents that are each other's seeds, each with one extra flag.
fn agent_pair(first: [&str; 2], second: [&str; 2]) -> [Agent; 2] {
    let addr = ports::reserve();
    let spec = loopback_agent("first").with(first[0], first[1]);
    let first = Agent::start(spec.with("--seed", addr));
    let spec = loopback_agent("second").with("--bind", addr).with(second[0], second[1]);
    let second = Agent::start(spec.with("--seed", first.mesh()));
    [first, second]
}

#[test]
fn invalidate_with_acked_waits_for_other_peers() {
    let agents = agent_pair(["--zone", "x"], ["--zone", "y"]);
    for agent in &agents {
        assert!(run_client(agent, &["wait", "--members", "2"]).status.success());
    }
    let invalidate =
        |flags: &[&str]| run_client(&agents[0], &[&["invalidate", "42"], flags].concat());
    let output = invalidate(&["--tag", "sale", "--acked", "1", "--zones", "1"]);
    let stdout = text(&output.stdout);
    assert!(stdout.starts_with("2 published; applied by second after "), "{stdout}");
    let refused = ["not enough live peers", "2 required, 1 live"];
    assert_exit(&invalidate(&["--acked", "2"]), EXIT_AGENT, &refused);
    let every_request = ["--acked", "2", "--namespace", "a,b", "--tag", "sale"];
    assert_exit(&invalidate(&every_request), EXIT_AGENT, &[refused[0], "after 4 were published"]);
    assert_exit(&invalidate(&["--zones", "1"]), EXIT_USAGE, &["--acked"]);
    agents[1].pause();
    let late = invalidate(&["--acked", "1", "--timeout", "3s"]);
    // The peer may have been declared down by now, which the output mentions.
    let stdout = text(&late.stdout).replace(" (down)", "");
    assert_eq!(
        (&*stdout, late.status.code()),
        ("1 published; not confirmed by second\n", Some(EXIT_NEGATIVE))
    );
    agents[1].resume();
}

#[test]
fn agent_with_wrong_key_or_cluster_is_not_ready_and_reports_why() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, id) = new_key_file(&dir, "key");
    let (other, _) = new_key_file(&dir, "other");
    let file = |path: &std::path::Path| path.to_str().expect("valid UTF-8").to_owned();
    let by_key = agent_pair(["--key-file", &file(&key)], ["--key-file", &file(&other)]);
    let by_cluster = agent_pair(["--cluster", "shop"], ["--cluster", "shops"]);
    for (agents, word) in [(by_key, id.as_str()), (by_cluster, "another cluster")] {
        let second = &agents[1];
        wait_until("the check reports the reason", TIMEOUT, || {
            let check = run_client(second, &["check"]);
            check.status.code() == Some(EXIT_NEGATIVE) && text(&check.stdout).contains(word)
        });
        // It must stay unready past the 10 s after which a peer that hears from no others assumes
        // that it is the first.
        wait_until("the discovery period ends", TIMEOUT, || {
            second.status().is_ok_and(|status| status["uptime_ms"].as_u64() > Some(11_000))
        });
        assert!(second.get("/readyz").expect_err("503").to_string().contains(word));
        assert_exit(
            &run_client(second, &["wait", "--timeout", "2s"]),
            EXIT_NEGATIVE,
            &["not ready", word],
        );
        assert_exit(
            &run_client(second, &["wait", "--members", "2", "--timeout", "2s"]),
            EXIT_NEGATIVE,
            &["1 of 2", word],
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn embedded_admin_interface_serves_client_commands() {
    let mesh = start(peer("embedded", "service")).await;
    let users = mesh.cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(7));
    let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.unwrap();
    let url = format!("http://{}", admin.addr());
    let server = tokio::spawn(admin.serve());
    let clients = tokio::task::spawn_blocking(move || {
        let members = weft(&["members", "--agent", &url]);
        let invalidated = weft(&["invalidate", "-n", "users", "ann", "--agent", &url]);
        [members, invalidated].map(|output| String::from_utf8(output.stdout).unwrap())
    });
    let [members, invalidated] = clients.await.unwrap();
    assert!(
        members.contains("service") && invalidated == "1 published\n",
        "{members}{invalidated}"
    );
    assert_eq!(users.get("ann"), None);
    mesh.leave().await;
    server.await.unwrap();
    let open = AdminInterface::bind(&mesh, ([0, 0, 0, 0], 0), None).await;
    assert!(matches!(open, Err(AdminError::Insecure(_))));
    let short = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), Some("secret")).await;
    assert!(matches!(short, Err(AdminError::Token(_))));
}
