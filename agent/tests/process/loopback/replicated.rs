//! Replicated values over real sockets.

use std::process::Command;

use weft::codec::Postcard;
use weft::replicated::ReplicatedError;
use weft::{Json, Mesh, Raw};
use weft_test_support::wait_until;

use super::{eventually, peer, start, start_cluster};
use crate::agents::Agent;
use crate::support::{TIMEOUT, WEFT, loopback_agent};

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Cart {
    items: Vec<(String, u32)>,
    note: Option<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn serde_values_replicate_with_json_and_postcard() {
    let meshes = start_cluster([peer("types", "first"), peer("types", "second")]).await;
    let cart = Cart { items: vec![("apples".to_owned(), 3)], note: None };
    let (open_json, open_postcard) = (
        |mesh: &Mesh| mesh.replicated::<Cart>("json", Json).open(),
        |mesh: &Mesh| mesh.replicated::<Cart>("short", Postcard).open(),
    );
    let first = (open_json(&meshes[0]).await.unwrap(), open_postcard(&meshes[0]).await.unwrap());
    let other = (open_json(&meshes[1]).await.unwrap(), open_postcard(&meshes[1]).await.unwrap());
    first.0.set("ann", &cart).await.unwrap();
    first.1.set("ann", &cart).await.unwrap();
    eventually("both values are replicated", || !other.0.is_empty() && !other.1.is_empty()).await;
    assert_eq!(
        [other.0.get("ann").unwrap(), other.1.get("ann").unwrap()],
        [(); 2].map(|()| Some(cart.clone()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_on_one_peer_are_not_lost() {
    const TASKS: u64 = 8;
    const EACH: u64 = 50;
    let mesh = start(peer("updates", "first")).await;
    let counts = mesh.replicated::<u64>("counts", Json).open().await.expect("open the replica");
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| {
            let counts = counts.clone();
            tokio::spawn(async move {
                for _ in 0..EACH {
                    let increment = |count: Option<u64>| Some(count.unwrap_or_default() + 1);
                    counts.update("visits", increment).await.expect("update the value");
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.expect("task does not panic");
    }
    assert_eq!(counts.get("visits").expect("a number"), Some(TASKS * EACH));
    assert_eq!(counts.update("visits", |_| None).await.expect("update the value"), None);
    assert_eq!(counts.get("visits").expect("a number"), None);
}

/// Runs a client command against `agent`. Returns its stdout and whether it succeeded.
fn weft(agent: &Agent, args: &[&str]) -> (String, bool) {
    let mut command = Command::new(WEFT);
    let output = command.args(args).args(["--agent", &agent.http().to_string()]).output();
    let output = output.expect("run the binary");
    (String::from_utf8(output.stdout).expect("valid UTF-8"), output.status.success())
}

#[test]
fn values_survive_the_loss_of_four_of_five_agents() {
    let replica_spec = |name: &str| loopback_agent(name).with("--replicated", "carts");
    let first = Agent::start(replica_spec("first"));
    let seed = first.mesh().to_string();
    let others =
        ["b", "c", "d", "e"].map(|name| Agent::start(replica_spec(name).with("--seed", &seed)));
    let is_ready = |agent: &Agent| weft(agent, &["check"]).1;
    wait_until("all replicas synchronize", TIMEOUT, || {
        is_ready(&first) && others.iter().all(is_ready)
    });
    for number in 0..20 {
        let writer = others.get(number % 5).unwrap_or(&first);
        let key = format!("key-{number:02}");
        assert!(weft(writer, &["set", "-n", "carts", &key, "3 apples", "--ttl", "1h"]).1);
    }
    let dump = |agent: &Agent| {
        let mut lines: Vec<String> =
            weft(agent, &["dump", "-n", "carts"]).0.lines().map(str::to_owned).collect();
        lines.sort_unstable();
        lines
    };
    let all: Vec<String> = (0..20).map(|number| format!("key-{number:02}\t3 apples")).collect();
    let [survivor, dead @ ..] = others;
    wait_until("the survivor has all values", TIMEOUT, || dump(&survivor) == all);
    for agent in dead.into_iter().chain([first]) {
        drop(agent.kill());
    }
    let seed = survivor.mesh().to_string();
    let joiners =
        ["f", "g", "h", "i"].map(|name| Agent::start(replica_spec(name).with("--seed", &seed)));
    wait_until("the new replicas synchronize", TIMEOUT, || joiners.iter().all(is_ready));
    for joiner in &joiners {
        assert_eq!(dump(joiner), all);
    }
    assert!(weft(&joiners[0], &["delete", "-n", "carts", "key-07"]).1);
    wait_until("the key is deleted everywhere", TIMEOUT, || {
        joiners.iter().chain([&survivor]).all(|agent| dump(agent).len() == 19)
    });
    assert!(weft(&survivor, &["set", "-n", "carts", "new", "1", "--tag", "red", "--acked", "4"]).1);
    assert!(joiners.iter().all(|joiner| weft(joiner, &["get", "-n", "carts", "new"]).1));
    assert!(!weft(&survivor, &["invalidate", "-n", "carts", "new"]).1, "invalidate is rejected");
    assert!(!weft(&survivor, &["set", "-n", "carts", "new", "2", "--acked", "9"]).1);
    // Binary values round-trip unchanged, including bytes that JSON escaping would inflate.
    let bytes = [vec![0; 900_000], vec![0xff, 0x0a, 0x0d]].concat();
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), &bytes).expect("write the file");
    let http = survivor.http().to_string();
    let mut set = Command::new(WEFT);
    set.args(["set", "-n", "carts", "bytes", "--agent", &http]);
    set.args(["--acked", "4"]);
    let set = set.stdin(std::fs::File::open(file.path()).expect("open the file")).output();
    assert!(set.expect("run the binary").status.success());
    let (mut get, http) = (Command::new(WEFT), joiners[3].http().to_string());
    let get = get.args(["get", "-n", "carts", "bytes", "--raw", "--agent", &http]).output();
    assert!(get.expect("run the binary").stdout == bytes);
    assert!(weft(&survivor, &["delete", "-n", "carts", "bytes"]).1);
    assert!(weft(&joiners[2], &["delete", "-n", "carts", "--tag", "red"]).1);
    wait_until("the tagged key is deleted", TIMEOUT, || dump(&survivor).len() == 19);
    assert!(weft(&survivor, &["delete", "-n", "carts", "--all"]).1);
    wait_until("all keys are deleted everywhere", TIMEOUT, || {
        joiners.iter().all(|joiner| dump(joiner).is_empty())
    });
}

#[test]
fn snapshots_preserve_values_when_all_agents_restart() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let spec = |index: usize| {
        let dir = dirs[index].path().to_str().expect("valid UTF-8");
        loopback_agent(["first", "second"][index])
            .with("--replicated", "eu/carts")
            .with("--replicated-dir", dir)
    };
    let start_both = || {
        let first = Agent::start(spec(0));
        let second = Agent::start(spec(1).with("--seed", first.mesh()));
        wait_until("both replicas synchronize", TIMEOUT, || {
            [&first, &second].into_iter().all(|agent| weft(agent, &["check"]).1)
        });
        [first, second]
    };
    let [first, second] = start_both();
    assert!(weft(&first, &["set", "-n", "eu/carts", "ann", "3 apples"]).1);
    let get = |agent: &Agent| weft(agent, &["get", "-n", "eu/carts", "ann"]);
    wait_until("the value is replicated", TIMEOUT, || get(&second).1);
    assert!(first.terminate(TIMEOUT).success() && second.terminate(TIMEOUT).success());
    let [first, second] = start_both();
    assert_eq!([get(&first), get(&second)], [(); 2].map(|()| ("3 apples\n".to_owned(), true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn fold_sums_concurrent_writes_on_both_peers() {
    let meshes = start_cluster([peer("sums", "first"), peer("sums", "second")]).await;
    let open =
        |mesh: &Mesh| mesh.replicated("stock", Raw).fold("sum", |old: u64, new| old + new).open();
    let (one, other) = (open(&meshes[0]).await.unwrap(), open(&meshes[1]).await.unwrap());
    let (ten, five) = tokio::join!(one.set("apples", &10), other.set("apples", &5));
    ten.and(five).expect("set the value");
    eventually("both replicas have the sum", || {
        [&one, &other].iter().all(|replica| replica.get("apples").unwrap() == Some(15))
    })
    .await;
    let terms = meshes[1].replicated::<u64>("stock", Raw).open().await;
    assert!(matches!(terms, Err(ReplicatedError::Terms { .. })), "{terms:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn meshes_from_the_same_preset_share_data() {
    let cluster = format!("preset-{}", std::process::id());
    let open = || weft::presets::mesh_eventual::<String>(&cluster);
    let ((_one, local), (_other, remote)) =
        tokio::try_join!(open(), open()).expect("start both meshes");
    local.set("greeting", &"hello".to_owned()).await.expect("set the value");
    eventually("the value is replicated", || {
        remote.get("greeting").unwrap().as_deref() == Some("hello")
    })
    .await;
}

#[test]
fn write_does_not_run_after_its_client_has_timed_out() {
    let agent = Agent::start(loopback_agent("a").with("--replicated", "carts"));
    let run = |args: &[&str]| {
        let output = agent.client().args(args).args(["-n", "carts"]).output().expect("run weft");
        (output.status.code(), String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    for key in ["ann", "bob"] {
        wait_until("the agent serves", TIMEOUT, || run(&["set", key, "new"]).0 == Some(0));
    }
    agent.pause();
    for write in [&["set", "ann", "stale"][..], &["delete", "bob"]] {
        assert_eq!(run(&[write, &["--timeout", "1s"]].concat()).0, Some(3));
    }
    agent.resume();
    // The agent accepts connections in order, and applies writes in order.
    assert_eq!(run(&["set", "carl", "later"]).0, Some(0));
    assert_eq!(["ann", "bob"].map(|key| run(&["get", key]).1), ["new", "new"]);
}
