//! The change feed.

use std::task::{Context, Waker};
use std::time::Duration;

use weft::extension::{ChangeKind, SetOptions, WriteBatch};
use weft::sim::{Draw, StartOptions};
use weft_test_support::seeds::long_sweep;

use crate::world::{Index, MILLISECOND, NAMESPACES, SECOND, World, degrade, noise, set};

fn random_batch(draw: &mut Draw) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for _ in 0..=draw.below(8) {
        let (namespace, key) = (draw.below(2), format!("key-{}", draw.below(60)));
        match draw.below(200) {
            0 => batch.clear(namespace),
            1..40 => batch.delete(namespace, key.as_bytes()).expect("valid key"),
            choice => {
                let value = noise(draw.bits(), if choice == 40 { 70_000 } else { 100 });
                let ttl = draw.chance(0.3).then(|| draw.time(MILLISECOND..3 * SECOND));
                let options = SetOptions { ttl, tags: &[], keeps_version: draw.chance(0.1) };
                batch.set(namespace, key.as_bytes(), &value, options).expect("valid write");
            }
        }
        if draw.chance(0.5) {
            batch.end_group();
        }
    }
    batch
}

fn values(index: &Index) -> Vec<(Vec<u8>, Vec<u8>)> {
    index.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
}

#[test]
fn index_equals_replica_through_loss_partitions_and_restarts() {
    for seed in long_sweep(0..2, 0..4) {
        // A short log leaves some repairs to anti-entropy.
        let mut world = World::with_log_age(seed, 3, Some(SECOND));
        let mut draw = Draw::new(seed);
        degrade(&mut world.sim, 0.1);
        for round in 0..600 {
            match round {
                100 | 400 => world.sim.split(&[0], &[1, 2], round == 100),
                450 => world.restart(1),
                _ => {}
            }
            let writer = &mut world.services[draw.below(3)].extension;
            if !writer.is_writing() {
                writer.write(random_batch(&mut draw));
            }
            world.tick(30 * MILLISECOND);
            for service in world.services.iter().filter(|service| !service.extension.is_writing()) {
                let mut live = service.index[round % 2].clone();
                live.retain(|_, (_, deadline)| {
                    deadline.is_none_or(|at| at > service.extension.now())
                });
                assert!(
                    round % 25 != 0 || live == service.scan(round % 2),
                    "seed {seed}, round {round}"
                );
            }
        }
        world.sim.mend();
        world.settle();
        world.run_for(25 * SECOND);
        for (service, namespace) in world.services.iter().flat_map(|s| [(s, 0), (s, 1)]) {
            let stored =
                service.replicas[namespace].scan("").map(|(key, value)| (key, value.unwrap()));
            let mut stored: Vec<_> = stored.collect();
            stored.sort();
            assert!(!stored.is_empty() && service.scans == 1, "seed {seed}");
            assert!(values(&service.index[namespace]) == stored, "seed {seed}");
            assert!(values(&world.services[0].index[namespace]) == stored, "seed {seed}");
        }
    }
}

#[test]
fn expiry_is_reported_within_100_ms() {
    let mut world = World::new(1, 1);
    for ttl in [30, 170, 410].map(Duration::from_millis) {
        let start = world.services[0].extension.now();
        world
            .write(0, set("key", b"value", SetOptions { ttl: Some(ttl), ..SetOptions::default() }));
        assert_eq!(world.services[0].index[0][&b"key"[..]].1, Some(start + ttl));
        world.run_until("the key expires", ttl + 101 * MILLISECOND, |world| {
            world.services[0].value("key").is_none()
        });
        assert!(world.services[0].extension.now() >= start + ttl);
        assert!(!world.services[0].changes.last().unwrap()[0].is_own);
    }
}

#[test]
fn clear_reports_newer_entries_again() {
    let mut world = World::new(2, 2);
    world.write(0, set("old", b"1", SetOptions::default()));
    world.run_for(10 * MILLISECOND);
    world.sim.split(&[0], &[1], true);
    let mut batch = WriteBatch::default();
    batch.clear(0);
    world.write(0, batch);
    world.run_for(10 * MILLISECOND);
    world.write(1, set("new", b"2", SetOptions::default()));
    world.sim.mend();
    world.run_until("the clear arrives", 5 * SECOND, |world| {
        world.services[1].value("old").is_none()
    });
    assert_eq!(world.services[1].value("new"), Some(&b"2"[..]));
}

#[test]
fn messages_follow_the_writes_of_their_batch() {
    let mut world = World::new(3, 2);
    let mut batch = WriteBatch::default();
    batch.publish(1, b"topic", b"news").unwrap();
    batch.set(0, b"key", b"value", SetOptions::default()).unwrap();
    world.write(0, batch);
    world.sim.publish(world.services[0].peer, NAMESPACES[0], "other", "more").try_now().unwrap();
    world.run_for(SECOND);
    let late = world.start(StartOptions::new("late"));
    world.settle();
    for (number, service) in world.services.iter().enumerate() {
        let changes = service.changes.iter().flatten().map(|change| {
            let text = match &change.kind {
                ChangeKind::Set(entry, _) => entry.key().to_vec(),
                ChangeKind::Published { key, message } => [&key[..], message].join(&b' '),
                other => panic!("unexpected {other:?}"),
            };
            (change.namespace, String::from_utf8(text).unwrap(), change.is_own)
        });
        let expected =
            [(0, "key", number == 0), (1, "topic news", number == 0), (0, "other more", false)];
        let expected =
            expected.map(|(namespace, text, is_own)| (namespace, text.to_owned(), is_own));
        assert_eq!(changes.collect::<Vec<_>>(), expected[..if number == late { 1 } else { 3 }]);
    }
}

#[test]
fn overflow_drops_changes_and_reports_lag() {
    let mut world = World::new(4, 1);
    let (mut batch, value) = (WriteBatch::default(), vec![0; 60_000]);
    batch.set(1, b"early", b"", SetOptions::default()).unwrap();
    batch.set(0, b"key", &value, SetOptions::default()).unwrap();
    world.write(0, batch);
    // Only the changes of other writers count against the limit.
    let replica = world.services[0].replicas[0].clone();
    world.services[0].is_polling = false;
    // The last of these batches exceeds 128 MiB.
    for _ in 0..38 {
        let mut write = replica.set_many([("key", &value); 60]).into_future();
        while write.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            world.run_for(MILLISECOND);
        }
    }
    world.services[0].poll();
    let service = &world.services[0];
    assert_eq!((service.scans, service.index[0].len(), service.index[1].len()), (2, 1, 1));
    assert!(service.changes.iter().flatten().count() < 100);
}

#[test]
fn horizon_advances_without_waking() {
    let mut world = World::new(5, 2);
    world.run_for(5 * SECOND);
    let before = world.services[0].extension.poll().horizon.unwrap();
    world.sim.run_for(5 * SECOND);
    let service = &mut world.services[0];
    assert!(!service.woken.0.load(std::sync::atomic::Ordering::SeqCst));
    let after = service.extension.poll().horizon.unwrap();
    assert!(before + 3 * SECOND < after && after <= service.extension.now());
}
