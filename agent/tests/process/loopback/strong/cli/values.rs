//! `weft get`, `set` and `delete` with `--strong`.

use std::io::Read as _;
use std::net::TcpListener;

use weft_test_support::{ports, wait_until};

use super::super::three_voters;
use super::{Running, command, json, one_voter, run, start};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent};

#[test]
fn values_are_written_compared_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let agent = one_voter(dir.path());
    run(&agent, "get --strong -n config mode").fails(1, "");
    let first = json(&agent, "set --strong -n config mode on --if-revision 0")["revision"].clone();
    assert_eq!(run(&agent, "get --strong -n config mode").succeeds(), "on\n");
    assert_eq!(json(&agent, "get --strong -n config mode")["revision"], first);

    let conflict =
        format!("comparison failed, so nothing was changed: the key has revision {first}");
    run(&agent, "set --strong -n config mode off --if-revision 0").fails(1, &conflict);
    run(&agent, "delete --strong -n config mode --if-revision 1").fails(1, &conflict);
    let mut set = start(&agent, &format!("set --strong -n config mode --if-revision {first}"));
    set.write("from\u{1}stdin");
    assert!(set.finish().succeeds().starts_with("set at revision "));
    assert_eq!(run(&agent, "get --strong -n config mode").succeeds(), "from\u{1}stdin\n");

    assert_eq!(run(&agent, "delete --strong -n config mode other").succeeds(), "1 deleted\n");
    run(&agent, "set --strong -n config mode on --if-revision 7").fails(1, "has no value");
    run(&agent, "set --strong -n config brief on --ttl 50ms").succeeds();
    wait_until("the value expires", TIMEOUT, || {
        run(&agent, "get --strong -n config brief").code == Some(1)
    });
}

#[test]
fn mistakes_are_refused_with_the_remedy() {
    let agent = Agent::start(loopback_agent("a"));
    let long_key = format!("get --strong -n n {}", "k".repeat(1025));
    for (args, remedy) in [
        ("set --strong -n n k v --tag t", "have no tags"),
        ("set --strong -n n k v --acked 1", "always waits for a majority"),
        ("set -n n k v --if-revision 1", "--strong"),
        ("delete --strong -n n --all", "name the keys"),
        ("delete --strong -n n --tag t", "name the keys"),
        ("delete --strong -n n a b --if-revision 1", "once for each"),
        (&long_key, "use a shorter key"),
        ("lock job --ttl 1s -- true", "use 2s to 300s"),
        ("lock job --no-wait --wait 1s -- true", "cannot be used with"),
        ("lock job ./backup.sh", "NAME -- COMMAND"),
        ("lock job", "NAME -- COMMAND"),
        ("elect  --observe", "name has 0 bytes"),
        ("elect job a --observe", "cannot be used with"),
        ("strong backup .", "not a regular file"),
    ] {
        run(&agent, args).fails(2, remedy);
    }
    let mut set = start(&agent, "set --strong -n n k");
    set.write(&"v".repeat(512 << 10));
    set.finish().fails(2, "store large data elsewhere");

    run(&agent, "set --strong -n n k v --timeout 3s").fails(4, "--voters and --strong-dir");
    run(&agent, "check --strong").fails(1, "");
}

#[test]
fn lost_response_is_an_unknown_outcome() {
    let set = |address| {
        let args = "set --strong -n n k v --timeout 1s";
        Running::start(command(WEFT, address).args(args.split(' ')))
    };
    set(ports::reserve()).finish().fails(3, "the operation did not happen");

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let crashing = set(listener.local_addr().unwrap());
    listener.accept().unwrap().0.read_exact(&mut [0; 4]).unwrap();
    crashing.finish().fails(5, "the outcome of the operation is unknown");
    set(listener.local_addr().unwrap()).finish().fails(5, "timed out");
}

#[test]
fn commands_without_a_majority_name_the_voters() {
    let dir = tempfile::tempdir().unwrap();
    let mut agents = three_voters(dir.path());
    agents.truncate(1);
    let agent = &agents[0];
    wait_until("the leader is gone", TIMEOUT, || {
        let status = run(agent, "strong status");
        status.code == Some(1) && status.stdout.contains("leader    none")
    });
    let commands =
        ["get --strong -n n k", "set --strong -n n k v", "elect e --observe", "elect e a"];
    let running = commands.map(|args| start(agent, &format!("{args} --timeout 3s")));
    let lock = run(agent, "lock job --timeout 3s -- echo started");
    assert_eq!(lock.fails(4, "unreachable voters: b, c").stdout, "");
    for command in running {
        command.finish().fails(4, "unreachable voters: b, c");
    }
}
