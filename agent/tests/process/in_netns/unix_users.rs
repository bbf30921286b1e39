//! Authorization by Unix user: which local users may modify an agent without a token.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use weft_test_support::wait_until;

use crate::netns::{Host, Net};
use crate::support::{SOON, WEFT};

const OWNER: u32 = 4_001;
const STRANGER: u32 = 4_002;

/// Returns a command that runs `weft ARGS…` on `host` as `user`.
fn weft(host: &Host, bin: &Path, user: u32, args: &[&str]) -> Command {
    let mut command = Command::new("ip");
    let user = format!("--reuid={user}");
    command.args(["netns", "exec", host.namespace(), "setpriv", &user, "--clear-groups"]);
    command.arg(bin).args(args).stdin(Stdio::null());
    command
}

#[test]
fn only_root_and_the_agents_own_user_change_it_and_others_may_look() {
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
    wait_until("the agent responds", SOON, || run(STRANGER, &["status"]).status.success());

    for user in [OWNER, 0] {
        let done = run(user, &["invalidate", "-n", "users", "1"]);
        assert!(done.status.success(), "{user}: {}", String::from_utf8_lossy(&done.stderr));
    }
    for args in [&["invalidate", "-n", "users", "1"][..], &["watch"], &["forget", "a"]] {
        let refused = run(STRANGER, args);
        let said = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(4), "{args:?}: {said}");
        assert!(said.contains("token"), "{args:?}: {said}");
    }
    let status = run(STRANGER, &["status"]).stdout;
    assert!(String::from_utf8_lossy(&status).contains("published     2 records"));
    agent.kill().and_then(|()| agent.wait()).expect("stop the agent");
}
