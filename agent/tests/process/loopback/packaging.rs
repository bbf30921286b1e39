//! Runs the agent with the configuration in `packaging/` and the Vagrantfile, and checks that it
//! accepts the settings. The suite `containers` runs the manifests on Kubernetes.
//!
//! A temporary directory replaces `/etc/weft`, and free ports replace the configured ones.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use saphyr::{LoadableYamlNode as _, Yaml};
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const IMAGE: &str = concat!("weft:", env!("CARGO_PKG_VERSION"));

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Asserts that each variable names a setting and has a valid value.
fn assert_accepted(variables: &BTreeMap<String, String>, args: &[&str]) {
    let mut command = Command::new(WEFT);
    command.env_clear().envs(variables).args(["config", "print", "--origin"]).args(args);
    let output = command.output().expect("run the binary");
    let (stderr, printed) =
        (String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{variables:?}: {stderr}");
    // `WEFT_AGENT` configures the client commands, not the agent.
    for name in variables.keys().filter(|name| *name != "WEFT_AGENT") {
        assert!(printed.contains(&format!("# {name}\n")), "{name} sets nothing: {printed}");
    }
}

/// Starts an agent with these variables, on free ports.
fn start(variables: &BTreeMap<String, String>, args: &[&str]) -> Agent {
    let settings = variables.clone().into_iter().filter(|(name, _)| name != "WEFT_LOG_FORMAT");
    let spec = AgentSpec::new(WEFT, args.iter().copied()).env(settings);
    Agent::start(spec.with("--bind", "127.0.0.1:0"))
}

fn list<'y>(node: &'y Yaml<'y>, key: &str) -> &'y [Yaml<'y>] {
    node.as_mapping_get(key).and_then(Yaml::as_sequence).map_or(&[], |items| items.as_slice())
}

fn text<'y>(node: &'y Yaml<'y>, key: &str) -> &'y str {
    node.as_mapping_get(key).and_then(|value| value.as_str()).unwrap_or_default()
}

/// Returns a container's `WEFT_*` variables, with Kubernetes' substitutions applied.
fn variables(container: &Yaml<'_>) -> BTreeMap<String, String> {
    let resolve = |item: &Yaml<'_>| {
        let value = text(item, "value").replace("$(POD_IP)", "10.0.0.5");
        // An empty value stands for a `valueFrom` reference to the pod's name.
        let is_name = value.is_empty() || value == "$(POD_NAME)";
        (text(item, "name").to_owned(), if is_name { "weft-voter-0".to_owned() } else { value })
    };
    let all = list(container, "env").iter().map(resolve);
    all.filter(|(name, _)| name.starts_with("WEFT_")).collect()
}

/// Returns the variables of each container of a manifest that runs this version of Weft.
fn agents(manifest: &str) -> Vec<BTreeMap<String, String>> {
    let source = read(&format!("packaging/kubernetes/{manifest}.yaml"));
    let documents = Yaml::load_from_str(&source).expect("YAML");
    let pods = documents.iter().filter_map(|document| {
        document.as_mapping_get("spec")?.as_mapping_get("template")?.as_mapping_get("spec")
    });
    pods.flat_map(|pod| list(pod, "initContainers").iter().chain(list(pod, "containers")))
        .filter(|container| text(container, "image") == IMAGE)
        .map(variables)
        .collect()
}

#[test]
#[cfg(feature = "strong")]
fn manifests_name_this_version_and_only_valid_settings() {
    for manifest in ["daemonset", "sidecar", "voters"] {
        assert_accepted(agents(manifest).first().expect(IMAGE), &[]);
    }
}

#[test]
fn standalone_agent_has_the_settings_of_the_sidecar() {
    let agents = agents("sidecar");
    assert_eq!(agents[0], agents[1]);
}

#[test]
#[cfg(feature = "strong")]
fn long_name_has_the_same_short_form_in_every_release_and_among_the_voters() {
    let print = |bytes: usize| {
        let name = "n".repeat(bytes);
        let args = ["config", "print", "--name", &name, "--voters", &name, "--strong-dir", "/v"];
        String::from_utf8(crate::support::weft(&args).stdout).unwrap()
    };
    assert_eq!(print(64).matches(&"n".repeat(64)).count(), 2);
    assert_eq!(print(65).matches(&format!("\"{}-9b29ebb65d10d766\"", "n".repeat(47))).count(), 2);
    assert_eq!(print(254), "");
}

