//! Runs the agent with the configuration in `packaging/` and the Vagrantfile, and checks that it
//! accepts the settings, starts and passes the probes.
//!
//! A temporary directory replaces `/etc/weft`, and free ports replace the configured ones.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use redis::TypedCommands as _;
use saphyr::{LoadableYamlNode as _, Yaml};
use tempfile::TempDir;
use weft_test_support::wait_until;

use crate::agents::{Agent, AgentSpec};
use crate::support::{TIMEOUT, WEFT};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const IMAGE: &str = concat!("weft:", env!("CARGO_PKG_VERSION"));
/// Location of the key, token and configuration on a real host.
const ETC: &str = "/etc/weft";

/// An agent that runs with a container's settings.
struct Pod {
    agent: Agent,
    settings: BTreeMap<String, String>,
}

fn read(path: &str) -> String {
    std::fs::read_to_string(Path::new(ROOT).join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

/// Runs the commands in a manifest's header that create the files of its Secret, and returns their
/// directory.
fn secrets(manifest: &str) -> TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    let commands = manifest.lines().filter_map(|line| line.strip_prefix("#   "));
    let commands = Vec::from_iter(commands.filter(|line| !line.starts_with("kubectl ")));
    let script = format!("weft() {{ \"$0\" \"$@\"; }}\n{}\nchmod 440 *", commands.join("\n"));
    let output = Command::new("sh").args(["-ec", &script, WEFT]).current_dir(&dir).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    dir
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

fn texts(node: &Yaml<'_>, key: &str) -> Vec<String> {
    list(node, key).iter().filter_map(|item| item.as_str()).map(str::to_owned).collect()
}

/// Returns a container's `WEFT_*` variables, with Kubernetes' substitutions applied.
fn variables(container: &Yaml<'_>, pod_name: &str) -> BTreeMap<String, String> {
    let resolve = |item: &Yaml<'_>| {
        let value = text(item, "value").replace("$(POD_IP)", "10.0.0.5");
        let value = value.replace("$(POD_NAME)", pod_name);
        // An empty value stands for a `valueFrom` reference to a pod field.
        let value = if value.is_empty() { format!("node-of-{pod_name}") } else { value };
        (text(item, "name").to_owned(), value)
    };
    let all = list(container, "env").iter().map(resolve);
    all.filter(|(name, _)| name.starts_with("WEFT_")).collect()
}

/// Runs one of a container's probes as Kubernetes would. A probe that it lacks passes.
fn passes(container: &Yaml<'_>, kind: &str, pod: &Pod) -> bool {
    let Some(probe) = container.as_mapping_get(kind) else { return true };
    if let Some(get) = probe.as_mapping_get("httpGet") {
        return pod.agent.get_unauthenticated(text(get, "path")).is_ok();
    }
    let argv = texts(probe.as_mapping_get("exec").expect("httpGet or exec"), "command");
    assert_eq!(argv[0], "weft");
    let mut command = Command::new(WEFT);
    command.env_clear().envs(&pod.settings).args(&argv[1..]);
    command.env("WEFT_AGENT", format!("http://{}", pod.agent.http()));
    command.output().expect("run the binary").status.success()
}

fn wait_for_probes(container: &Yaml<'_>, pod: &Pod) {
    for kind in ["startupProbe", "livenessProbe", "readinessProbe"] {
        wait_until(kind, TIMEOUT, || passes(container, kind, pod));
    }
}

/// Returns the only container of a manifest that runs Weft.
fn weft_container<'y>(documents: &'y [Yaml<'y>]) -> &'y Yaml<'y> {
    let pods = documents.iter().filter_map(|document| {
        document.as_mapping_get("spec")?.as_mapping_get("template")?.as_mapping_get("spec")
    });
    let containers: Vec<_> = pods
        .flat_map(|pod| list(pod, "initContainers").iter().chain(list(pod, "containers")))
        .filter(|container| text(container, "image") == IMAGE)
        .collect();
    let [container] = containers[..] else { panic!("expected one container of {IMAGE}") };
    assert_eq!(texts(container, "args"), ["agent"]);
    container
}

/// Returns a pod's settings, with the files of its Secret in `secrets`. `instructions` must show how
/// to create each of them.
fn pod_settings(
    container: &Yaml<'_>,
    pod_name: &str,
    secrets: &TempDir,
    instructions: &str,
) -> BTreeMap<String, String> {
    let mut settings = variables(container, pod_name);
    assert_accepted(&settings, &[]);
    for value in settings.values_mut().filter(|value| value.starts_with(ETC)) {
        let name = value.trim_start_matches(ETC).trim_start_matches('/').to_owned();
        assert!(instructions.contains(&format!("--from-file={name}")), "no secret for {name}");
        *value = secrets.path().join(name).display().to_string();
    }
    settings
}

/// Starts two pods, which must pass their probes and share a value between Redis clients.
fn assert_manifest_runs(manifest: &str) {
    let source = read(manifest);
    let secrets = secrets(&source);
    let documents = Yaml::load_from_str(&source).expect("YAML");
    let container = weft_container(&documents);
    let start_pod = |name: &str, seed: SocketAddr| {
        let settings = pod_settings(container, name, &secrets, &source);
        assert!(settings["WEFT_RESP"].ends_with(":6380"), "the documented port");
        let args = ["--resp", "127.0.0.1:0", "--seed", &seed.to_string()];
        Pod { agent: start(&settings, &args), settings }
    };
    // The names of nodes and pods have up to 253 bytes, and may differ only at the end.
    let names = [0, 1].map(|ordinal| format!("{}{ordinal}", "pod.".repeat(61)));
    let first = start_pod(&names[0], weft_test_support::ports::reserve());
    let alone = first.agent.get_unauthenticated("/readyz").expect_err("no peer").to_string();
    assert!(alone.contains("members"), "{alone}");
    let second = start_pod(&names[1], first.agent.mesh());
    let [mut writer, mut reader] = [&first, &second].map(|pod| {
        wait_for_probes(container, pod);
        let error = pod.agent.get_unauthenticated("/v1/status").expect_err("a token is required");
        assert!(error.to_string().contains("401"), "{error}");
        redis_client(pod)
    });
    let name = |pod: &Pod| pod.agent.status().expect("fetch the status")["name"].to_string();
    // A conflict between equal names would add a tilde and a number to one of them.
    assert!(name(&first) != name(&second) && !(name(&first) + &name(&second)).contains('~'));
    writer.set("greeting", "hello").expect("write through a ready pod");
    wait_until("the value replicates", TIMEOUT, || {
        reader.get("greeting").expect("read through a ready pod").as_deref() == Some("hello")
    });
}

/// Connects to a pod. If it listens beyond loopback, it must ask for the password of the Secret.
fn redis_client(pod: &Pod) -> redis::Connection {
    let status = pod.agent.status().expect("fetch the status");
    let url = format!("redis://{}", status["resp"]["listen"][0].as_str().expect("an address"));
    let mut client = redis::Client::open(url).and_then(|it| it.get_connection()).expect("connect");
    if !pod.settings["WEFT_RESP"].starts_with("127.") {
        assert_eq!(client.get("greeting").expect_err("no password").code(), Some("NOAUTH"));
        let users = std::fs::read_to_string(&pod.settings["WEFT_RESP_USERS"]).expect("read");
        let password = users.split(' ').find_map(|word| word.strip_prefix('>'));
        redis::cmd("AUTH").arg("app").arg(password).exec(&mut client).expect("log in");
    }
    client
}

#[cfg(feature = "strong")]
#[test]
fn stateful_set_is_ready_only_while_all_voters_run_and_keeps_redis_locks() {
    let source = read("packaging/kubernetes/voters.yaml");
    let instructions = read("packaging/kubernetes/daemonset.yaml");
    let secrets = secrets(&instructions);
    let documents = Yaml::load_from_str(&source).expect("YAML");
    let container = weft_container(&documents);
    let set = documents.iter().find(|document| text(document, "kind") == "StatefulSet").unwrap();
    assert_eq!(text(&set["spec"], "podManagementPolicy"), "Parallel");
    let claim = text(&list(&set["spec"], "volumeClaimTemplates")[0]["metadata"], "name");
    let mount = list(container, "volumeMounts").iter().find(|mount| text(mount, "name") == claim);
    let mount = text(mount.expect("the claim is mounted"), "mountPath");

    let volumes = tempfile::tempdir().unwrap();
    let start_pod = |ordinal: i64, seed: Option<&Pod>| {
        let name = format!("{}-{ordinal}", text(&set["metadata"], "name"));
        let mut settings = pod_settings(container, &name, &secrets, &instructions);
        let volume = volumes.path().join(&name);
        std::fs::create_dir_all(&volume).unwrap();
        let dir = settings.get_mut("WEFT_STRONG_DIR").unwrap();
        let within = Path::new(dir).strip_prefix(mount).expect("the directory is on the volume");
        *dir = volume.join(within).display().to_string();
        // The first pod's seed stands for a Service without other endpoints.
        let seed = seed.map_or_else(weft_test_support::ports::reserve, |pod| pod.agent.mesh());
        Pod { agent: start(&settings, &["--seed", &seed.to_string()]), settings }
    };
    let replicas = set["spec"]["replicas"].as_integer().unwrap();
    let mut pods = Vec::new();
    for ordinal in 0..replicas {
        pods.push(start_pod(ordinal, pods.first()));
    }
    pods.iter().for_each(|pod| wait_for_probes(container, pod));

    let agents = Yaml::load_from_str(&instructions).expect("YAML");
    let (variable, database) = kubectl(&source, "set env daemonset/weft ").split_once('=').unwrap();
    let nodes = ["a", "b"].map(|name| {
        let mut settings = pod_settings(weft_container(&agents), name, &secrets, &instructions);
        settings.insert(variable.to_owned(), database.to_owned());
        let args = ["--resp", "127.0.0.1:0", "--seed", &pods[0].agent.mesh().to_string()];
        Pod { agent: start(&settings, &args), settings }
    });
    nodes.iter().for_each(|node| wait_for_probes(weft_container(&agents), node));
    let lock = |node: &Pod, name: &str| {
        let mut client = redis_client(node);
        redis::cmd("SELECT").arg(database).exec(&mut client).expect("select the database");
        redis::cmd("SET").arg(&[name, "owner", "NX"]).query::<bool>(&mut client)
    };
    assert_eq!(nodes.each_ref().map(|node| lock(node, "first").unwrap()), [true, false]);

    // One step of a rolling update.
    let check = Vec::from_iter(kubectl(&source, "exec weft-voter-0 -- weft ").split(' '));
    let may_update = |pod: &Pod| crate::support::weft_at(pod.agent.http(), &check).0 == 0;
    assert!(pods.pop().unwrap().agent.terminate(TIMEOUT).success());
    assert!(!passes(container, "readinessProbe", &pods[0]) && !may_update(&pods[0]));
    assert!(passes(container, "livenessProbe", &pods[0]));
    pods.push(start_pod(replicas - 1, pods.first()));
    pods.iter().for_each(|pod| wait_for_probes(container, pod));
    wait_until("the next update is safe", TIMEOUT, || may_update(&pods[0]));

    // Healthy voters are unready too while one is down, so the budget must protect unready pods.
    let budget = documents.iter().find(|it| text(it, "kind") == "PodDisruptionBudget").unwrap();
    assert_ne!(text(&budget["spec"], "unhealthyPodEvictionPolicy"), "AlwaysAllow");
    assert!(kubectl(&source, "delete pod ").starts_with(text(&set["metadata"], "name")));

    pods.truncate(1);
    lock(&nodes[0], "second").expect_err("a minority grants no lock");
}

/// Returns the rest of the `kubectl` command in a manifest's header that begins with `start`.
#[cfg(feature = "strong")]
fn kubectl<'m>(manifest: &'m str, start: &str) -> &'m str {
    let rest = |line: &'m str| line.strip_prefix("#   kubectl -n weft ")?.strip_prefix(start);
    manifest.lines().find_map(rest).unwrap_or_else(|| panic!("the header has no `{start}`"))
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
    let bind = &variables(weft_container(&documents), "pod")["WEFT_BIND"];
    assert_eq!(target, Some(i64::from(bind.parse::<SocketAddr>().unwrap().port())));
}

