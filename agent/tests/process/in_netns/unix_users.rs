//! Authorization by Unix user: which local users may modify an agent without a token.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use weft_test_support::wait_until;

use crate::netns::{Host, Net};
use crate::support::{TIMEOUT, WEFT};

const OWNER: u32 = 4_001;
const OTHER_USER: u32 = 4_002;

/// Returns a command that runs `weft ARGS…` on `host` as `user`.
fn weft(host: &Host, bin: &Path, user: u32, args: &[&str]) -> Command {
    let mut command = Command::new("ip");
    let user = format!("--reuid={user}");
    command.args(["netns", "exec", host.namespace(), "setpriv", &user, "--clear-groups"]);
    command.arg(bin).args(args).stdin(Stdio::null());
    command
}

#[test]
#[ignore = "needs root"]
fn only_root_and_owner_may_modify_agent_and_others_may_read() {
    let net = Net::new(1);
    let host = &net.hosts()[0];
    // Copy the binary to a directory that every user can access.
    let dir = tempfile::tempdir().expect("a directory");
    std::fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).expect("set permissions");
    let bin = dir.path().join("weft");
    std::fs::copy(WEFT, &bin).expect("copy the binary");
    let mut agent = weft(host, &bin, OWNER, &["agent"]).stderr(Stdio::null()).spawn().unwrap();
    let run = |user, args: &[&str]| -> Output {
        weft(host, &bin, user, args).output().expect("run setpriv")
    };
    wait_until("the agent responds", TIMEOUT, || run(OTHER_USER, &["status"]).status.success());

    for user in [OWNER, 0] {
        let output = run(user, &["invalidate", "-n", "users", "1"]);
        assert!(output.status.success(), "{user}: {}", String::from_utf8_lossy(&output.stderr));
    }
    for args in [&["invalidate", "-n", "users", "1"][..], &["watch"], &["forget", "a"]] {
        let refused = run(OTHER_USER, args);
        let stderr = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(4), "{args:?}: {stderr}");
        assert!(stderr.contains("token"), "{args:?}: {stderr}");
    }
    let status = run(OTHER_USER, &["status"]).stdout;
    assert!(String::from_utf8_lossy(&status).contains("published     2 records"));
    agent.kill().and_then(|()| agent.wait()).expect("stop the agent");
}
