//! Replicated values over real sockets.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::task::JoinSet;
use weft::{Json, Mesh, Postcard, Raw, Replicated, ReplicatedError};
use weft_test_support::wait_until;

use super::{all_see_each_other, eventually, peer, start};
use crate::agents::Agent;
use crate::support::{SOON, WEFT, loopback_agent};

async fn hold(mesh: &Mesh) -> Replicated<String> {
    let opened = tokio::time::timeout(SOON, mesh.replicated("carts", Raw).open()).await;
    opened.expect("synchronizes in time").expect("open the replica")
}

fn all_of(held: &Replicated<String>) -> BTreeMap<Vec<u8>, String> {
    held.scan("").map(|(key, value)| (key, value.expect("valid UTF-8"))).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn five_holders_that_are_restarted_one_after_another_lose_nothing_that_is_written_meanwhile()
{
    const PEERS: usize = 5;
    /// Together they write more than 10,000 values per second.
    const WRITERS: usize = 32;
    let first = start(peer("rolling", "peer-0")).await;
    let seed = first.status().addr.to_string();
    let mut meshes = vec![first];
    for number in 1..PEERS {
        meshes.push(start(peer("rolling", &format!("peer-{number}")).seed(&seed)).await);
    }
    all_see_each_other(&meshes).await;
    let mut held = Vec::new();
    for mesh in &meshes {
        held.push(hold(mesh).await);
    }
    for place in 0..PEERS {
        // Another peer keeps writing during the restart.
        let (writer, goes_on) =
            (held[(place + 1) % PEERS].clone(), Arc::new(AtomicBool::new(true)));
        let until = Arc::clone(&goes_on);
        let mut writes = JoinSet::new();
        for task in 0..WRITERS {
            let (writer, until) = (writer.clone(), Arc::clone(&until));
            writes.spawn(async move {
                let mut written = 0;
                while until.load(Relaxed) {
                    let (key, value) = (format!("{place}/{task}/{written}"), "value".to_owned());
                    writer.set(key, &value).await.expect("set the value");
                    written += 1;
                }
                written
            });
        }
        held.remove(place);
        meshes.remove(place).leave().await;
        let again = peer("rolling", &format!("peer-{place}"));
        let seed = meshes[0].status().addr.to_string();
        let mesh = start(again.seed(seed)).await;
        held.insert(place, hold(&mesh).await);
        meshes.insert(place, mesh);
        goes_on.store(false, Relaxed);
        let written: usize = writes.join_all().await.into_iter().sum();
        for (at, held) in held.iter().enumerate() {
            let what = format!("{written} values at {at} after {place} was restarted");
            let prefix = format!("{place}/");
            eventually(&what, || held.scan(&prefix).count() == written).await;
        }
    }
    let all = all_of(&held[0]);
    assert!(all.len() > PEERS && held.iter().all(|held| all_of(held) == all));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_that_writes_values_in_another_way_is_refused_and_told_who_disagrees() {
    let first = start(peer("codecs", "first")).await;
    let seed = first.status().addr.to_string();
    let meshes = [first, start(peer("codecs", "second").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let _held = hold(&meshes[0]).await;
    let other = tokio::time::timeout(SOON, meshes[1].replicated::<u64>("carts", Json).open()).await;
    match other.expect("fails in time") {
        Err(ReplicatedError::Terms { peer, theirs, ours }) => {
            assert_eq!([&*peer, &*theirs, &*ours], ["first", "raw", "json"]);
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_a_tenth_of_the_memory_is_refused_and_the_others_go_on() {
    const BYTES: usize = 100 << 20;
    let first = start(peer("limits", "first")).await;
    let seed = first.status().addr.to_string();
    let meshes = [first, start(peer("limits", "small").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let open =
        |mesh: &Mesh, bytes| mesh.replicated::<String>("carts", Raw).limit_bytes(bytes).open();
    let held = open(&meshes[0], BYTES).await.expect("open the replica");
    let small = tokio::time::timeout(SOON, open(&meshes[1], BYTES / 10)).await;
    let small = small.expect("fails in time");
    assert!(
        matches!(small, Err(ReplicatedError::Limit { theirs, .. }) if theirs == BYTES as u64),
        "{small:?}"
    );
    held.set("ann", &"3 apples".to_owned()).await.expect("set the value");
}

#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct Cart {
    items: Vec<(String, u32)>,
    note: Option<String>,
}

#[tokio::test(flavor = "multi_thread")]
async fn values_of_any_type_are_the_same_on_all_peers() {
    let first = start(peer("types", "first")).await;
    let seed = first.status().addr.to_string();
    let meshes = [first, start(peer("types", "second").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let cart = Cart { items: vec![("apples".to_owned(), 3)], note: None };
    let (open_json, open_short) = (
        |mesh: &Mesh| mesh.replicated::<Cart>("json", Json).open(),
        |mesh: &Mesh| mesh.replicated::<Cart>("short", Postcard).open(),
    );
    let first = (open_json(&meshes[0]).await.unwrap(), open_short(&meshes[0]).await.unwrap());
    let other = (open_json(&meshes[1]).await.unwrap(), open_short(&meshes[1]).await.unwrap());
    first.0.set("ann", &cart).await.unwrap();
    first.1.set("ann", &cart).await.unwrap();
    eventually("both values are replicated", || !other.0.is_empty() && !other.1.is_empty()).await;
    assert_eq!(
        [other.0.get("ann").unwrap(), other.1.get("ann").unwrap()],
        [(); 2].map(|()| Some(cart.clone()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn updates_of_one_peer_lose_none_of_each_other() {
    const TASKS: u64 = 8;
    const EACH: u64 = 50;
    let mesh = start(peer("updates", "first")).await;
    let counts = mesh.replicated::<u64>("counts", Json).open().await.expect("open the replica");
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| {
            let counts = counts.clone();
            tokio::spawn(async move {
                for _ in 0..EACH {
                    let more = |count: Option<u64>| Some(count.unwrap_or_default() + 1);
                    counts.update("visits", more).await.expect("update the value");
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
    let ended = command.args(args).args(["--agent", &agent.http().to_string()]).output();
    let ended = ended.expect("run the binary");
    (String::from_utf8(ended.stdout).expect("valid UTF-8"), ended.status.success())
}

#[test]
fn agents_hold_values_without_any_store_and_one_of_five_that_survives_is_enough() {
    let begins = |name: &str| loopback_agent(name).with("--held", "carts");
    let first = Agent::start(begins("first"));
    let seed = first.mesh().to_string();
    let others = ["b", "c", "d", "e"].map(|name| Agent::start(begins(name).with("--seed", &seed)));
    let is_ready = |agent: &Agent| weft(agent, &["check"]).1;
    wait_until("all replicas synchronize", SOON, || {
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
    wait_until("the survivor has all values", SOON, || dump(&survivor) == all);
    for agent in dead.into_iter().chain([first]) {
        drop(agent.kill());
    }
    let seed = survivor.mesh().to_string();
    let joiners = ["f", "g", "h", "i"].map(|name| Agent::start(begins(name).with("--seed", &seed)));
    wait_until("the new replicas synchronize", SOON, || joiners.iter().all(is_ready));
    for joiner in &joiners {
        assert_eq!(dump(joiner), all);
    }
    assert!(weft(&joiners[0], &["delete", "-n", "carts", "key-07"]).1);
    wait_until("the key is deleted everywhere", SOON, || {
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
    wait_until("the tagged key is deleted", SOON, || dump(&survivor).len() == 19);
    assert!(weft(&survivor, &["delete", "-n", "carts", "--all"]).1);
    wait_until("all keys are deleted everywhere", SOON, || {
        joiners.iter().all(|joiner| dump(joiner).is_empty())
    });
}

#[test]
fn what_agents_hold_outlives_all_of_them_in_their_directories() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
    let spec = |at: usize| {
        let dir = dirs[at].path().to_str().expect("valid UTF-8");
        loopback_agent(["first", "second"][at]).with("--held", "eu/carts").with("--held-dir", dir)
    };
    let both = || {
        let first = Agent::start(spec(0));
        let second = Agent::start(spec(1).with("--seed", first.mesh()));
        wait_until("both replicas synchronize", SOON, || {
            [&first, &second].into_iter().all(|agent| weft(agent, &["check"]).1)
        });
        [first, second]
    };
    let [first, second] = both();
    assert!(weft(&first, &["set", "-n", "eu/carts", "ann", "3 apples"]).1);
    let get = |agent: &Agent| weft(agent, &["get", "-n", "eu/carts", "ann"]);
    wait_until("the value is replicated", SOON, || get(&second).1);
    assert!(first.terminate(SOON).success() && second.terminate(SOON).success());
    let [first, second] = both();
    assert_eq!([get(&first), get(&second)], [(); 2].map(|()| ("3 apples\n".to_owned(), true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_on_one_peer_and_five_on_another_are_fifteen_on_both() {
    let first = start(peer("sums", "first")).await;
    let seed = first.status().addr.to_string();
    let meshes = [first, start(peer("sums", "second").seed(seed)).await];
    all_see_each_other(&meshes).await;
    let open =
        |mesh: &Mesh| mesh.replicated("stock", Raw).fold("sum", |old: u64, new| old + new).open();
    let (one, other) = (open(&meshes[0]).await.unwrap(), open(&meshes[1]).await.unwrap());
    let (ten, five) = tokio::join!(one.set("apples", &10), other.set("apples", &5));
    ten.and(five).expect("set the value");
    eventually("both replicas have the sum", || {
        [&one, &other].iter().all(|held| held.get("apples").unwrap() == Some(15))
    })
    .await;
    let terms = meshes[1].replicated::<u64>("stock", Raw).open().await;
    assert!(matches!(terms, Err(ReplicatedError::Terms { .. })), "{terms:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_who_call_the_same_preset_share_data() {
    let cluster = format!("preset-{}", std::process::id());
    let open = || weft::presets::mesh_eventual::<String>(&cluster);
    let ((_one, here), (_other, there)) =
        tokio::try_join!(open(), open()).expect("start both meshes");
    here.set("greeting", &"hello".to_owned()).await.expect("set the value");
    eventually("the value is replicated", || {
        there.get("greeting").unwrap().as_deref() == Some("hello")
    })
    .await;
}
