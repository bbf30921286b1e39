//! Behaviour that depends on the operating system, and must also hold with the `portable` feature.

use std::os::unix::fs::PermissionsExt;

use weft_test_support::ports;

use crate::agents::{Agent, AgentSpec};
use crate::support::{WEFT, loopback_agent, loopback_mesh, wait_for_agreement, weft_at};

#[test]
fn commands_need_no_token_before_and_after_a_crash() {
    let http = ports::reserve();
    for _ in 0..2 {
        // Dropping the agent kills it, which leaves a socket file behind.
        let _agent = Agent::start(loopback_agent("a").with("--http", http));
        for args in [&["wait"][..], &["invalidate", "key"], &["doctor"], &["dashboard"]] {
            let (code, stdout, stderr) = weft_at(http, args);
            assert_eq!(code, 0, "{args:?}: {stdout}{stderr}");
        }
    }
}

#[test]
fn default_name_is_the_hostname_and_port() {
    let addr = ports::reserve();
    let agent = Agent::start(AgentSpec::new(WEFT, ["--bind", &addr.to_string()]));
    let host = std::process::Command::new("uname").arg("-n").output().unwrap().stdout;
    let expected = format!("{}-{}", String::from_utf8_lossy(&host).trim(), addr.port());
    // A hostname that makes no valid peer name, such as a long one, gives a generated name.
    let is_valid = weft_proto::id::PeerName::new(&expected).is_ok();
    assert_eq!(agent.status().unwrap()["name"] == expected, is_valid, "{expected}");
}

#[test]
fn process_metrics_have_their_documented_units() {
    let agent = loopback_mesh(&["a"]).remove(0);
    for (name, range) in [
        ("process_cpu_seconds_total", 1e-4..1e2),
        ("process_resident_memory_bytes", 1e6..1e9),
        ("process_threads", 2.0..1e3),
        ("process_open_fds", 5.0..1e3),
    ] {
        let value = agent.metric(name).unwrap();
        assert!(range.contains(&value), "{name} is {value}");
    }
}

/// Docker runs an image of another architecture in this emulator, which lacks some socket options.
#[test]
#[ignore = "needs qemu-user-static"]
fn agents_join_under_an_emulator() {
    let directory = tempfile::tempdir().unwrap();
    let emulated = directory.path().join("weft");
    let script = format!("#!/bin/sh\nexec qemu-{}-static '{WEFT}' \"$@\"", std::env::consts::ARCH);
    std::fs::write(&emulated, script).unwrap();
    std::fs::set_permissions(&emulated, PermissionsExt::from_mode(0o700)).unwrap();
    for bind in ["127.0.0.1:0", "[::1]:0"] {
        let a = Agent::start(AgentSpec::new(&emulated, ["--bind", bind]));
        let b = Agent::start(AgentSpec::new(WEFT, ["--bind", bind]).with("--seed", a.mesh()));
        wait_for_agreement(&[a, b]);
    }
}

#[test]
#[ignore = "run as a child process by another test"]
fn program_with_a_cache() {
    let mesh = pollster::block_on(weft::Mesh::standalone("shop").start()).unwrap();
    let builder = mesh.cache_builder::<u32>("users");
    let users = builder.time_to_live(std::time::Duration::from_secs(3_600)).build().unwrap();
    assert!(users.reserve("ann").fill(36));
    assert_eq!(users.get("ann"), Some(36));
}

/// Valgrind unmaps the vDSO, which clocks use, but the kernel still reports its address.
#[test]
#[ignore = "needs valgrind"]
fn cache_works_under_valgrind() {
    let output = std::process::Command::new("valgrind")
        .arg("--tool=none")
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", "--ignored", "loopback::portability::program_with_a_cache"])
        .output()
        .expect("scripts/install-tools.sh installs valgrind");
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}
