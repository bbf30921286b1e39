//! Client commands with awkward input: encodings, sizes, lists, likely mistakes and terminals.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use serde_json::{Value, json};
use weft::Raw;
use weft_agent::admin::AdminInterface;
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::wire::value::VALUE_KEY_BYTES_MAX;
use weft_test_support::wait_until;

use super::client_errors::{EXIT_AGENT, EXIT_USAGE, assert_exit, run_client, text, watch};
use super::{peer, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

/// Starts a ready agent that replicates `carts`.
fn replica() -> Agent {
    let agent = Agent::start(loopback_agent("a").with("--replicated", "carts"));
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    agent
}

/// Runs a client with `input` on stdin. Also returns whether it accepted all of the input.
fn pipe(agent: &Agent, args: &[&str], input: &[u8]) -> (Output, bool) {
    let mut command = Command::new(WEFT);
    command.env_clear().args(args).args(["--agent", &agent.http().to_string()]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("run the binary");
    let written = child.stdin.take().expect("piped").write_all(input).is_ok();
    (child.wait_with_output().expect("reap the client"), written)
}

fn invalidate_list(agent: &Agent, flags: &[&str], input: &[u8]) -> Output {
    pipe(agent, &[&["invalidate", "-n", "users", "--stdin"], flags].concat(), input).0
}

/// Returns the stdout of a command that succeeded without a warning, except that these meshes have
/// no caches.
fn clean_stdout(output: &Output) -> String {
    let stderr = text(&output.stderr);
    let is_clean = stderr.lines().all(|line| line.contains("no live peer has opened a cache"));
    assert!(output.status.success() && is_clean, "{stderr}");
    text(&output.stdout)
}

/// Runs `action`, and returns the namespace and key hash of each record that it published.
fn published(agent: &Agent, action: impl FnOnce()) -> Vec<(String, String)> {
    let head = || agent.status().expect("a status")["head"].as_u64().expect("a number");
    let before = head();
    action();
    let after = head();
    let lines = agent.stream("/v1/watch?after=0", "").expect("a stream").lines();
    let events =
        lines.map(|line| serde_json::from_str::<Value>(&line.expect("a line")).expect("JSON"));
    let new = events.filter(|event| event["seq"].as_u64() > Some(before));
    let field = |event: &Value, name| event[name].as_str().expect("a string").to_owned();
    let new = new.take(usize::try_from(after - before).expect("small"));
    new.map(|event| (field(&event, "namespace"), field(&event, "hash"))).collect()
}

/// Returns what [`published`] returns for exactly these keys.
fn records_of(agent: &Agent, keys: &[&[u8]]) -> Vec<(String, String)> {
    let hex = |key: &&[u8]| key.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let body = json!({"namespace": "users", "keys_hex": keys.iter().map(hex).collect::<Vec<_>>()});
    let send =
        || drop(agent.request("POST", "/v1/invalidate", &body.to_string()).expect("valid keys"));
    let records = published(agent, send);
    assert_eq!(records.len(), keys.len());
    records
}

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(order).collect()
}

#[test]
fn key_list_in_any_text_encoding_invalidates_the_same_keys() {
    let agent = replica();
    let expected = records_of(&agent, &[b"ann", "zo\u{eb} b".as_bytes()]);
    let with_bom = "\u{feff}ann\r\nzo\u{eb} b\r\n";
    for (flags, input) in [
        (&[][..], with_bom.as_bytes()),
        (&[], &utf16(with_bom, u16::to_le_bytes)),
        (&[], &utf16(with_bom, u16::to_be_bytes)),
        (&[], "ann\rzo\u{eb} b\r".as_bytes()),
        (&[], "\nann\n \t\n\u{feff}zo\u{eb} b".as_bytes()),
        (&["--trim"], " ann\t\n\u{a0}zo\u{eb} b \n".as_bytes()),
    ] {
        let run =
            || assert_eq!(clean_stdout(&invalidate_list(&agent, flags, input)), "2 published\n");
        assert_eq!(published(&agent, run), expected, "{input:?}");
    }
}

#[test]
fn key_list_with_an_ambiguous_line_is_rejected() {
    let agent = replica();
    for (input, words) in [
        (&b"ann\n bob\n"[..], ["line 2", "--trim"]),
        (b"ann\t\n", ["line 1", "--trim"]),
        (b"ann\nzo\xeb\n", ["line 2", "UTF-8"]),
        (b"ann\n\x1a", ["line 2", "control character"]),
        (b"ann\0bob", ["line 1", "control character"]),
        (&utf16("ann\nbob\n", u16::to_le_bytes), ["line 1", "UTF-16"]),
    ] {
        let words = [&words[..], &["--verbatim"]].concat();
        let run = || assert_exit(&invalidate_list(&agent, &[], input), EXIT_USAGE, &words);
        assert_eq!(published(&agent, run), []);
    }
}

#[test]
fn key_list_with_verbatim_keeps_every_byte() {
    let agent = replica();
    let keys: [&[u8]; 4] = [b"\xff\xfea\0", b" ann \xff", b"\xef\xbb\xbfa\rb\xff", b"\xff "];
    let run =
        || drop(clean_stdout(&invalidate_list(&agent, &["--verbatim"], &keys.join(&b"\r\n"[..]))));
    assert_eq!(published(&agent, run), records_of(&agent, &keys));
    let run = || drop(clean_stdout(&invalidate_list(&agent, &["--verbatim"], b" ann \n \n")));
    assert_eq!(published(&agent, run), records_of(&agent, &[b" ann ", b" "]));
}

#[test]
fn key_list_stops_reading_at_the_key_limit() {
    let agent = replica();
    for flags in [&[][..], &["--verbatim"]] {
        let longest = [&[b'x'; KEY_BYTES_MAX][..], b"\r\n"].concat();
        assert_eq!(clean_stdout(&invalidate_list(&agent, flags, &longest)), "1 published\n");
        let input = [longest, vec![b'x'; 10_000_000]].concat();
        let (output, read_all) =
            pipe(&agent, &[&["invalidate", "--stdin"], flags].concat(), &input);
        assert_exit(&output, EXIT_USAGE, &["line 2", "65536 bytes"]);
        assert!(!read_all);
    }
}

#[test]
fn invalidate_warns_about_likely_mistakes_on_stderr() {
    let agent = replica();
    // A watcher may consume any namespace, which leaves each command with one warning.
    let _watch = agent.stream("/v1/watch", "").unwrap();
    for (args, words) in [
        (&["42"][..], ["\"default\"", "--namespace"]),
        (&["-n", "users", "user:*"], ["\"user:*\"", "--pattern"]),
        (&["-n", "users", "--prefix", "user:*"], ["\"user:*\"", "literal"]),
        (&["-n", "users", "zoe\u{308}"], ["combining accent", "NFC"]),
        (&["-n", "users", "--tag", "a,b"], ["\"a,b\"", "repeat the flag"]),
    ] {
        let output = run_client(&agent, &[&["invalidate"], args].concat());
        assert_exit(&output, 0, &words);
        assert_eq!(text(&output.stdout), "1 published\n");
    }
    assert_exit(&invalidate_list(&agent, &[], b"a\nb*\nc*\n"), 0, &["\"b*\"", "--pattern"]);
    assert_exit(&invalidate_list(&agent, &[], b""), 0, &["no keys"]);
    let output = run_client(&agent, &["invalidate", "42", "-o", "json"]);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&report["published"], &report["namespaces"]), (&json!(1), &json!(["default"])));
    assert!(report["warnings"][0].is_string(), "{report}");
    assert_exit(&run_client(&agent, &["lease", "login", "--revoke"]), 0, &["\"default\""]);
    assert_exit(&run_client(&agent, &["publish", "42", "shipped"]), 0, &["\"default\""]);
    assert_exit(&run_client(&agent, &["delete", "-n", "carts", "a*"]), 0, &["\"a*\"", "--all"]);
    assert_exit(&run_client(&agent, &["dump", "-n", "carts", "--prefix", "a*"]), 0, &["\"a*\""]);
}

