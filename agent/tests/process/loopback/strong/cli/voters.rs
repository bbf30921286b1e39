//! `weft strong` and `weft check --strong`.

use std::os::unix::fs::PermissionsExt as _;

use weft_test_support::wait_until;

use super::super::{three_voters, voter};
use super::{Finished, Running, command, json, one_voter, run};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent};

/// Runs a command that contacts no agent.
fn offline(args: &str) -> Finished {
    Running::start(command(WEFT, "").args(args.split(' '))).finish()
}

fn wait_for_check(agent: &Agent) {
    wait_until("`weft check --strong` passes", TIMEOUT, || {
        run(agent, "check --strong").code == Some(0)
    });
}

fn wait_for_problem(agent: &Agent, text: &str) {
    wait_until(text, TIMEOUT, || run(agent, "strong status").stdout.contains(text));
    run(agent, "check --strong").fails(1, "");
}

/// Returns the name and directory ID of each peer that votes.
fn voters(agent: &Agent) -> Vec<(String, String)> {
    let status = json(agent, "strong status");
    let rows = status["voters"].as_array().expect("a list").iter();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    rows.filter(|row| row["voter"] == true)
        .map(|row| (text(&row["name"]), text(&row["id"])))
        .collect()
}

fn voter_names(agent: &Agent) -> String {
    voters(agent).into_iter().map(|(name, _)| name).collect()
}

#[test]
fn rolling_restart_waits_for_the_strong_check() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents = three_voters(dir.path());
    for round in 0..3 {
        let agent = agents.remove(0);
        let spec = agent.spec().clone().with("--seed", agents[0].mesh());
        assert!(agent.terminate(TIMEOUT).success());
        run(&agents[0], &format!("set --strong -n n round {round}")).succeeds();
        run(&agents[0], "check").succeeds();
        let check = run(&agents[0], "check --strong").fails(1, "");
        assert!(
            check.stdout.starts_with("not ready") && check.stdout.contains("strong"),
            "{check:?}"
        );

        agents.push(Agent::start(spec));
        wait_for_check(&agents[2]);
        assert_eq!(run(&agents[2], "get --strong -n n round").succeeds(), format!("{round}\n"));
    }
    assert!(run(&agents[0], "strong status").succeeds().starts_with("state     healthy\n"));
}

#[test]
fn wiped_voter_is_replaced_automatically() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents = three_voters(dir.path());
    run(&agents[0], "set --strong -n n k kept").succeeds();
    let before = voters(&agents[0]);
    let spec = agents.remove(2).kill();
    std::fs::remove_dir_all(dir.path().join("c")).unwrap();
    let wiped = Agent::start(spec);
    wait_for_check(&wiped);
    let after = voters(&wiped);
    assert!(after.len() == 3 && after[..2] == before[..2] && after[2] != before[2], "{after:?}");

    // The majority now needs the new voter.
    drop(agents.remove(0));
    assert_eq!(run(&wiped, "get --strong -n n k").succeeds(), "kept\n");
}

#[test]
fn voters_are_added_replaced_and_removed() {
    let dir = tempfile::tempdir().unwrap();
    let a = one_voter(dir.path());
    run(&a, "set --strong -n n k kept").succeeds();
    run(&a, "strong remove a").fails(4, "cannot change the voters");
    run(&a, "strong add b").fails(4, "cannot change the voters");
    let standby = |name: &str, voters| {
        let agent = Agent::start(voter(name, voters, dir.path()).with("--seed", a.mesh()));
        wait_until("the peer stands by", TIMEOUT, || {
            let status = run(&a, "strong status").stdout;
            status.lines().any(|line| line.starts_with(name) && line.contains("standby"))
        });
        agent
    };
    let (_b, c) = (standby("b", "a,b"), standby("c", "a,b,c"));

    assert_eq!(run(&a, "strong add b").succeeds(), "added b\n");
    assert_eq!(voter_names(&a), "ab");
    assert_eq!(run(&a, "strong replace a c").succeeds(), "added c\nremoved a\n");
    wait_for_problem(&c, "neither can stop");
    wait_until("c knows the voters", TIMEOUT, || voter_names(&c) == "bc");
    assert_eq!(json(&c, "strong remove b")["removed"], "b");
    wait_for_problem(&c, "only one of the listed voters");
    wait_until("c knows the voters", TIMEOUT, || voter_names(&c) == "c");
    assert_eq!(run(&a, "get --strong -n n k").succeeds(), "kept\n");
}

