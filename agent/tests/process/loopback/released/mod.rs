//! The stored data and configuration files of each release still work.
//!
//! The fixtures are in `tests/compat`. Some need every default feature of the agent.

mod gateway;
pub(super) mod redis_contents;
mod redis_server;
mod replicas;
#[cfg(feature = "brokers")]
mod sink_state;
#[cfg(feature = "brokers")]
mod sinks;
#[cfg(feature = "strong")]
mod voters;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat");

fn fixture(release: &str, name: &str) -> String {
    fs::read_to_string(Path::new(FIXTURES).join(release).join(name)).expect("the fixture exists")
}

/// Returns what a release responded when it wrote its files.
fn recorded(release: &str) -> serde_json::Value {
    serde_json::from_str(&fixture(release, "recorded.json")).expect("JSON")
}

/// Copies the files of a release, with the permissions that secrets need.
fn copy_of(release: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    run_in(&directory, "cp", &["-R", &format!("{FIXTURES}/{release}/."), "."]);
    run_in(&directory, "chmod", &["-R", "u+w,go=", "."]);
    directory
}

/// Unpacks `NAME.tar.gz` in a copy of a release's files, and returns the new directory.
fn unpack(copy: &TempDir, name: &str) -> PathBuf {
    run_in(copy, "tar", &["-xzf", &format!("{name}.tar.gz")]);
    copy.path().join(name)
}

fn run_in(directory: &TempDir, program: &str, args: &[&str]) {
    let output = Command::new(program).args(args).current_dir(directory).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{program}: {output:?}");
}

/// Moves an agent into the mesh that wrote the files of a release.
fn in_mesh_of(release: &str, spec: AgentSpec) -> AgentSpec {
    let spec = spec.with("--cluster", "shop");
    if release == "fc357ba" { in_region_eu(spec) } else { spec }
}

fn in_region_eu(spec: AgentSpec) -> AgentSpec {
    let separate = ("WEFT_SEPARATE_REGIONS".to_owned(), "true".to_owned());
    spec.with("--region", "eu").env([separate])
}

/// Starts an agent on a copy of a release's `replicated-dir`, and waits until it is ready.
fn restore(release: &str, spec: AgentSpec, directory: &Path) -> Agent {
    let spec = in_mesh_of(release, spec).with("--replicated-dir", directory.display());
    let agent = Agent::start(spec);
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    agent
}

/// Runs `weft config ARGS` in `directory` with only these variables, and returns its output.
fn config(directory: &TempDir, args: &[&str], variables: &[(String, String)]) -> String {
    let mut command = Command::new(WEFT);
    command.current_dir(directory).env_clear().envs(variables.iter().cloned());
    let output = command.arg("config").args(args).output().expect("run the binary");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("valid UTF-8")
}

/// Asserts that the `weft.toml` of a release is refused with this message.
fn assert_settings_are_refused(release: &str, message: &str) {
    let directory = copy_of(release);
    let output = weft(&["config", "check", &directory.path().join("weft.toml").to_string_lossy()]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(78) && error.contains(message), "{output:?}");
}

/// Applies the remedies that the errors about removed settings name.
fn upgraded(settings: &str) -> String {
    let upgrade = |line: &str| match line.strip_prefix("held") {
        Some(rest) => format!("replicated{rest}\n"),
        None if line.starts_with("resp-regions-upgraded") => String::new(),
        None => format!("{line}\n"),
    };
    settings.lines().map(upgrade).collect()
}

#[test]
fn released_settings_of_b31bfee_work_under_their_current_names() {
    let message = "weft.toml:15: the setting held was removed; use replicated instead";
    assert_settings_are_refused("b31bfee", message);
    assert_settings_work_in_every_source("b31bfee", "config-print.txt", 27);
}

#[test]
#[cfg(all(feature = "brokers", feature = "strong"))]
fn released_settings_of_fc357ba_work() {
    assert_settings_work_in_every_source("fc357ba", "config-print.toml", 56);
    let directory = copy_of("fc357ba");
    config(&directory, &["check", "config-print.toml"], &[]);
    config(&directory, &["check", "weft-broker.toml"], &[]);
    let printed = config(&directory, &["print", "--config", "weft-broker.toml"], &[]);
    for line in ["resp-strong-databases = [\"1\"]", "gateway-broker = \"nats://127.0.0.1:24515\""] {
        assert!(printed.contains(line), "{printed}");
    }
}