/// Waits until `other` knows that `peer` replicates `carts`, and checks the resulting hints.
fn assert_points_to_replica(other: &Agent, peer: &str) {
    let invalidate = || run_client(other, &["invalidate", "-n", "carts", "ann"]);
    wait_until("the metadata arrives", TIMEOUT, || !invalidate().stderr.is_empty());
    assert_exit(&invalidate(), 0, &[peer, "weft delete"]);
    assert_exit(
        &run_client(other, &["delete", "-n", "carts", "ann"]),
        EXIT_AGENT,
        &["--replicated carts", peer],
    );
    clean_stdout(&run_client(other, &["invalidate", "-n", "cart", "ann"]));
}

#[test]
fn invalidate_warns_if_another_agent_replicates_the_namespace() {
    let replica = replica();
    assert_points_to_replica(
        &Agent::start(loopback_agent("b").with("--seed", replica.mesh())),
        "peer a",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn invalidate_warns_if_a_service_replicates_the_namespace() {
    let mesh = start(peer("weft", "service")).await;
    let _carts = mesh.replicated::<Vec<u8>>("carts", Raw).open().await.unwrap();
    mesh.refresh().await;
    let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await.unwrap();
    let (addr, seed) = (admin.addr().to_string(), mesh.status().addr);
    tokio::spawn(admin.serve());
    let clients = tokio::task::spawn_blocking(move || {
        let embedded = |command| weft(&[command, "-n", "carts", "ann", "--agent", &addr]);
        assert_exit(&embedded("invalidate"), 0, &["peer service", "weft delete"]);
        assert_exit(&embedded("get"), EXIT_AGENT, &["404", "embedded in a service"]);
        assert_points_to_replica(
            &Agent::start(loopback_agent("b").with("--seed", seed)),
            "peer service",
        );
    });
    clients.await.unwrap();
    mesh.leave().await;
}

#[test]
fn namespace_list_is_applied_to_each_name_or_rejected() {
    let agent = replica();
    let args = ["invalidate", "-n", "users, prices", "-n", r"a\,b,users", "--stdin"];
    let run = || assert_eq!(text(&pipe(&agent, &args, b"42\n").0.stdout), "3 published\n");
    let names: Vec<_> = published(&agent, run).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["users", "prices", "a,b"]);
    for command in [
        &["get", "k"][..],
        &["set", "k", "v"],
        &["delete", "k"],
        &["dump"],
        &["watch", "--count", "0"],
        &["lease", "k", "--revoke"],
        &["publish", "k", "m"],
        &["why", "k"],
        &["invalidate", "k", "--wait", "sent"],
    ] {
        assert_exit(
            &run_client(&agent, &[command, &["-n", "carts,users"]].concat()),
            EXIT_USAGE,
            &["one namespace"],
        );
    }
    let only =
        |peers| run_client(&agent, &["invalidate", "-n", "users", "k", "--only-peer", peers]);
    assert_exit(&only("x, x"), EXIT_AGENT, &["unknown target \"x\""]);
    assert_exit(&only(","), EXIT_USAGE, &["--only-peer", "empty"]);
}

#[test]
fn longest_key_works_in_every_command() {
    let agent = replica();
    // One that needs no percent-encoding, and one in which every byte does.
    for key in ["k", "\u{e9}"].map(|unit| unit.repeat(VALUE_KEY_BYTES_MAX / unit.len())) {
        let run =
            |args: &[&str]| clean_stdout(&run_client(&agent, &[args, &["-n", "carts"]].concat()));
        run(&["set", "other", "1"]);
        let watchers = ["--key", "--prefix"].map(|flag| watch(&agent, &[flag, &key, "-c", "1"]));
        run(&["set", &key, "3 apples"]);
        for watcher in watchers {
            assert!(text(&watcher.wait_with_output().unwrap().stdout).contains(&key));
        }
        assert_eq!(run(&["get", &key]), "3 apples\n");
        assert!(run(&["dump", "--prefix", &key]) == format!("{key}\t3 apples\n"));
        run(&["delete", &key]);
        assert_eq!(run(&["dump"]), "other\t1\n");
    }
}

#[test]
fn oversized_arguments_are_rejected_with_the_limit() {
    let agent = replica();
    let run = |args: &[&str]| run_client(&agent, &[args, &["-n", "carts"]].concat());
    clean_stdout(&run(&["set", "kept", "1"]));
    for key in [VALUE_KEY_BYTES_MAX + 1, 66_000].map(|len| "k".repeat(len)) {
        let limit = ["the limit is 32000 bytes"];
        assert_exit(&run(&["set", &key, "1"]), EXIT_AGENT, &limit);
        assert_exit(&run(&["delete", "kept", &key]), EXIT_AGENT, &limit);
        let filters = [["dump", "--prefix"], ["watch", "--key"], ["watch", "--prefix"]];
        for command in filters.iter().map(|pair| &pair[..]).chain([&["get"][..], &["why"]]) {
            assert_exit(&run(&[command, &[&key]].concat()), EXIT_USAGE, &limit);
        }
    }
    assert_eq!(clean_stdout(&run(&["get", "kept"])), "1\n");
    let long = "k".repeat(66_000);
    for args in [["watch", "--pattern"], ["watch", "--topic"], ["watch", "-n"], ["dump", "-n"]] {
        assert_exit(
            &run_client(&agent, &[&args[..], &[&long]].concat()),
            EXIT_USAGE,
            &["URL", "limit is 65200"],
        );
    }
    let key = "\u{1}".repeat(VALUE_KEY_BYTES_MAX);
    assert_exit(&run(&[&["delete"][..], &[&*key; 23]].concat()), EXIT_USAGE, &["limit is 4194304"]);
    assert_exit(&run(&["set", "k", "v", "--ttl", "90d"]), EXIT_USAGE, &["49d"]);
}

#[test]
fn set_stores_stdin_unchanged_up_to_the_limit() {
    let agent = replica();
    for value in [vec![1; 1_000_000], b"\xef\xbb\xbf a\r\n".to_vec(), b"\xff\xfea\0".to_vec()] {
        clean_stdout(&pipe(&agent, &["set", "-n", "carts", "k"], &value).0);
        assert!(run_client(&agent, &["get", "-n", "carts", "k", "--raw"]).stdout == value);
    }
}

#[test]
fn rejected_large_request_reports_the_error_and_not_a_broken_pipe() {
    let agent = replica();
    let mut token = tempfile::NamedTempFile::new().unwrap();
    token.write_all(b"a-token-that-the-agent-lacks").unwrap();
    let args = ["set", "-n", "carts", "k", "--token-file", token.path().to_str().unwrap()];
    assert_exit(&pipe(&agent, &args, &vec![0; 1_000_000]).0, EXIT_AGENT, &["401"]);
    let error =
        |path, bytes| agent.request("POST", path, &" ".repeat(bytes)).unwrap_err().to_string();
    let too_large = error("/v1/invalidate", 10_000_000);
    assert!(too_large.contains("413") && too_large.contains("4194304 bytes"), "{too_large}");
    assert!(error("/v1/none", 4_000_000).contains("404"));
    assert!(error("/v1/status", 4_000_000).contains("405"));
}

#[test]
fn error_messages_quote_a_bounded_part_of_the_input() {
    let agent = replica();
    let long = "\u{20ac}".repeat(40_000);
    for (path, body, word) in [
        ("/v1/invalidate", json!({&long: 1}), "`namespace`"),
        ("/v1/lease", json!({"lifetime_ms": long}), "expected u64"),
        ("/v1/values/delete", json!({"namespace": long}), "does not replicate"),
    ] {
        let error = agent.request("POST", path, &body.to_string()).unwrap_err().to_string();
        assert!(error.len() < 3_000 && error.contains(word), "{path}: {}", error.len());
    }
    for args in [&["status", "--timeout", &long][..], &[&long]] {
        let output = weft(args);
        assert!(output.stderr.len() < 3_000);
        assert_exit(&output, EXIT_USAGE, &["--help"]);
    }
}

#[test]
fn unknown_path_gets_404_without_a_token() {
    let error = replica().get_unauthenticated("/healthz").unwrap_err().to_string();
    assert!(["404", "/livez", "/readyz"].iter().all(|word| error.contains(word)), "{error}");
}

#[test]
fn watch_warns_that_key_filters_pass_hashed_records() {
    let agent = replica();
    for filter in [["--prefix", "user:"], ["--pattern", "user:*"]] {
        let watcher = watch(&agent, &[&filter[..], &["--count", "1"]].concat());
        clean_stdout(&run_client(&agent, &["invalidate", "-n", "users", "other"]));
        assert_exit(&watcher.wait_with_output().unwrap(), 0, &[filter[0], "key hash"]);
    }
}

#[test]
fn watch_with_named_only_omits_hashed_records() {
    let agent = replica();
    let watcher = watch(&agent, &["--prefix", "user:", "--named-only", "--count", "1"]);
    clean_stdout(&run_client(&agent, &["invalidate", "-n", "users", "other"]));
    clean_stdout(&run_client(&agent, &["invalidate", "-n", "users", "--all"]));
    let stdout = clean_stdout(&watcher.wait_with_output().unwrap());
    assert!(stdout.trim_end().ends_with("users all keys"), "{stdout}");
}

/// Runs a client against a mock agent that serves one request. Returns the request body.
pub(super) fn mock(status: u16, response: &Value, client: impl FnOnce(&str)) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (addr, response) = (listener.local_addr().expect("bound"), response.to_string());
    let server = std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().expect("a client").0);
        let head = stream.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty());
        let lengths =
            head.filter_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        let mut body = vec![0; lengths.sum()];
        stream.read_exact(&mut body).expect("a body");
        let head = format!("HTTP/1.1 {status} -\r\ncontent-length: {}\r\n\r\n", response.len());
        stream.get_mut().write_all((head + &response).as_bytes()).expect("the client reads");
        text(&body)
    });
    client(&addr.to_string());
    server.join().expect("the mock does not panic")
}

