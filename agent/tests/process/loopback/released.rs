//! Commands, flags, settings, routes and configuration files of release `b31bfee` still work.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent, weft};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat/b31bfee");

fn fixture(name: &str) -> String {
    fs::read_to_string(Path::new(FIXTURES).join(name)).expect("the fixture exists")
}

/// Copies the released configuration, with the permissions that secrets need.
fn configuration() -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    fs::create_dir(directory.path().join("held-dir")).expect("create the directory");
    let secrets = ["mesh-keys.txt", "link-keys.txt", "http-token.txt"];
    for name in secrets.into_iter().chain(["weft.toml", "seeds.txt", "held-dir/carts.held"]) {
        let copy = directory.path().join(name);
        fs::copy(Path::new(FIXTURES).join(name), &copy).expect("the fixture exists");
        fs::set_permissions(copy, Permissions::from_mode(0o600)).expect("set permissions");
    }
    directory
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
    let commands = fixture("commands.txt");
    assert_eq!(commands.lines().filter(|line| !is_known(line)).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn released_settings_work_in_a_file_in_the_environment_and_as_flags() {
    let directory = configuration();
    config(&directory, &["check", "weft.toml"], &[]);
    let from_file = config(&directory, &["print", "--config", "weft.toml"], &[]);
    let released = fixture("config-print.txt").replace("\nheld", "\nreplicated");
    for line in released.lines() {
        assert!(
            from_file.lines().any(|current| current == line) || line.starts_with('#'),
            "{line}"
        );
    }

    let (mut variables, mut flags) = (Vec::new(), vec!["print".to_owned()]);
    for (key, value) in fixture("weft.toml").lines().filter_map(|line| line.split_once(" = ")) {
        let values: Vec<_> = value.split('"').skip(1).step_by(2).collect();
        let variable = format!("WEFT_{}", key.to_uppercase().replace('-', "_"));
        variables
            .push((variable, if values.is_empty() { value.to_owned() } else { values.join(",") }));
        flags.extend(values.iter().map(|value| format!("--{key}={value}")));
        flags.extend((value == "true").then(|| format!("--{key}")));
    }
    assert_eq!(variables.len(), 27);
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
        config(&configuration(), &args, &variables.map(|name| (name.into(), key.clone())));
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
    let routes = fixture("routes.txt");
    for line in routes.lines() {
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
    let directory = configuration();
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
