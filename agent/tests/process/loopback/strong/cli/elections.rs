//! `weft elect`.

use super::{json, one_voter, start, start_script};

#[test]
fn observer_sees_each_leader_in_turn() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let observer = start(&agent, "elect job --observe --count 4");
    assert_eq!(observer.line(), "no leader");

    let first = start(&agent, "elect job one\n\u{1b}[2J");
    let token = first.line().replace("elected with token ", "");
    assert_eq!(observer.line(), format!("leader with token {token}: one\\n\\u{{1b}}[2J"));
    let second = start_script(&agent, "elect job two", "echo $WEFT_FENCING_TOKEN; exec cat");
    second.reports("waiting");
    let state = json(&agent, "elect job --observe --count 1");
    assert!(state["value"] == "one\n\u{1b}[2J" && state["waiters"] == 1, "{state}");

    first.signal(libc::SIGTERM);
    first.finish().succeeds();
    second.reports("elected");
    assert_eq!(observer.line(), format!("leader with token {}: two", second.line()));
    second.finish().succeeds();
    assert_eq!(observer.finish().succeeds(), "no leader\n");
}

#[test]
fn leader_exits_when_it_cannot_renew() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    let leader = start(&agent, "elect job one --ttl 4s --output json");
    let elected: serde_json::Value = serde_json::from_str(&leader.line()).unwrap();
    assert!(elected["value"] == "one" && elected["token"].is_u64(), "{elected}");
    drop(agent);
    leader.finish().fails(6, "lost \"job\": no response from the agent");
}
