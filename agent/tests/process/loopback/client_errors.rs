//! Error messages and documented exit codes of the client commands.

use std::net::TcpListener;
use std::process::{Child, Command, Output, Stdio};

use socket2::{Domain, SockAddr, Socket, Type};
use weft_agent::admin::{AdminError, AdminInterface};
use weft_test_support::{ports, wait_until};

use super::{peer, start};
use crate::agents::Agent;
use crate::support::{SOON, WEFT, loopback_agent, new_key_file, publish, weft};

/// A check or wait had a negative result.
const NO: i32 = 1;
/// The command line is invalid.
pub(super) const USAGE: i32 = 2;
/// The agent cannot be reached.
const UNREACHABLE: i32 = 3;
/// The agent returned an error.
pub(super) const AGENT: i32 = 4;
/// The configuration is invalid.
const CONFIG: i32 = 78;

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a client command against `agent`.
pub(super) fn ask(agent: &Agent, args: &[&str]) -> Output {
    weft(&[args, &["--agent", &agent.http().to_string()]].concat())
}

/// Asserts that the exit code is `code`, and that stderr is one line containing all of `words`.
pub(super) fn said(output: &Output, code: i32, words: &[&str]) {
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
    let mut word = [0; "watching a\n".len()];
    child.stderr.as_mut().expect("piped").read_exact(&mut word).expect("a line");
    assert_eq!(text(&word), "watching a\n");
    child
}

#[test]
fn a_watcher_says_when_it_listens_and_when_the_agent_left_too_early() {
    let agent = Agent::start(loopback_agent("a"));
    let (enough, more) = (watch(&agent, &["--count", "2"]), watch(&agent, &["--count", "3"]));
    let endless = watch(&agent, &[]);
    publish(&agent, "key", 1);
    assert!(ask(&agent, &["invalidate", "-n", "pages", "--all"]).status.success());
    let enough = enough.wait_with_output().expect("reap the watcher");
    assert!(enough.status.success() && text(&enough.stdout).ends_with("a/2 pages all keys\n"));
    assert!(agent.terminate(SOON).success());
    let more = more.wait_with_output().expect("reap the watcher");
    said(&more, UNREACHABLE, &["lost the connection", "2 of 3 records"]);
    assert!(endless.wait_with_output().expect("reap the watcher").status.success());
}

#[test]
fn a_watcher_goes_on_after_the_cursor_of_a_large_mesh() {
    let agent = Agent::start(loopback_agent("a"));
    let cursor: String = (1..1_200).map(|stream| format!("-{stream:016x}1")).collect();
    let watcher = watch(&agent, &["--count", "1", "--after", &format!("0{cursor}")]);
    publish(&agent, "key", 1);
    assert!(watcher.wait_with_output().expect("reap the watcher").status.success());
    said(&ask(&agent, &["watch", "--after", "yesterday"]), USAGE, &["--after", "not a cursor"]);
}

#[test]
fn what_to_invalidate_is_asked_for_and_all_means_the_default_cache_too() {
    let agent = Agent::start(loopback_agent("a"));
    let watcher = watch(&agent, &["--count", "1"]);
    assert!(ask(&agent, &["invalidate", "--all"]).status.success());
    let shown = watcher.wait_with_output().expect("reap the watcher").stdout;
    assert_eq!(text(&shown), "a/1 default all keys\n");
    said(&ask(&agent, &["invalidate", "-n", "users"]), USAGE, &["KEY", "--all", "--stdin"]);
}

#[test]
fn a_configuration_is_checked_with_the_files_that_it_names() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, _) = new_key_file(&dir, "key");
    let path = dir.path().join("weft.toml");
    let file = path.to_str().expect("valid UTF-8");
    let write = |setting: &str, value: &str| {
        std::fs::write(&path, format!("{setting} = \"{value}\"\n")).expect("write the file");
    };
    write("key-file", key.to_str().expect("valid UTF-8"));
    assert!(weft(&["config", "check", file]).status.success());
    let once = std::fs::read_to_string(&key).expect("read the key");
    std::fs::write(&key, once.repeat(2)).expect("write the key");
    said(&weft(&["config", "check", file]), CONFIG, &["weft.toml:1", "key: ", "already"]);
    for setting in ["key-file", "http-token-file"] {
        write(setting, "/nonexistent/secret");
        let words = ["weft.toml:1", "/nonexistent/secret", "No such file"];
        said(&weft(&["config", "check", file]), CONFIG, &words);
        let printed = weft(&["config", "print", "--config", file]);
        said(&printed, 0, &words);
        assert!(text(&printed.stdout).contains("/nonexistent/secret"));
    }
}

