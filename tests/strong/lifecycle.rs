//! Starting, leaving, restarting, backup and recovery.

use std::path::Path;

use weft::strong::{Error, Role, recover};
use weft::{Mesh, MeshBuilder, StartError};
use weft_test_support::wait_until_async;

use crate::cluster::{
    Cluster, DEADLINE, NAMES, numbers, peer, read, soon, standalone, status_when, temp_dir,
    wait_for_waiters,
};

fn durable(dir: &Path) -> MeshBuilder {
    Mesh::standalone("strong").name("a").voters(["a"]).strong_dir(dir)
}

#[tokio::test]
async fn mistakes_in_voter_settings_fail_the_start_with_a_remedy() {
    let parent = temp_dir();
    let dir = parent.path().join("voter");
    let mistakes = [
        (peer("a").voters(NAMES), "set `strong_dir`"),
        (peer("a").strong_dir(&dir), "without `voters`"),
        (peer("d").voters(NAMES).strong_dir(&dir), "not among the voters"),
        (peer("a").voters(["a", "a"]).strong_dir(&dir), "list each peer once"),
        (durable(&dir).voters(NAMES), "use `Mesh::builder`"),
    ];
    for (builder, remedy) in mistakes {
        let error = builder.start().await.unwrap_err();
        assert!(matches!(&error, StartError::Voters(text) if text.contains(remedy)), "{error}");
    }
    assert!(!dir.exists());
}

#[tokio::test]
async fn directory_is_locked_until_leave_and_keeps_its_values() {
    let dir = temp_dir();
    // A start that fails after opening the directory must unlock it.
    let failing = peer("a").voters(["a"]).strong_dir(dir.path()).queue_capacity(0);
    assert!(matches!(failing.start().await, Err(StartError::Range { .. })));

    let mesh = durable(dir.path()).start().await.unwrap();
    assert!(mesh.strong_metrics().unwrap().voter.is_some());
    let revision = numbers(&mesh).put("a", &1).await.unwrap();
    assert!(matches!(durable(dir.path()).start().await, Err(StartError::StrongDir(_))));
    mesh.leave().await;

    let renamed = durable(dir.path()).name("b").voters(["b"]).start().await.unwrap_err();
    assert!(renamed.to_string().contains("belongs to the voter \"a\""), "{renamed}");
    let mesh = durable(dir.path()).start().await.unwrap();
    numbers(&mesh).compare_and_swap("a", revision, &2).await.unwrap();
    mesh.leave().await;
}

#[tokio::test]
async fn voter_runs_until_its_last_handle_is_dropped() {
    let check = async |builder: MeshBuilder| {
        let dir = temp_dir();
        let mesh = builder.voters(["a"]).strong_dir(dir.path()).start().await.unwrap();
        let numbers = numbers(&mesh);
        drop(mesh);
        numbers.put("a", &1).await.unwrap();
        drop(numbers);
        let is_free = async || durable(dir.path()).start().await.is_ok();
        wait_until_async("the directory is unlocked", DEADLINE, is_free).await;
    };
    tokio::join!(check(peer("a")), check(Mesh::standalone("strong").name("a")));
}

#[tokio::test]
async fn leave_ends_calls_locks_and_waits() {
    let mesh = standalone().await;
    let (numbers, guard) = (numbers(&mesh), mesh.lock("job").acquire().await.unwrap());
    let waiter = tokio::spawn(mesh.lock("job").acquire());
    wait_for_waiters(&mesh, "job", 1).await;
    mesh.leave().await;
    assert!(!guard.is_held());
    soon(guard.lost()).await;
    assert_eq!(guard.release().await, Err(Error::Stopped));
    assert_eq!(soon(waiter).await.unwrap().err(), Some(Error::Stopped));
    assert_eq!(numbers.put("a", &1).await, Err(Error::Stopped));

    let unused = peer("unused").start().await.unwrap();
    unused.leave().await;
    assert_eq!(unused.strong_client().status().await, Err(Error::Stopped));
    assert_eq!(unused.strong_metrics(), None);
}