#[test]
fn sidecar_service_targets_the_mesh_port_by_number() {
    let source = read("packaging/kubernetes/sidecar.yaml");
    let documents = Yaml::load_from_str(&source).expect("YAML");
    let service = documents.iter().find(|document| text(document, "kind") == "Service").unwrap();
    let target = list(&service["spec"], "ports")[0]["targetPort"].as_integer();
    let bind = &agents("sidecar")[0]["WEFT_BIND"];
    assert_eq!(target, Some(i64::from(bind.parse::<SocketAddr>().unwrap().port())));
}

/// Returns the first value of `key=` in a systemd unit that starts with `prefix`.
fn unit_value<'u>(unit: &'u str, key: &str, prefix: &str) -> &'u str {
    let value = |line: &'u str| line.strip_prefix(key)?.strip_prefix('=');
    let found = unit.lines().filter_map(value).find(|value| value.starts_with(prefix));
    found.unwrap_or_else(|| panic!("the unit has no {key}={prefix}"))
}

#[test]
fn systemd_unit_starts_with_the_vagrant_configuration() {
    let dir = tempfile::tempdir().expect("a directory");
    let systemctl = dir.path().join("systemctl");
    std::fs::write(&systemctl, "#!/bin/sh\n").expect("write the stub");
    std::fs::set_permissions(&systemctl, Permissions::from_mode(0o755)).expect("set permissions");

    // Collect the names of the variables that the Vagrantfile passes to the script.
    let vagrantfile = read("Vagrantfile");
    let (_, env_block) =
        vagrantfile.split_once("packaging/vagrant.sh\", env: {").expect("a provisioner");
    let (env_block, _) = env_block.split_once("\n        }").expect("the end of the hash");
    let names =
        env_block.lines().filter_map(|line| line.trim().strip_prefix('"')?.split_once("\" =>"));
    let mut script = Command::new("sh");
    script.arg(Path::new(ROOT).join("packaging/vagrant.sh")).env("DESTDIR", dir.path());
    let path = std::env::var("PATH").expect("a path");
    script.env("PATH", format!("{}:{path}", dir.path().display()));
    for (name, _) in names {
        let value = match name {
            "NAME" => "eu-1".to_owned(),
            "REGION" => "eu".to_owned(),
            "BIND" => "192.168.61.11:7946".to_owned(),
            "GROUP" => "239.192.79.46:7946".to_owned(),
            "SEEDS" => "[\"192.168.61.11:7946\"]".to_owned(),
            "GATEWAY" => "192.168.61.11:7990".to_owned(),
            "LINK" => "us=192.168.62.11:7990".to_owned(),
            "KEY" => "0b".repeat(32),
            other => panic!("unknown variable {other}"),
        };
        script.env(name, value);
    }
    let output = script.output().expect("run the script");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let staged = |path: &str| format!("{}{path}", dir.path().display());
    let unit =
        std::fs::read_to_string(staged("/etc/systemd/system/weft.service")).expect("written");
    let exec_start: Vec<&str> = unit_value(&unit, "ExecStart", "").split(' ').collect();
    let ["weft", "agent", "--config", config] = exec_start[..] else { panic!("{exec_start:?}") };
    let credential = unit_value(&unit, "LoadCredential", "key:").trim_start_matches("key:");
    let key_file = unit_value(&unit, "Environment", "WEFT_KEY_FILE");
    assert_eq!(key_file, "WEFT_KEY_FILE=/run/credentials/%n/key");
    let variables = BTreeMap::from([("WEFT_KEY_FILE".to_owned(), staged(credential))]);
    let config = staged(config);
    assert_accepted(&variables, &["--config", &config]);
    let agent = start(
        &variables,
        &["--config", &config, "--multicast", "off", "--gateway", "127.0.0.1:0", "--link", "us"],
    );
    assert_eq!(agent.status().expect("fetch the status")["name"], "eu-1");
}

#[test]
fn systemd_unit_and_drop_ins_avoid_the_specifier_of_version_251() {
    for path in ["packaging/weft.service", "docs/operations/deployment.md"] {
        assert!(!read(path).contains("%d/"), "{path}");
    }
}

#[test]
fn systemd_unit_reloads_with_only_a_shell() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("weft.toml");
    std::fs::write(&file, "").expect("write the configuration");
    let agent = start(&BTreeMap::new(), &["--config", file.to_str().expect("UTF-8")]);
    std::fs::write(&file, "zone = 1").expect("write the configuration");
    let unit = read("packaging/weft.service").replace("${MAINPID}", &agent.pid().to_string());
    let mut reload = Command::new("/bin/sh");
    reload.args(["-c", unit_value(&unit, "ExecReload", "/bin/sh ")]).env("PATH", dir.path());
    assert!(reload.status().expect("run the shell").success());
    wait_until("the agent reads the file", TIMEOUT, || agent.log().contains("must be a string"));
}
