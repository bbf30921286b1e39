//! Channels between extensions: discovery, order, loss and resets.

use std::task::Waker;

use weft::extension::{After, Event, MESSAGE_BYTES_MAX};
use weft::sim::{Draw, StartOptions};
use weft_test_support::seeds::{long_sweep, sweep};

use crate::world::{MILLISECOND, NAME, SECOND, World, degrade, noise};

#[test]
fn messages_arrive_in_order_exactly_once_at_20_percent_loss() {
    for seed in sweep(0..3) {
        let (mut world, mut draw) = (World::new(seed, 2), Draw::new(seed));
        degrade(&mut world.sim, 0.2);
        let mut sent = [Vec::new(), Vec::new()];
        for number in 0..2_000 {
            let len = if number % 200 == 0 { 400_000 } else { draw.below(300) };
            let (from, message) = (draw.below(2), noise(number, len));
            world.send(from, 1 - from, &message, After::Nothing);
            sent[1 - from].push(message);
        }
        // About 2 MB in each direction.
        world.run_until("all messages arrive", 500 * MILLISECOND, |world| {
            (0..2).all(|to| world.services[to].messages.len() >= sent[to].len())
        });
        world.run_for(100 * MILLISECOND);
        for (service, sent) in world.services.iter().zip(&sent) {
            assert!(service.messages.iter().map(|received| &received.message).eq(sent));
            assert_eq!(service.events.len(), 1);
        }
    }
}

/// Each message has the number of events that its sender had seen, and a counter that restarts with
/// every event. A receiver must get counters 0, 1, 2 and so on between two events of its own.
#[test]
fn every_loss_is_reported_on_both_sides() {
    const SEEDS: std::ops::Range<u64> = 0..6;
    let (seeds, mut interruptions) = (long_sweep(0..2, SEEDS), 0);
    for seed in seeds.clone() {
        let (mut world, mut draw) = (World::new(seed, 2), Draw::new(seed));
        degrade(&mut world.sim, 0.1);
        let mut next = [(0, 0_u32); 2];
        for round in 0..3_000 {
            if round % 300 == 0 && round < 2_500 {
                let from = draw.below(2);
                world.sim.cut(from, 1 - from, draw.chance(0.5));
            } else if round == 2_500 {
                world.sim.mend();
                world.run_for(60 * SECOND);
            }
            for (from, next) in next.iter_mut().enumerate() {
                let events = u32::try_from(world.services[from].events.len()).unwrap();
                *next = if events == next.0 { (events, next.1 + 1) } else { (events, 0) };
                let message = [next.0.to_be_bytes(), next.1.to_be_bytes()].concat();
                world.send(from, 1 - from, &message, After::Nothing);
            }
            world.tick(20 * MILLISECOND);
        }
        for (to, service) in world.services.iter().enumerate() {
            let mut last = (0, 0);
            for run in service.messages.chunk_by(|a, b| a.events_before == b.events_before) {
                let epoch = u32::from_be_bytes(run[0].message[..4].try_into().unwrap());
                assert!(epoch > last.0, "seed {seed}: the sender was not told");
                for (counter, received) in (0_u32..).zip(run) {
                    let expected = [epoch.to_be_bytes(), counter.to_be_bytes()].concat();
                    assert_eq!(received.message, expected, "seed {seed}");
                    last = (epoch, counter);
                }
            }
            assert_eq!(last, next[1 - to], "seed {seed}: the channel should recover");
            interruptions += service.events.len() - 1;
        }
    }
    assert!(interruptions > 10 || seeds != SEEDS, "only {interruptions} interruptions");
}

#[test]
fn small_messages_share_packets_and_idle_channels_are_silent() {
    let mut world = World::new(1, 2);
    world.run_for(20 * SECOND);
    let packets_during = |world: &mut World, time| {
        let before = world.sim.sent_by(0);
        world.run_for(time);
        world.sim.sent_by(0) - before
    };
    (0..1_000).for_each(|_| world.send(0, 1, &[7; 20], After::Nothing));
    assert!(packets_during(&mut world, 5 * MILLISECOND) < 30);
    assert_eq!(world.services[1].messages.len(), 1_000);
    let with_channel = packets_during(&mut world, 60 * SECOND);
    let _replicas: Vec<_> = world.services.drain(..).map(|service| service.replicas).collect();
    world.run_for(5 * SECOND);
    assert!(with_channel <= packets_during(&mut world, 60 * SECOND) + 10);
}