#[test]
fn timeout_with_wait_also_limits_acked() {
    for (timeout, expected) in [("1s", 800), ("40s", 3_000)] {
        let request = mock(200, &json!({"schema": 1, "published": 1}), |addr| {
            let flags =
                ["--acked", "1", "--wait", "applied", "--timeout", timeout, "--agent", addr];
            clean_stdout(&weft(&[&["invalidate", "-n", "users", "42"], &flags[..]].concat()));
        });
        assert_eq!(serde_json::from_str::<Value>(&request).unwrap()["timeout_ms"], expected);
    }
}

/// Returns what a client writes to a pseudo-terminal, which `script` of util-linux provides.
fn on_terminal(addr: &str, args: &str) -> String {
    let mut command = Command::new("script");
    command.args(["-qc", &format!("\"$WEFT\" {args} --agent {addr}"), "/dev/null"]);
    let output = command.env("WEFT", WEFT).env("SHELL", "/bin/sh").stdin(Stdio::null()).output();
    text(&output.expect("this test needs script: apt-get install bsdutils").stdout)
        .replace("\r\n", "\n")
}

/// Clears the screen in two ways, reverses the text that follows, and ends in a zero-width space
/// and a tag character, which needs a surrogate pair in JSON.
const ESCAPES: &str = "x\u{1b}[2J\u{9b}2J\u{202e}y\u{200b}\u{e0041}";

