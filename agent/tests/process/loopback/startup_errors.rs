//! An agent that cannot start prints a one-line reason and exits with the documented code.

use std::net::{TcpListener, UdpSocket};
use std::process::{Command, Output};

use crate::agents::AgentSpec;
use crate::support::WEFT;

/// The command line is invalid.
const EXIT_USAGE: i32 = 2;
/// The agent failed to start.
const EXIT_AGENT: i32 = 4;
/// The configuration is invalid.
const EXIT_CONFIG: i32 = 78;

/// Runs an agent that is expected to exit. It gets free ports in case it does start.
fn run(args: &[&str]) -> Output {
    let mut spec = AgentSpec::new(WEFT, args.iter().copied());
    if !args.contains(&"--bind") {
        spec = spec.with("--bind", "127.0.0.1:0");
    }
    spec.command().output().expect("run the binary")
}

/// Asserts that the agent exits with `code`, and that stderr is one line containing all of `words`.
fn assert_fails(args: &[&str], code: i32, words: &[&str]) {
    let output = run(args);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {stderr}");
    assert!(output.stdout.is_empty(), "{args:?}: {output:?}");
    assert_eq!(stderr.lines().count(), 1, "{args:?}: {stderr}");
    for word in words {
        assert!(stderr.contains(word), "{args:?}: no {word:?} in {stderr}");
    }
}

#[test]
fn port_in_use_error_names_the_address() {
    let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
    let addr = udp.local_addr().unwrap().to_string();
    assert_fails(&["--bind", &addr], EXIT_AGENT, &[&addr, "in use"]);
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = tcp.local_addr().unwrap().to_string();
    assert_fails(&["--http", &addr], EXIT_AGENT, &[&addr, "in use", "--http"]);
}

#[test]
fn unknown_address_or_interface_error_lists_the_available_ones() {
    let group = ["--multicast", "239.255.87.77:7999", "--multicast-interface", "nosuch0"];
    assert_fails(&group, EXIT_AGENT, &["\"nosuch0\"", "lo 127.0.0.1"]);
    // Reserved for documentation (TEST-NET-1), so no host has this address.
    assert_fails(
        &["--bind", "192.0.2.1:7946", "--insecure"],
        EXIT_AGENT,
        &["192.0.2.1", "lo 127.0.0.1"],
    );
}

#[test]
fn invalid_arguments_are_usage_errors() {
    assert_fails(&["--sede", "127.0.0.1:7946"], EXIT_USAGE, &["'--sede'", "'--seed'"]);
    assert_fails(&["surplus"], EXIT_USAGE, &["'surplus'"]);
    assert_fails(&["--name"], EXIT_USAGE, &["--name"]);
}

#[test]
fn invalid_setting_error_names_its_source() {
    assert_fails(&["--seed", "non:sense"], EXIT_CONFIG, &["\"non:sense\"", "not a number"]);
    assert_fails(&["--bind", "nowhere"], EXIT_CONFIG, &["--bind", "nowhere"]);
    assert_fails(&["--name", ""], EXIT_CONFIG, &["name"]);
    assert_fails(&["--bind", "0.0.0.0:0"], EXIT_CONFIG, &["0.0.0.0", "--insecure"]);
    assert_fails(
        &["--http", "0.0.0.0:0"],
        EXIT_CONFIG,
        &["--http", "--http-token-file", "--http-insecure"],
    );
    assert_fails(&["--multicast", "10.0.0.1:7999"], EXIT_CONFIG, &["--multicast", "10.0.0.1:7999"]);
    assert_fails(&["--log", "loud"], EXIT_CONFIG, &["loud"]);
}

#[test]
fn non_regular_files_are_rejected_without_blocking() {
    let dir = tempfile::tempdir().unwrap();
    let pipe = dir.path().join("pipe");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let pipe = pipe.to_str().unwrap();
    for flag in ["--key-file", "--http-token-file", "--config"] {
        for path in [pipe, dir.path().to_str().unwrap(), "/dev/zero"] {
            assert_fails(&[flag, path], EXIT_CONFIG, &[path, "not a regular file"]);
        }
    }
}

#[test]
fn unknown_config_key_error_names_file_line_and_nearest_key() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("weft.toml");
    std::fs::write(&path, "name = \"a\"\n\nsede = [\"127.0.0.1:7946\"]\n").unwrap();
    let path = path.to_str().unwrap();
    assert_fails(&["--config", path], EXIT_CONFIG, &[&format!("{path}:3"), "\"sede\"", "seed"]);
    assert_fails(&["--config", "/nonexistent/weft.toml"], EXIT_CONFIG, &["/nonexistent/weft.toml"]);
}