#[test]
fn discovery_ends_on_refusal_or_after_three_silent_seconds() {
    let mut world = World::new(2, 3);
    let plain = world.sim.start("plain");
    world.run_until("membership converges", 5 * SECOND, |world| world.sim.agree());
    world.run_for(300 * MILLISECOND);
    assert!(world.services.iter().all(|s| !s.state.is_discovering && s.events.len() == 2));

    // The others vouch for the member that does not answer, but relay nothing.
    world.sim.live().collect::<Vec<_>>().into_iter().for_each(|peer| world.sim.stop_relaying(peer));
    world.sim.cut(0, 3, true);
    let mut other = world.sim.extension(plain, NAME, Waker::noop().clone());
    world.run_for(2_900 * MILLISECOND);
    let update = other.poll();
    assert!(update.is_discovering && update.events.len() == 2);
    world.run_for(300 * MILLISECOND);
    assert!(!other.poll().is_discovering);
    world.sim.mend();
    world.run_for(6 * SECOND);
    assert_eq!(other.poll().events, [Event::Up { member: world.id(0), name: "peer-0".into() }]);
    assert!(world.services[0].is_up(other.id()));
}

#[test]
fn silent_live_member_stays_up_and_loses_nothing() {
    let mut world = World::new(3, 3);
    world.sim.live().collect::<Vec<_>>().into_iter().for_each(|peer| world.sim.stop_relaying(peer));
    world.sim.split(&[0], &[1], true);
    world.send(0, 1, &noise(0, 50_000), After::Nothing);
    world.run_for(15 * SECOND);
    world.sim.mend();
    world.run_until("the message arrives", 2 * SECOND, |world| {
        world.services[1].messages.len() == 1
    });
    assert!(world.services[1].messages[0].message == noise(0, 50_000));
    assert!(world.services.iter().all(|service| service.events.len() == 2));
}

#[test]
fn message_crosses_a_path_that_has_narrowed() {
    let mut world = World::new(4, 2);
    world.sim.narrow(0, 1, 600);
    world.send(0, 1, &noise(0, 200_000), After::Nothing);
    world.run_until("the message arrives", 2 * SECOND, |world| {
        world.services[1].messages.len() == 1
    });
    assert!(world.services[1].messages[0].message == noise(0, 200_000));
}

#[test]
fn crash_restart_and_drop_are_reported_as_down() {
    let mut world = World::new(5, 4);
    let [crashed, restarted, dropped] = [1, 2, 3].map(|number| world.id(number));
    degrade(&mut world.sim, 0.1);
    let peer = world.services.pop().unwrap().peer;
    world.run_until("the drop is noticed", SECOND, |world| !world.services[0].is_up(dropped));
    let mut reopened = world.sim.extension(peer, NAME, Waker::noop().clone());
    world.run_until("it is up again", SECOND, |world| world.services[0].is_up(dropped));
    world.sim.crash(world.services[1].peer);
    world.restart(2);
    world.run_until("both are down", 30 * SECOND, |world| {
        let service = &world.services[0];
        !service.is_up(crashed) && !service.is_up(restarted) && service.is_up(world.id(2))
    });
    assert!(world.services[1].state.is_stopped && !reopened.poll().is_stopped);
    assert_eq!(world.services[0].events.len(), 8);
}

#[test]
fn name_conflict_changes_the_id() {
    let mut world = World::new(6, 2);
    world.start(StartOptions::new("peer-1"));
    let before = [world.id(1), world.id(2)];
    world.run_for(30 * SECOND);
    world.settle();
    assert_ne!([world.id(1), world.id(2)], before);
    world.send(1, 2, b"hello", After::AllWrites);
    world.run_for(SECOND);
    assert_eq!(world.services[2].messages[0].from, world.id(1));
}

#[test]
fn oversized_message_resets_both_sides() {
    let mut world = World::new(7, 2);
    let to = world.id(1);
    world.services[0].extension.send(to, vec![0; MESSAGE_BYTES_MAX + 1], After::Nothing);
    world.sim.run_for(10 * MILLISECOND);
    world.send(0, 1, b"sent before the reset was seen", After::Nothing);
    world.run_for(10 * MILLISECOND);
    world.send(0, 1, b"afresh", After::Nothing);
    world.run_for(10 * MILLISECOND);
    assert_eq!(world.services[0].events[1..], [Event::Reset(to)]);
    assert_eq!(world.services[1].events[1..], [Event::Reset(world.id(0))]);
    let [received] = &world.services[1].messages[..] else { panic!("expected one message") };
    assert_eq!(received.message, b"afresh");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn full_inbox_holds_messages_back_until_it_is_polled() {
    let mut world = World::new(8, 2);
    world.services[1].is_polling = false;
    let to = world.id(1);
    world.services[0].extension.send(to, vec![7; MESSAGE_BYTES_MAX], After::AllWrites);
    world.send(0, 1, b"next", After::Nothing);
    world.run_for(2 * SECOND);
    world.services[1].poll();
    assert_eq!(world.services[1].messages.len(), 1);
    assert_eq!(world.services[1].messages[0].message.len(), MESSAGE_BYTES_MAX);
    world.services[1].is_polling = true;
    world.tick(MILLISECOND);
    assert_eq!((world.services[1].messages.len(), world.services[1].events.len()), (2, 1));
}