#[tokio::test]
async fn leaving_leader_hands_over_and_voters_restart_from_their_directories() {
    let mut cluster = Cluster::start().await;
    let group = status_when(&cluster.voters[0], |status| status.is_healthy).await.group;
    let mut revision = numbers(&cluster.voters[0]).put("a", &0).await.unwrap();

    // The handover may take only a second, which a loaded machine can miss.
    wait_until_async("a leader hands over", DEADLINE, async || {
        let leader = cluster.healthy().await;
        cluster.voters[leader].leave().await;
        let role = cluster.voters[leader].strong_metrics().unwrap().voter.unwrap().role;
        let survivor = numbers(&cluster.voters[(leader + 1) % 3]);
        revision = survivor.compare_and_swap("a", revision, &1).await.unwrap();
        cluster.restart(leader).await;
        role == Role::Follower
    })
    .await;

    cluster.stop().await;
    for index in 0..NAMES.len() {
        cluster.restart(index).await;
    }
    let found = numbers(&cluster.voters[2]).get("a").await.unwrap().unwrap();
    assert_eq!((found.value, found.revision), (1, revision));
    assert_eq!(status_when(&cluster.voters[0], |status| status.is_healthy).await.group, group);
    cluster.stop().await;
}

#[tokio::test]
async fn group_is_recovered_from_a_backup_or_a_surviving_directory() {
    let (cluster, dir) = (Cluster::start().await, temp_dir());
    let client = cluster.client("client").await;
    let (file, restored) = (dir.path().join("backup"), dir.path().join("restored"));
    numbers(&client).put("a", &1).await.unwrap();
    std::fs::write(&file, client.strong_client().backup(DEADLINE).await.unwrap()).unwrap();
    let revision = numbers(&client).put("a", &2).await.unwrap();
    let leader = cluster.healthy().await;
    let survivor = cluster.dir(leader);
    assert!(recover(&survivor, None, None).is_err(), "its voter is running");
    cluster.stop().await;

    assert!(recover(&restored, Some("z"), Some(&dir.path().join("missing"))).is_err());
    let from_backup = recover(&restored, Some("z"), Some(&file)).unwrap();
    let from_directory = recover(&survivor, None, None).unwrap();
    assert_eq!((&*from_backup.name, &*from_directory.name), ("z", NAMES[leader]));
    for (recovered, dir, value) in [(from_backup, restored, 1), (from_directory, survivor, 2)] {
        let builder = durable(&dir).name(&recovered.name).voters([&recovered.name]);
        let mesh = builder.start().await.unwrap();
        assert_eq!((recovered.keys, read(&numbers(&mesh), "a").await), (1, Some(value)));
        assert!(numbers(&mesh).put("a", &3).await.unwrap() > revision);
        mesh.leave().await;
    }
}

#[tokio::test]
async fn lone_voter_with_an_empty_directory_joins_the_existing_group() {
    let (cluster, dir) = (Cluster::start().await, temp_dir());
    numbers(&cluster.voters[0]).put("a", &1).await.unwrap();
    let builder = peer("d").seed(cluster.voters[0].status().addr.to_string());
    let newcomer = builder.voters(["d"]).strong_dir(dir.path()).start().await.unwrap();
    assert_eq!(read(&numbers(&newcomer), "a").await, Some(1));
    let is_standby =
        async || newcomer.strong_metrics().unwrap().voter.unwrap().role == Role::Standby;
    wait_until_async("it is a standby", DEADLINE, is_standby).await;
    tokio::join!(newcomer.leave(), cluster.stop());
}

#[tokio::test]
async fn separate_regions_have_separate_groups() {
    let start = async |region, dir: &Path, seeds: Vec<String>| {
        let builder = peer("a").region(region).separate_regions().seeds(seeds);
        builder.voters(["a"]).strong_dir(dir.join(region)).start().await.unwrap()
    };
    let dir = temp_dir();
    let east = start("east", dir.path(), Vec::new()).await;
    let west = start("west", dir.path(), vec![east.status().addr.to_string()]).await;
    // That seed never answers, so the voter waits for a peer of its own region.
    let other = peer("b").region("west").separate_regions().seed(west.status().addr.to_string());
    let _other = other.start().await.unwrap();
    numbers(&east).put("a", &1).await.unwrap();
    assert_eq!(read(&numbers(&west), "a").await, None);
    tokio::join!(east.leave(), west.leave());
}

#[tokio::test]
async fn preset_makes_only_the_listed_peers_voters() {
    let (cluster, dir) = (format!("strong-preset-{}", std::process::id()), temp_dir());
    let open = |name| weft::presets::mesh_strong::<u64>(&cluster, name, &["a"], dir.path());
    let ((voter, at_voter), (client, at_client)) = tokio::try_join!(open("a"), open("b")).unwrap();
    wait_until_async("a write succeeds", DEADLINE, async || at_client.put("n", &1).await.is_ok())
        .await;
    assert_eq!(read(&at_voter, "n").await, Some(1));
    assert_eq!(["a", "b"].map(|name| dir.path().join(name).exists()), [true, false]);
    tokio::join!(voter.leave(), client.leave());
}
