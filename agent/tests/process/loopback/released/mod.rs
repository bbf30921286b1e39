//! Commands, flags, settings, routes and configuration files of each release still work.
//!
//! The fixtures are in `tests/compat`. Some need every default feature of the agent.

mod gateway;
#[cfg(feature = "strong")]
mod outputs;
pub(super) mod redis_contents;
mod redis_server;
mod replicas;
#[cfg(feature = "brokers")]
mod sink_state;
#[cfg(feature = "brokers")]
mod sinks;
#[cfg(feature = "strong")]
mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat");
const RELEASES: &[&str] = &[
    "b31bfee",
    #[cfg(all(feature = "brokers", feature = "strong"))]
    "fc357ba",
    #[cfg(all(feature = "brokers", feature = "strong"))]
    "03dc0ac",
    #[cfg(all(feature = "brokers", feature = "strong"))]
    "714bcfd",
];

fn fixture(release: &str, name: &str) -> String {
    fs::read_to_string(Path::new(FIXTURES).join(release).join(name)).expect("the fixture exists")
}

/// Returns the distinct lines of a fixture in these releases, in their order.
fn released_lines(releases: &[&str], name: &str) -> Vec<String> {
    let text: String = releases.iter().map(|release| fixture(release, name)).collect();
    let mut seen = BTreeSet::new();
    text.lines().filter(|&line| seen.insert(line)).map(str::to_owned).collect()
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

#[test]
fn released_commands_and_flags_are_accepted() {
    // `--help` keeps the command from running. A flag that takes a value reports it as missing.
    let is_known = |line: &str| {
        let args: Vec<_> = line.split(' ').chain(["--help"]).collect();
        let output = weft(&args);
        let error = String::from_utf8_lossy(&output.stderr);
        output.status.success() || error.contains("a value is required for")
    };
    assert!(!is_known("agent --no-such-flag") && !is_known("no-such-command"));
    // One help page covers most flags of a command, which saves hundreds of processes.
    let mut pages = BTreeMap::new();
    let mut is_in_help = |line: &str| {
        let (command, flag) = line.split_at(line.find(" -").unwrap_or(line.len()));
        let args: Vec<_> = command.split(' ').chain(["--help"]).collect();
        let page = pages.entry(command.to_owned()).or_insert_with(|| weft(&args).stdout);
        let page = String::from_utf8_lossy(page);
        // Descriptions are indented further than the flags that they describe.
        let rows = page.lines().filter(|row| row.starts_with("  -") || row.starts_with("      --"));
        rows.flat_map(|row| row.split_whitespace().take(2))
            .any(|word| word.trim_end_matches(',') == flag.trim())
    };
    let mut missing = released_lines(RELEASES, "commands.txt");
    missing.retain(|line| !is_in_help(line) && !is_known(line));
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn released_settings_of_b31bfee_work() {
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
fn released_settings_of_714bcfd_work() {
    assert_settings_work_in_every_source("714bcfd", "config-print.toml", 2);
}

/// Gives the `count` settings of a release's `weft.toml` as a file, as variables and as flags, and
/// compares the output with the fixture `printed`.
fn assert_settings_work_in_every_source(release: &str, printed: &str, count: usize) {
    // Only a file can have tables, which follow the settings after an empty line.
    let without_tables = |text: String| match text.split_once("\n\n") {
        Some((settings, _)) => format!("{settings}\n"),
        None => text,
    };
    let directory = copy_of(release);
    config(&directory, &["check", "weft.toml"], &[]);
    let from_file = without_tables(config(&directory, &["print", "--config", "weft.toml"], &[]));
    let released = without_tables(fixture(release, printed));
    for line in released.lines() {
        assert!(
            from_file.lines().any(|current| current == line) || line.starts_with('#'),
            "{line}"
        );
    }

    let (mut variables, mut flags) = (Vec::new(), vec!["print".to_owned()]);
    let settings = without_tables(fixture(release, "weft.toml"));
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
fn released_routes_and_query_parameters_exist() {
    let agent = Agent::start(loopback_agent("a"));
    // Each request is invalid on purpose. Only a missing route or parameter matters.
    let error = |method, target: &str| {
        agent.request(method, target, "").err().map(|error| error.to_string()).unwrap_or_default()
    };
    let is_missing = |error: &str| error.contains(": 404: ") || error.contains(": 405: ");
    assert!(is_missing(&error("GET", "/v1/none")) && is_missing(&error("POST", "/v1/status")));
    for line in &released_lines(RELEASES, "routes.txt") {
        let words: Vec<_> = line.split(' ').collect();
        let rejection = error(words[0], &format!("{}?unknown=1", words[1]));
        assert!(!is_missing(&rejection), "{rejection}");
        // The rejection of an unknown parameter lists the known ones.
        assert!(
            words[2..].iter().all(|name| rejection.contains(&format!("`{name}`"))),
            "{rejection}"
        );
    }
}

#[test]
fn released_snapshot_and_keys_are_loaded_by_an_agent() {
    let directory = copy_of("b31bfee");
    let path = |name| directory.path().join(name).display().to_string();
    let spec = loopback_agent("a").with("--cluster", "shop").with("--held", "carts");
    let spec = spec.with("--held-dir", path("held-dir")).with("--key-file", path("mesh-keys.txt"));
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
