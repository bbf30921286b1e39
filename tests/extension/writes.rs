//! Batched writes.

use std::task::{Context, Waker};

use weft::PublishError;
use weft::extension::{
    After, ChangeKind, ENTRY_BYTES_MAX, HIDDEN_TAG, KEY_BYTES_MAX, PUBLISH_BYTES_MAX, SetOptions,
    TTL_MAX, WriteBatch,
};
use weft::replicated::ReplicatedError;
use weft::sim::StartOptions;

use crate::world::{MILLISECOND, SECOND, World, degrade, noise, set};

const PLAIN: SetOptions<'_> = SetOptions { ttl: None, tags: &[], keeps_version: false };
const EXTEND: SetOptions<'_> = SetOptions { ttl: Some(TTL_MAX), tags: &[], keeps_version: true };

/// Returns a batch of `count` keys, which exceeds the send window from about 5,000 on.
fn numbered(count: u64) -> WriteBatch {
    let mut batch = WriteBatch::default();
    for number in 0..count {
        batch.set(0, &number.to_be_bytes(), &noise(number, 200), PLAIN).expect("valid write");
    }
    batch
}

#[test]
fn large_batch_is_applied_in_order_beyond_the_size_limit() {
    let mut world = World::new(1, 2);
    let mut batch = WriteBatch::default();
    for number in 0..20_000_u64 {
        let len = if number % 9_000 == 7 { ENTRY_BYTES_MAX - 8 } else { 20 };
        let namespace = usize::from(number % 100 == 0);
        batch.set(namespace, &number.to_be_bytes(), &noise(number, len), PLAIN).unwrap();
    }
    world.write(0, batch);
    let [changes] = &world.services[0].changes[..] else { panic!("expected one update") };
    assert_eq!(changes.len(), 20_000);
    for (number, change) in (0_u64..).zip(changes) {
        let ChangeKind::Set(entry, None) = &change.kind else { panic!("unexpected {change:?}") };
        assert!(change.is_own && entry.key() == number.to_be_bytes(), "{number}: {change:?}");
    }
    world.run_until("the batch replicates", SECOND, |world| {
        world.services[1].index[0].len() == 19_800
    });
    assert!(world.services[0].index == world.services[1].index);
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn own_changes_do_not_overflow_the_feed() {
    let mut world = World::new(1, 1);
    let (scans, value, mut batch) =
        (world.services[0].scans, vec![0; 60_000], WriteBatch::default());
    // More than the 128 MiB that the feed holds of other changes.
    (0..2_300).for_each(|_| batch.set(0, b"key", &value, PLAIN).unwrap());
    world.write(0, batch);
    assert_eq!((world.services[0].scans, world.services[0].changes.concat().len()), (scans, 2_300));
}

#[test]
fn changes_and_causal_messages_are_withheld_while_writing() {
    let mut world = World::new(2, 2);
    world.sim.delay(0, 1, 50 * MILLISECOND);
    world.services[0].extension.write(numbered(20_000));
    world.write(1, set("remote", b"", PLAIN));
    world.send(1, 0, b"free", After::Nothing);
    world.send(1, 0, b"causal", After::OwnWrites);
    world.send(1, 0, b"behind", After::Nothing);
    world.run_for(20 * MILLISECOND);
    let service = &world.services[0];
    assert!(service.extension.is_writing() && service.changes.is_empty());
    assert_eq!(service.messages.len(), 1);
    world.settle();
    let keys: Vec<_> = world.services[0].messages.iter().map(|received| received.keys).collect();
    assert_eq!(keys, [0, 20_001, 20_001]);
    assert_eq!(world.services[0].changes[0].iter().filter(|change| !change.is_own).count(), 1);
}

#[test]
fn groups_arrive_in_one_update() {
    let runs = [3, 4, 5].map(update_sizes_under_loss);
    // A lost first packet can hold back all groups, so that they arrive together.
    assert!(runs.iter().any(|sizes| sizes.len() > 2), "{runs:?}");
    assert!(runs.iter().flatten().all(|size| size % 20 == 0), "{runs:?}");
}

fn update_sizes_under_loss(seed: u64) -> Vec<usize> {
    let mut world = World::new(seed, 2);
    degrade(&mut world.sim, 0.1);
    let mut batch = WriteBatch::default();
    for number in 0..1_000_u64 {
        batch.set(0, &number.to_be_bytes(), &noise(number, 200), PLAIN).expect("a valid entry");
        if number % 20 == 19 {
            batch.end_group();
        }
    }
    world.write(0, batch);
    // Polls between the packets, so that a partial group would show.
    (0..500).for_each(|_| world.tick(SECOND / 50_000));
    world.run_until("all groups arrive", 5 * SECOND, |world| {
        world.services[1].index[0].len() == 1_000
    });
    world.services[1].changes.iter().map(Vec::len).collect()
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn group_beyond_the_limit_of_the_feed_arrives_in_one_update() {
    const WRITES: usize = 270_000;
    let (mut world, mut batch) = (World::new(1, 2), WriteBatch::default());
    for number in 0..WRITES {
        batch.set(0, &(number % 100).to_le_bytes(), b"", SetOptions::default()).unwrap();
    }
    batch.end_group();
    world.services[0].extension.write(batch);
    world.run_until("the group arrives", 60 * SECOND, |world| {
        !world.services[1].index[0].is_empty()
    });
    let follower = &world.services[1];
    assert_eq!((follower.changes[0].len(), follower.scans), (WRITES, 1));
}

#[test]
fn largest_group_fits_in_a_wire_batch() {
    let mut world = World::new(4, 2);
    let mut batch = WriteBatch::default();
    for number in 0..256 {
        batch.set(0, &noise(number, 8), &noise(number, 215), PLAIN).unwrap();
    }
    assert_eq!(batch.bytes(), 60 << 10);
    world.write(0, batch);
    world.run_until("the group arrives", SECOND, |world| world.services[1].index[0].len() == 256);
    assert_eq!(world.sim.node(world.services[0].peer).stats().batches_issued, 1);
}

#[test]
fn concurrent_delete_beats_a_later_write_that_keeps_its_version() {
    for (options, expected) in [(EXTEND, None), (PLAIN, Some(&b"in"[..]))] {
        let mut world = World::new(5, 2);
        world.write(0, set("session", b"in", PLAIN));
        world.run_for(10 * MILLISECOND);
        world.sim.split(&[0], &[1], true);
        let mut logout = WriteBatch::default();
        logout.delete(0, b"session").unwrap();
        world.write(1, logout);
        world.run_for(10 * MILLISECOND);
        world.write(0, set("session", b"in", options));
        world.sim.mend();
        world.run_for(3 * SECOND);
        assert!(world.services.iter().all(|service| service.value("session") == expected));
    }
}

#[test]
fn kept_versions_supersede_earlier_writes_of_the_batch() {
    let mut world = World::new(6, 2);
    let mut batch = set("cleared", b"old", PLAIN);
    batch.clear(0);
    batch.set(0, b"cleared", b"new", EXTEND).unwrap();
    world.write(0, batch);
    // More than 256 versions, so that one would have the mark of a kept deadline.
    let mut batch = set("key", b"first", PLAIN);
    batch.delete(0, b"key").unwrap();
    for number in 0..600_u32 {
        let ttl = Some(100 * SECOND + number * MILLISECOND);
        batch.set(0, b"key", &number.to_be_bytes(), SetOptions { ttl, ..EXTEND }).unwrap();
    }
    let start = world.services[0].extension.now();
    world.write(0, batch);
    for (number, change) in (0..).zip(&world.services[0].changes[1][2..]) {
        let expected = start + 100 * SECOND + number * MILLISECOND;
        assert!(matches!(change.kind, ChangeKind::Set(_, Some(at)) if at == expected), "{number}");
    }
    world.run_for(SECOND);
    for service in &world.services {
        assert_eq!(service.value("key"), Some(&599_u32.to_be_bytes()[..]));
        assert_eq!(service.value("cleared"), Some(&b"new"[..]));
    }
}

#[test]
fn batch_waits_until_the_replica_accepts_values() {
    let mut world = World::new(7, 1);
    let late = world.start(StartOptions::new("late"));
    world.write(late, set("key", b"value", PLAIN));
    world.run_for(SECOND);
    assert!(world.services.iter().all(|service| service.value("key").is_some()));
}

#[test]
fn leaving_peer_finishes_its_batch() {
    let mut world = World::new(8, 2);
    world.services[0].extension.write(numbered(10_000));
    world.sim.leave(world.services[0].peer);
    world.run_until("the peer stops", 3 * SECOND, |world| world.services[0].state.is_stopped);
    assert!(!world.services[0].extension.is_writing());
    assert_eq!(world.services[1].index[0].len(), 10_000);
}

#[test]
fn acknowledgements_cover_records_around_a_batch() {
    let mut world = World::new(9, 2);
    world.write(0, numbered(100));
    world.run_for(SECOND);
    world.sim.split(&[0], &[1], true);
    world.write(0, set("key", b"value", PLAIN));
    let mut acked = Box::pin(world.sim.acked(world.services[0].peer, 1).into_future());
    let mut poll = || acked.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert!(poll().is_pending());
    world.run_for(300 * MILLISECOND);
    assert!(poll().is_pending());
    world.sim.mend();
    world.run_for(SECOND);
    assert!(matches!(poll(), std::task::Poll::Ready(Ok(_))));
}

#[test]
fn hidden_entries_are_visible_only_to_extensions() {
    let mut world = World::new(10, 1);
    let mut batch = set("plain", b"1", PLAIN);
    batch.set(0, b"hidden", b"2", SetOptions { tags: &[b"kind", HIDDEN_TAG], ..PLAIN }).unwrap();
    world.write(0, batch);
    let service = &world.services[0];
    let ChangeKind::Set(entry, _) = &service.changes[0][1].kind else { panic!("expected a value") };
    assert_eq!(entry.tags().collect::<Vec<_>>(), [b"kind", HIDDEN_TAG]);
    assert_eq!(service.scan(0).len(), 2);
    let replica = &service.replicas[0];
    assert!(matches!(replica.get("hidden"), Err(ReplicatedError::Decode(_))));
    assert!(matches!(replica.with("hidden", Vec::len), Err(ReplicatedError::Decode(_))));
    assert_eq!(replica.scan("").map(|(key, _)| key).collect::<Vec<_>>(), [b"plain"]);
}

#[test]
fn invalid_writes_leave_the_batch_unchanged() {
    let (mut batch, bytes) = (WriteBatch::default(), vec![0; ENTRY_BYTES_MAX]);
    let long_key = &bytes[..=KEY_BYTES_MAX];
    let long_ttl = SetOptions { ttl: Some(TTL_MAX + MILLISECOND), ..PLAIN };
    assert!(matches!(batch.delete(0, long_key), Err(ReplicatedError::KeyLength { .. })));
    assert!(matches!(batch.set(0, b"k", &bytes, PLAIN), Err(ReplicatedError::TooLong { .. })));
    assert!(matches!(batch.set(0, b"k", b"", long_ttl), Err(ReplicatedError::Ttl { .. })));
    for tags in [&[&b""[..]][..], &[&b"tag"[..]; 65]] {
        let result = batch.set(0, b"k", b"", SetOptions { tags, ..PLAIN });
        assert!(matches!(result, Err(ReplicatedError::Publish(_))));
    }
    let result = batch.publish(0, b"k", &bytes[..PUBLISH_BYTES_MAX]);
    assert!(matches!(result, Err(PublishError::MessageTooLong { .. })));
    assert!(batch.is_empty());
    batch.publish(0, b"", &bytes[..PUBLISH_BYTES_MAX]).unwrap();
}
