//! Causal delivery: a message arrives no earlier than the writes that it follows.

use std::time::Duration;

use weft::extension::{After, Event, SetOptions};
use weft::sim::StartOptions;

use crate::world::{MILLISECOND, SECOND, World, degrade, noise, set};

/// Peer 0 adds keys, and `sender` tells peer 2 how many it has. Returns the number of messages that
/// reached peer 2 before that many keys.
fn early_messages(sender: usize, after: After) -> usize {
    let mut world = World::new(1, 3);
    degrade(&mut world.sim, 0.15);
    for number in 0..300 {
        world.write(0, set(&format!("key-{number}"), &noise(number, 900), SetOptions::default()));
        // Keys beyond a gap are not covered.
        let has_key =
            |number: &usize| world.services[sender].value(&format!("key-{number}")).is_some();
        let keys = (0..).take_while(has_key).count();
        world.send(sender, 2, &keys.to_be_bytes(), after);
    }
    world.run_until("all messages arrive", 5 * SECOND, |world| {
        world.services[2].messages.len() == 300
    });
    let messages = world.services[2].messages.iter();
    messages.filter(|received| received.keys.to_be_bytes()[..] < received.message[..]).count()
}

#[test]
fn own_writes_precede_the_message() {
    assert_eq!(early_messages(0, After::OwnWrites), 0);
}

#[test]
fn all_writes_precede_the_message() {
    assert_eq!(early_messages(1, After::AllWrites), 0);
}

#[test]
fn checker_detects_a_sender_that_omits_dependencies() {
    assert!(early_messages(0, After::Nothing) > 0);
    assert!(early_messages(1, After::OwnWrites) > 0);
}

/// Sends a message after all writes in each direction, and expects prompt delivery.
#[track_caller]
fn assert_prompt(world: &mut World, (a, b): (usize, usize), keys: usize, case: &str) {
    world.run_until("the channel is up", 60 * SECOND, |world| {
        world.services[a].is_up(world.id(b)) && world.services[b].is_up(world.id(a))
    });
    world.send(a, b, b"", After::AllWrites);
    world.send(b, a, b"", After::AllWrites);
    world.run_until(case, 2 * SECOND, |world| {
        [a, b].iter().all(|&number| world.services[number].messages.len() == 1)
    });
    let received = &world.services[b].messages[0];
    assert!(received.keys >= keys || received.was_recovering, "{case}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn all_writes_is_prompt_at_a_peer_that_joins_after_the_publisher_has_gone() {
    for has_crashed in [true, false] {
        for delay_ms in [0, 300, 2_000, 4_500, 5_500, 6_500, 8_000, 9_500, 11_000, 15_000, 40_000] {
            // A joining peer pulls a short stream, and adopts a long one at its head.
            let (mut world, keys) =
                (World::new(delay_ms, 3), if delay_ms % 1_000 == 0 { 10 } else { 4_200 });
            let mut batch = set("first", b"", SetOptions::default());
            for number in 1..keys {
                batch.set(0, &usize::to_be_bytes(number), b"", SetOptions::default()).unwrap();
            }
            world.write(2, batch);
            world.run_for(50 * MILLISECOND);
            let publisher = world.services[2].peer;
            if has_crashed {
                world.sim.crash(publisher)
            } else {
                world.sim.leave(publisher)
            }
            world.tick(Duration::from_millis(delay_ms));
            let late = world.start(StartOptions::new("late"));
            assert_prompt(&mut world, (0, late), keys, &format!("{has_crashed}, {delay_ms} ms"));
        }
    }
}

#[test]
fn all_writes_is_prompt_after_a_partition_heals() {
    for (seed, log_age) in [(0, None), (1, None), (2, Some(SECOND)), (3, Some(SECOND))] {
        let mut world = World::with_log_age(seed, 4, log_age);
        world.sim.split(&[0, 1], &[2, 3], true);
        (0..4).for_each(|n| world.write(n, set(&format!("key-{n}"), b"", SetOptions::default())));
        if seed % 2 == 1 {
            world.run_for(SECOND);
            world.sim.crash(world.services[1].peer);
        }
        world.run_for(30 * SECOND);
        assert!(!world.services[0].is_up(world.id(2)));
        world.sim.mend();
        assert_prompt(&mut world, (0, 2), 4, &format!("seed {seed}"));
        // No log has the records of the crashed peer in the last case, so nothing was flushed.
        assert!(seed != 3 || world.services[2].messages[0].keys == 4);
    }
}

#[test]
fn message_that_is_blocked_for_five_seconds_resets_the_channel() {
    let mut world = World::new(2, 2);
    // The path carries the message, but no packet that is large enough for the write.
    world.sim.narrow(0, 1, 300);
    world.write(0, set("key", &noise(0, 5_000), SetOptions::default()));
    world.send(0, 1, b"blocked", After::OwnWrites);
    world.run_for(4_900 * MILLISECOND);
    assert_eq!(world.services[1].events.len(), 1);
    world.run_for(200 * MILLISECOND);
    assert_eq!(world.services[0].events[1..], [Event::Reset(world.id(1))]);
    assert_eq!(world.services[1].events[1..], [Event::Reset(world.id(0))]);
    assert!(world.services[1].messages.is_empty());
}
