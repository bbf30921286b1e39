//! An agent that cannot start prints a one-line reason and exits with the documented code.

use std::net::{TcpListener, UdpSocket};
use std::process::{Command, Output};

use crate::agents::AgentSpec;
use crate::support::WEFT;

/// The command line is invalid.
const USAGE: i32 = 2;
/// The agent failed to start.
const AGENT: i32 = 4;
/// The configuration is invalid.
const CONFIG: i32 = 78;

/// Runs an agent that is expected to exit. It gets free ports in case it does start.
fn run(args: &[&str]) -> Output {
    let mut spec = AgentSpec::new(WEFT, args.iter().copied());
    if !args.contains(&"--bind") {
        spec = spec.with("--bind", "127.0.0.1:0");
    }
    spec.command().output().expect("run the binary")
}

/// Asserts that the agent exits with `code`, and that stderr is one line containing all of `words`.
fn refuses(args: &[&str], code: i32, words: &[&str]) {
    let output = run(args);
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
    assert!(output.stdout.is_empty(), "{args:?}: {output:?}");
    assert_eq!(said.lines().count(), 1, "{args:?}: {said}");
    for word in words {
        assert!(said.contains(word), "{args:?}: no {word:?} in {said}");
    }
}

#[test]
fn ports_in_use_are_named() {
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = udp.local_addr().unwrap().to_string();
    refuses(&["--bind", &addr], AGENT, &[&addr, "in use"]);
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = tcp.local_addr().unwrap().to_string();
    refuses(&["--http", &addr], AGENT, &[&addr, "in use", "--http"]);
}

#[test]
fn addresses_and_interfaces_that_are_not_here_are_named_with_those_that_are() {
    let group = ["--multicast", "239.255.87.77:7999", "--multicast-interface", "nosuch0"];
    refuses(&group, AGENT, &["\"nosuch0\"", "lo 127.0.0.1"]);
    // Reserved for documentation (TEST-NET-1), so no host has this address.
    refuses(&["--bind", "192.0.2.1:7946", "--insecure"], AGENT, &["192.0.2.1", "lo 127.0.0.1"]);
}

#[test]
fn a_flag_that_does_not_exist_is_a_matter_of_usage() {
    refuses(&["--sede", "127.0.0.1:7946"], USAGE, &["'--sede'", "'--seed'"]);
    refuses(&["surplus"], USAGE, &["'surplus'"]);
    refuses(&["--name"], USAGE, &["--name"]);
}

#[test]
fn settings_that_cannot_be_used_say_who_set_them() {
    refuses(&["--seed", "nonsense"], CONFIG, &["\"nonsense\"", "the port is missing"]);
    refuses(&["--bind", "nowhere"], CONFIG, &["--bind", "nowhere"]);
    refuses(&["--name", ""], CONFIG, &["name"]);
    refuses(&["--bind", "0.0.0.0:0"], CONFIG, &["0.0.0.0", "--insecure"]);
    refuses(&["--http", "0.0.0.0:0"], CONFIG, &["--http", "--http-token-file", "--http-insecure"]);
    refuses(&["--multicast", "10.0.0.1:7999"], CONFIG, &["--multicast", "10.0.0.1:7999"]);
    refuses(&["--log", "loud"], CONFIG, &["loud"]);
}

#[test]
fn files_that_are_no_files_are_refused_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let pipe = pipe.to_str().unwrap();
    for flag in ["--key-file", "--http-token-file", "--config"] {
        for path in [pipe, dir.path().to_str().unwrap(), "/dev/zero"] {
            refuses(&[flag, path], CONFIG, &[path, "not a regular file"]);
        }
    }
}

#[test]
fn a_key_that_does_not_exist_is_named_with_its_file_line_and_the_nearest_one() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.toml");
    std::fs::write(&path, "name = \"a\"\n\nsede = [\"127.0.0.1:7946\"]\n").unwrap();
    let path = path.to_str().unwrap();
    refuses(&["--config", path], CONFIG, &[&format!("{path}:3"), "\"sede\"", "seed"]);
    refuses(&["--config", "/nonexistent/weft.toml"], CONFIG, &["/nonexistent/weft.toml"]);
}
