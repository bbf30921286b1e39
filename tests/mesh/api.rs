//! One suite that standalone, networked and simulated meshes all pass.

use std::time::{Duration, SystemTime};

use weft::sim::Sim;
use weft::watch::{Applied, RecordKind};
use weft::{Health, Load, Mesh, Raw, Watch, WatchEvent, WatchFilter};

const SECOND: Duration = Duration::from_secs(1);

/// Declares three tests for each scenario.
macro_rules! suite {
    ($($scenario:ident),*) => {$(
        mod $scenario {
            use super::*;

            #[tokio::test]
            async fn standalone() {
                $scenario(Mesh::standalone("shop").name("a").start().await.unwrap()).await;
            }

            #[tokio::test]
            async fn networked() {
                let builder = Mesh::builder("shop").name("a").bind(([127, 0, 0, 1], 0).into());
                $scenario(builder.start().await.unwrap()).await;
            }

            #[test]
            fn simulated() {
                let mut sim = Sim::new(1);
                let peer = sim.start_mesh(Mesh::builder("shop").name("a"));
                let mesh = sim.mesh(peer);
                sim.block_on($scenario(mesh));
            }
        }
    )*};
}

suite!(
    watch_delivers_every_kind_of_change,
    watch_resumes_from_its_cursor,
    watch_of_some_keys_sees_replicated_clear,
    writes_have_the_current_time,
    loader_runs_and_times_out,
    peer_is_ready_and_describes_itself
);

async fn next(watch: &mut Watch) -> Applied {
    loop {
        match watch.next().await.unwrap() {
            WatchEvent::Applied(record) => return record,
            WatchEvent::Flushed(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

async fn watch_delivers_every_kind_of_change(mesh: Mesh) {
    let users = mesh.cache_builder::<u32>("users").full_keys(true).build().unwrap();
    let carts = mesh.replicated::<String>("carts", Raw).open().await.unwrap();
    let (mut watch, mut batches) = (mesh.watch(WatchFilter::all()).await, mesh.watch_batches());
    users.invalidate("ann").await.unwrap();
    users.begin_write("bob").await.unwrap().insert(1);
    mesh.invalidate_prefix("users", "c").await.unwrap();
    mesh.publish("chat", "room", "hello").await.unwrap();
    carts.set("dan", &"tea".to_owned()).await.unwrap();
    carts.set_many([("eve", &"milk".to_owned())]).await.unwrap();
    carts.set("fay", &"x".repeat(100_000)).await.unwrap();
    for (kind, key, message_bytes) in [
        (RecordKind::Key, "ann", None),
        (RecordKind::Key, "bob", None),
        (RecordKind::Prefix, "c", None),
        (RecordKind::Message, "room", Some(5)),
        (RecordKind::Value, "dan", Some(3)),
        (RecordKind::Value, "eve", Some(4)),
    ] {
        let record = next(&mut watch).await;
        assert_eq!((record.kind, record.key.as_deref()), (kind, Some(key.as_bytes())));
        assert_eq!(record.message.map(|message| message.len()), message_bytes);
        assert!(record.local && record.origin == "a");
    }
    assert_eq!(next(&mut watch).await.key.as_deref(), Some(&b"fay"[..]));
    assert!(batches.next().await.is_some());
    assert_eq!((users.get("bob"), carts.get("dan").unwrap().as_deref()), (Some(1), Some("tea")));
    mesh.leave().await;
    while watch.next().await.is_some() {}
}

async fn watch_resumes_from_its_cursor(mesh: Mesh) {
    let mut watch = mesh.watch(WatchFilter::namespace("chat")).await;
    // More than the watch channel holds, so that the log has to serve them.
    for number in 0..5_000_u32 {
        mesh.publish("chat", number.to_be_bytes(), "").await.unwrap();
    }
    assert_eq!(next(&mut watch).await.key.unwrap(), [0; 4]);
    let filter = WatchFilter::namespace("chat").after(watch.cursor().unwrap().clone());
    let mut resumed = mesh.watch(filter).await;
    for number in 1..5_000_u32 {
        assert_eq!(next(&mut resumed).await.key.unwrap(), number.to_be_bytes());
    }
}

async fn watch_of_some_keys_sees_replicated_clear(mesh: Mesh) {
    let carts = mesh.replicated::<u64>("carts", Raw).open().await.unwrap();
    let all = || WatchFilter::namespace("carts");
    for filter in [all().key("ann"), all().prefix("a"), all().pattern("a*").unwrap()] {
        let mut watch = mesh.watch(filter).await;
        carts.set("bob", &1).await.unwrap();
        carts.clear().await.unwrap();
        carts.set("ann", &1).await.unwrap();
        assert_eq!(next(&mut watch).await.key.unwrap(), b"");
    }
}

async fn writes_have_the_current_time(mesh: Mesh) {
    let now = || SystemTime::UNIX_EPOCH + mesh.runtime().wall();
    let prices = mesh.replicated::<u64>("prices", Raw).history(10, 1 << 20).open().await.unwrap();
    let start = now() - SECOND / 100;
    prices.set("tea", &1).await.unwrap();
    let between = now();
    mesh.runtime().sleep(SECOND / 100).await;
    prices.set("tea", &2).await.unwrap();
    let history = prices.history("tea").unwrap();
    assert!(
        history.len() == 2 && history.iter().all(|past| (start..=now()).contains(&past.written_at)),
        "{history:?}"
    );
    assert_eq!([between, now()].map(|time| prices.at("tea", time).unwrap()), [Some(1), Some(2)]);
}

async fn loader_runs_and_times_out(mesh: Mesh) {
    let load = async |load: Load<usize>| {
        if load.key() == b"slow" {
            std::future::pending::<()>().await;
        }
        Ok::<_, std::io::Error>(load.key().len())
    };
    let lengths =
        mesh.cache_builder::<usize>("lengths").loader(load).hard_timeout(SECOND).build().unwrap();
    assert_eq!(lengths.fetch("abc").await.unwrap(), 3);
    assert!(matches!(lengths.fetch("slow").await, Err(weft::FetchError::TimedOut { .. })));
}

async fn peer_is_ready_and_describes_itself(mesh: Mesh) {
    assert!(mesh.ready().await);
    let status = mesh.status();
    assert_eq!((&*status.name, &*status.cluster, status.running), ("a", "shop", true));
    assert_eq!(mesh.health().status, Health::Healthy);
    assert_eq!(mesh.inspector().summary("a", false).await.unwrap().name, "a");
    assert_eq!(mesh.leave().await.writes_under_way, 0);
    assert!(mesh.gates().iter().any(|gate| gate.name == "staying" && !gate.open));
}