fn assert_escaped(output: &str) {
    assert!(
        output.contains("[2J")
            && !output.contains(['\u{1b}', '\u{9b}', '\u{202e}', '\u{200b}', '\u{e0041}']),
        "{output:?}"
    );
}

#[test]
#[ignore = "needs script"]
fn terminal_output_escapes_values_and_piped_output_does_not() {
    let agent = replica();
    let addr = agent.http().to_string();
    clean_stdout(&run_client(&agent, &["set", "-n", "carts", "k", ESCAPES]));
    for command in ["get -n carts k", "dump -n carts", "watch -n carts --after 0 -c 1"] {
        assert_escaped(&on_terminal(&addr, command));
        assert_escaped(&on_terminal(&addr, &format!("{command} -o json")));
    }
    let document: Value =
        serde_json::from_str(&on_terminal(&addr, "get -n carts k -o json")).unwrap();
    assert_eq!(document["value"], ESCAPES);
    assert_eq!(on_terminal(&addr, "get -n carts k --raw"), ESCAPES);
    assert_eq!(
        clean_stdout(&run_client(&agent, &["get", "-n", "carts", "k"])),
        format!("{ESCAPES}\n")
    );
    assert_eq!(
        clean_stdout(&run_client(&agent, &["dump", "-n", "carts"])),
        "k\tx\\u{1b}[2J\\u{9b}2J\u{202e}y\u{200b}\u{e0041}\n"
    );
    clean_stdout(&run_client(&agent, &["invalidate", "-n", "users", "k", "--reason", ESCAPES]));
    let watch = ["watch", "-n", "users", "--after", "0", "-c", "1"];
    let line = text(&run_client(&agent, &watch).stdout);
    assert!(line.ends_with(": x\\u{1b}[2J\\u{9b}2J\u{202e}y\u{200b}\u{e0041}\n"), "{line}");
    assert_escaped(&on_terminal(&addr, &watch.join(" ")));
}