#[test]
fn recovery_keeps_the_values_and_raises_revisions() {
    let dir = tempfile::tempdir().unwrap();
    let (path, mut agents) = (dir.path().display(), three_voters(dir.path()));
    let set = |agent: &Agent, value: &str| {
        json(agent, &format!("set --strong -n n k {value}"))["revision"].as_u64().unwrap()
    };
    set(&agents[0], "saved");
    let backup = json(&agents[1], &format!("strong backup {path}/backup"));
    let file = std::fs::metadata(dir.path().join("backup")).unwrap();
    assert!(backup["bytes"] == file.len() && file.permissions().mode() & 0o777 == 0o600);
    let mut revision = set(&agents[0], "later");
    offline(&format!("strong recover --strong-dir {path}/a --yes")).fails(4, "cannot recover");
    let leader = json(&agents[0], "strong status")["leader"].as_str().unwrap().to_owned();
    agents.clear();

    let from_backup = format!("--from {path}/backup --name d");
    for (name, source, value) in [(&*leader, "-o table", "later\n"), ("d", &from_backup, "saved\n")]
    {
        let recover = format!("strong recover --strong-dir {path}/{name} {source}");
        offline(&recover).fails(2, "nothing was changed");
        let advice = offline(&format!("{recover} --yes")).succeeds();
        assert!(advice.contains(&format!("--name {name} --voters {name} ")), "{advice}");

        let agent = Agent::start(voter(name, name, dir.path()));
        assert_eq!(run(&agent, "get --strong -n n k").succeeds(), value);
        let previous = std::mem::replace(&mut revision, set(&agent, "new"));
        assert!(revision > previous);
        run(&agent, "lock job --no-wait -- true").fails(4, "no locks for another");
        run(&agent, "lock job --wait 100ms -- true").fails(4, "no locks yet");
        wait_for_problem(&agent, "no locks for another");
    }
}

#[test]
fn voter_without_a_seed_says_so_until_a_peer_joins() {
    const CAUSE: &str = "this peer is on loopback and has no seed";
    let dir = tempfile::tempdir().unwrap();
    let a = Agent::start(voter("a", "a,b,c", dir.path()));
    let status = || run(&a, "strong status").stdout;
    wait_until("the status has the cause", TIMEOUT, || status().contains(CAUSE));
    assert!(!status().contains("start or connect"));
    let write = run(&a, "set --strong -n config k v --timeout 2s");
    assert!(write.stderr.contains(CAUSE), "{write:?}");

    let _b = Agent::start(voter("b", "a,b,c", dir.path()).with("--seed", a.mesh()));
    wait_until("only c is missing", TIMEOUT, || {
        let status = status();
        status.contains("start or connect c") && !status.contains(CAUSE)
    });
}

#[test]
fn restore_drill_leaves_the_working_group_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (path, agents) = (dir.path().display(), three_voters(dir.path()));
    run(&agents[0], &format!("strong backup {path}/backup")).succeeds();
    run(&agents[0], "set --strong -n n k new").succeeds();
    offline(&format!("strong recover --strong-dir {path}/d --from {path}/backup --name d --yes"))
        .succeeds();
    let drill = Agent::start(voter("d", "d", dir.path()).with("--seed", agents[0].mesh()));
    wait_until("the drill gives way", TIMEOUT, || {
        run(&agents[0], "strong status").stdout.contains("voter d: its directory is not used")
    });
    assert_eq!(run(&drill, "get --strong -n n k").succeeds(), "new\n");
    wait_for_check(&agents[0]);
}

#[test]
fn new_group_is_reported_by_running_peers_and_keeps_the_last_backup() {
    let dir = tempfile::tempdir().unwrap();
    let peer = Agent::start(loopback_agent("peer"));
    let a = Agent::start(voter("a", "a", dir.path()).with("--seed", peer.mesh()));
    wait_for_check(&peer);
    run(&peer, "set --strong -n n k v").succeeds();
    let file = format!("{}/backup", dir.path().display());
    run(&a, &format!("strong backup {file}")).succeeds();
    let (group, saved) =
        (json(&a, "strong status")["group"].clone(), std::fs::read(&file).unwrap());
    let spec = a.kill();
    std::fs::remove_dir_all(dir.path().join("a")).unwrap();

    let a = Agent::start(spec);
    let warning =
        run(&a, &format!("strong backup {file}")).fails(0, group.as_str().unwrap()).stderr;
    assert_eq!(std::fs::read(warning.split('"').nth(1).unwrap()).unwrap(), saved);
    run(&a, &format!("strong backup {}/a/voter.redb", dir.path().display()))
        .fails(2, "voter's file");
    wait_for_problem(&peer, "restart this peer");
    assert!(peer.get("/metrics").unwrap().contains("weft_strong_has_problem 1"));
    assert!(run(&peer, "doctor").stdout.contains("this peer has used the group"));
}