#[test]
#[ignore = "needs root"]
#[cfg(all(target_os = "linux", feature = "strong"))]
fn dashboard_of_a_pod_in_netns_accepts_port_forwarding() {
    let instructions = read("packaging/kubernetes/daemonset.yaml");
    let (secrets, net) = (secrets(&instructions), crate::netns::Net::new(2));
    let [host, kubelet] = net.hosts() else { panic!("two hosts") };
    let volume = tempfile::tempdir().unwrap();
    for source in [&instructions, &read("packaging/kubernetes/voters.yaml")] {
        let source = source.replace("$(POD_IP)", &host.addr(0).ip().to_string());
        let source = source.replace("/var/lib/weft", volume.path().to_str().unwrap());
        let documents = Yaml::load_from_str(&source).expect("YAML");
        let mut settings =
            pod_settings(weft_container(&documents), "weft-voter-0", &secrets, &instructions);
        settings.retain(|name, _| name != "WEFT_LOG_FORMAT");
        settings.insert("WEFT_SEED".to_owned(), kubelet.addr(7946).to_string());
        let spec = AgentSpec::new(WEFT, ["--http", &settings["WEFT_HTTP"]]);
        let _agent = Agent::start(spec.env(settings.clone()).on(host));

        let output = host.command(WEFT).envs(&settings).arg("dashboard").output().unwrap();
        assert!(output.stdout.starts_with(b"http://127.0.0.1:7980/#code="), "{output:?}");
        let addr = host.addr(7980).to_string();
        let output = kubelet.command(WEFT).args(["status", "--agent", &addr]).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("token"), "{output:?}");
    }
}

#[test]
fn daemon_set_manifest_passes_probes_and_serves_redis() {
    assert_manifest_runs("packaging/kubernetes/daemonset.yaml");
}

#[test]
fn sidecar_manifest_passes_probes_and_serves_redis() {
    assert_manifest_runs("packaging/kubernetes/sidecar.yaml");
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

#[test]
#[ignore = "needs systemd-analyze"]
fn systemd_unit_passes_verification() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join("weft.service");
    let unit =
        read("packaging/weft.service").replace("ExecStart=weft", &format!("ExecStart=\"{WEFT}\""));
    std::fs::write(&path, unit).expect("write the unit");
    let output = Command::new("systemd-analyze")
        .args(["verify", "--man=no"])
        .arg(&path)
        .output()
        .expect("this test needs systemd-analyze: apt-get install systemd");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{stderr}");
}