#[test]
#[ignore = "needs script"]
fn terminal_output_escapes_text_from_the_agent() {
    let gates = json!([{"name": "joined", "open": false, "reason": ESCAPES}]);
    let acks = json!({"boot": 1, "seq": 1, "enough": false, "by": [],
        "missing": [{"peer": ESCAPES, "live": true}]});
    let member = json!({"name": "a", "addr": "127.0.0.1:1", "region": "", "zone": "", "boot": 1,
        "state": "alive", "self": true, "round_trip_us": 0, "facts": {"note": ESCAPES}});
    for (command, status, response) in [
        ("status", 400, json!({"error": ESCAPES})),
        ("check", 503, json!({"schema": 1, "ok": false, "gates": gates})),
        ("keys list", 200, json!({"schema": 1, "encryption": ESCAPES, "keys": [ESCAPES]})),
        ("op", 200, json!({"schema": 1, "id": ESCAPES, "enough": null, "regions": {}})),
        ("invalidate k", 200, json!({"schema": 1, "published": 1, "acks": acks})),
        ("members -o json", 200, json!({"schema": 1, "members": [member]})),
    ] {
        mock(status, &response, |addr| assert_escaped(&on_terminal(addr, command)));
    }
}

#[test]
fn agent_address_may_omit_the_scheme_or_host() {
    let agent = replica();
    let port = agent.http().port();
    for prefix in ["localhost:", "HTTP://localhost:", ":", ""] {
        clean_stdout(&weft(&[
            "invalidate",
            "-n",
            "users",
            "k",
            "--agent",
            &format!("{prefix}{port}"),
        ]));
    }
    clean_stdout(&weft(&["members", "--http", &format!("localhost:{port}")]));
}

#[test]
fn help_version_and_completions_are_commands() {
    let stdout = |args: &[&str]| clean_stdout(&weft(args));
    assert_eq!(stdout(&["help"]), stdout(&["--help"]));
    assert!(stdout(&["--help"]).contains("\n\nRun peers:\n  agent "));
    assert_eq!(stdout(&["help", "keys", "add"]), stdout(&["keys", "add", "--help"]));
    assert_eq!(stdout(&["version"]), stdout(&["--version"]));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = stdout(&["completions", shell]);
        assert!(script.contains("only-zone") && !script.contains("demo-peer"), "{shell}");
        assert!(script.contains("caches") && script.contains("once"), "{shell}");
    }
}