#[test]
fn an_agent_that_takes_nobody_in_holds_no_client_up() {
    // Mimics a paused agent whose listen backlog is already full.
    let tcp = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let addr = tcp.local_addr().expect("bound").to_string();
    let name = SockAddr::unix(format!("\0weft/{addr}")).expect("the name fits");
    let door = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    door.bind(&name).and_then(|()| door.listen(0)).expect("bind and listen");
    let waiting = Socket::new(Domain::UNIX, Type::STREAM, None).expect("a socket");
    waiting.connect(&name).expect("the backlog has one slot");
    let refused = weft(&["status", "--timeout", "300ms", "--agent", &addr]);
    said(&refused, UNREACHABLE, &[&addr, "--timeout"]);
}

/// Starts two agents that are each other's seeds, each with one extra flag.
fn two(first: [&str; 2], second: [&str; 2]) -> [Agent; 2] {
    let addr = ports::reserve();
    let spec = loopback_agent("first").with(first[0], first[1]);
    let first = Agent::start(spec.with("--seed", addr));
    let spec = loopback_agent("second").with("--bind", addr).with(second[0], second[1]);
    let second = Agent::start(spec.with("--seed", first.mesh()));
    [first, second]
}

#[test]
fn an_invalidation_waits_for_others_to_apply_it_if_that_is_wanted() {
    let agents = two(["--zone", "x"], ["--zone", "y"]);
    for agent in &agents {
        assert!(ask(agent, &["wait", "--members", "2"]).status.success());
    }
    let invalidate = |more: &[&str]| ask(&agents[0], &[&["invalidate", "42"], more].concat());
    let done = invalidate(&["--tag", "sale", "--acked", "1", "--zones", "1"]);
    let shown = text(&done.stdout);
    assert!(shown.starts_with("2 published; applied by second after "), "{shown}");
    let refused = ["not enough live peers", "2 required, 1 live"];
    said(&invalidate(&["--acked", "2"]), AGENT, &refused);
    said(&invalidate(&["--zones", "1"]), USAGE, &["--acked"]);
    agents[1].pause();
    let late = invalidate(&["--acked", "1", "--timeout", "3s"]);
    // The peer may have been declared down by now, which the output mentions.
    let shown = text(&late.stdout).replace(" (down)", "");
    assert_eq!((&*shown, late.status.code()), ("1 published; not confirmed by second\n", Some(NO)));
    agents[1].resume();
}

#[test]
fn who_has_another_key_or_cluster_than_its_seeds_is_not_ready_and_says_why() {
    let dir = tempfile::tempdir().expect("a directory");
    let (key, id) = new_key_file(&dir, "key");
    let (other, _) = new_key_file(&dir, "other");
    let file = |path: &std::path::Path| path.to_str().expect("valid UTF-8").to_owned();
    let by_key = two(["--key-file", &file(&key)], ["--key-file", &file(&other)]);
    let by_cluster = two(["--cluster", "shop"], ["--cluster", "shops"]);
    for (agents, word) in [(by_key, id.as_str()), (by_cluster, "another cluster")] {
        let second = &agents[1];
        wait_until("the check reports the reason", SOON, || {
            let check = ask(second, &["check"]);
            check.status.code() == Some(NO) && text(&check.stdout).contains(word)
        });
        // It must stay unready past the 10 s after which a peer that hears from no others assumes
        // that it is the first.
        wait_until("the discovery period ends", SOON, || {
            second.status().is_ok_and(|status| status["uptime_ms"].as_u64() > Some(11_000))
        });
        assert!(second.get("/readyz").expect_err("503").to_string().contains(word));
        said(&ask(second, &["wait", "--timeout", "2s"]), NO, &["not ready", word]);
        said(&ask(second, &["wait", "--members", "2", "--timeout", "2s"]), NO, &["1 of 2", word]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_mesh_that_a_service_embeds_is_seen_as_an_agent_is() {
    let mesh = start(peer("embedded", "service")).await;
    let users = mesh.cache::<u32>("users").unwrap();
    assert!(users.reserve("ann").fill(7));
    let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.unwrap();
    let url = format!("http://{}", admin.addr());
    let serving = tokio::spawn(admin.serve());
    let asked = tokio::task::spawn_blocking(move || {
        let members = weft(&["members", "--agent", &url]);
        let dropped = weft(&["invalidate", "-n", "users", "ann", "--agent", &url]);
        [members, dropped].map(|output| String::from_utf8(output.stdout).unwrap())
    });
    let [members, dropped] = asked.await.unwrap();
    assert!(members.contains("service") && dropped == "1 published\n", "{members}{dropped}");
    assert_eq!(users.get("ann"), None);
    mesh.leave().await;
    serving.await.unwrap();
    let open = AdminInterface::bind(&mesh, ([0, 0, 0, 0], 0), None).await;
    assert!(matches!(open, Err(AdminError::Insecure(_))));
    let short = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), Some("secret")).await;
    assert!(matches!(short, Err(AdminError::Token(_))));
}