#[test]
fn released_settings_of_714bcfd_work_without_the_removed_one() {
    let message = "weft.toml:2: the setting resp-regions-upgraded is no longer needed; remove it";
    assert_settings_are_refused("714bcfd", message);
    assert_settings_work_in_every_source("714bcfd", "config-print.toml", 1);
}

/// Gives the `count` settings of a release's [`upgraded`] `weft.toml` as a file, as variables and
/// as flags, and compares the output with the fixture `printed`.
fn assert_settings_work_in_every_source(release: &str, printed: &str, count: usize) {
    // Only a file can have tables, which follow the settings after an empty line.
    let without_tables = |text: String| match text.split_once("\n\n") {
        Some((settings, _)) => format!("{settings}\n"),
        None => text,
    };
    let directory = copy_of(release);
    let file = upgraded(&fixture(release, "weft.toml"));
    fs::write(directory.path().join("weft.toml"), &file).expect("the copy is writable");
    config(&directory, &["check", "weft.toml"], &[]);
    let from_file = without_tables(config(&directory, &["print", "--config", "weft.toml"], &[]));
    let released = without_tables(upgraded(&fixture(release, printed)));
    for line in released.lines() {
        assert!(
            from_file.lines().any(|current| current == line) || line.starts_with('#'),
            "{line}"
        );
    }

    let (mut variables, mut flags) = (Vec::new(), vec!["print".to_owned()]);
    let settings = without_tables(file);
    for (key, value) in settings.lines().filter_map(|line| line.split_once(" = ")) {
        let mut values: Vec<_> = value.split('"').skip(1).step_by(2).collect();
        if values.is_empty() {
            values.push(value.trim_matches(['[', ']']));
        }
        variables
            .push((format!("WEFT_{}", key.to_uppercase().replace('-', "_")), values.join(",")));
        flags.extend(values.iter().map(|&value| match value {
            "true" => format!("--{key}"),
            _ => format!("--{key}={value}"),
        }));
    }
    assert_eq!(variables.len(), count);
    assert_eq!(config(&directory, &["print"], &variables), from_file);
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    assert_eq!(config(&directory, &flags, &[]), from_file);

    let origins = config(&directory, &["print", "--origin"], &variables);
    for (variable, _) in &variables {
        assert!(origins.contains(&format!("# {variable}\n")), "{variable}: {origins}");
    }
}

#[test]
fn released_secret_variables_are_read() {
    let key = "01".repeat(32);
    let variables = ["WEFT_KEY", "WEFT_LINK_KEY", "WEFT_HTTP_TOKEN"];
    let gateway = ["--region=eu", "--separate-regions", "--link=us=127.0.0.1:1", "--carry=users"];
    let args = [&["print", "--origin"], &gateway[..]].concat();
    let printed =
        config(&copy_of("b31bfee"), &args, &variables.map(|name| (name.into(), key.clone())));
    assert!(variables.iter().all(|name| printed.contains(&format!("# {name}\n"))), "{printed}");
}

#[test]
fn released_snapshot_and_keys_are_loaded_by_an_agent() {
    let directory = copy_of("b31bfee");
    let path = |name| directory.path().join(name).display().to_string();
    let spec = loopback_agent("a").with("--cluster", "shop").with("--replicated", "carts");
    let spec =
        spec.with("--replicated-dir", path("held-dir")).with("--key-file", path("mesh-keys.txt"));
    let agent = Agent::start(spec);
    wait_until("the agent is ready", TIMEOUT, || agent.get("/readyz").is_ok());
    let address = agent.http().to_string();
    assert_eq!(
        weft(&["get", "-n", "carts", "ann", "--agent", &address]).stdout.trim_ascii(),
        b"3 apples"
    );
    let ids = [1, 2].map(|byte| weft::Key::from_bytes([byte; 32]).id().to_string());
    assert_eq!(agent.status().unwrap()["keys"], serde_json::json!(ids));
}
