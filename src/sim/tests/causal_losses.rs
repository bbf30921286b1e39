//! A causal write stays until something that has seen it replaces it, and then never returns.

use std::time::Duration;

use super::replicated::{set, write};
use super::siblings::{Builder, SETTLE, causal_mesh, clock, open, values};
use crate::VectorClock;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn deadline_belongs_to_its_sibling() {
    // Large siblings are copied in fragments.
    for (is_expiring_first, len) in [(false, 1), (true, 1), (false, 3_000), (true, 3_000)] {
        let (mut sim, peers, replicas) = causal_mesh::<2>(Builder::causal);
        sim.split(&[0], &[1], true);
        let [lasting, expiring] = ["l", "e"].map(|letter| letter.repeat(len));
        for side in 0..2 {
            let set = |value: &str| replicas[side].set("ann", &value.into());
            let expires = is_expiring_first == (side == 0);
            let call = if expires { set(&expiring).ttl(30 * SECOND) } else { set(&lasting) };
            write(&mut sim, peers[side], call).unwrap();
            sim.run_for(SECOND);
        }
        sim.mend();
        let joiner = sim.start("joiner");
        let copy = open(&mut sim, joiner, Builder::causal);
        sim.run_for(20 * SECOND);
        let all = || replicas.iter().chain([&copy]);
        assert!(all().all(|replica| values(replica).len() == 2));
        sim.run_for(10 * SECOND);
        assert!(all().all(|replica| values(replica) == [lasting.as_str()]));
        sim.run_for(SETTLE);
        assert!(all().all(|replica| values(replica) == [lasting.as_str()]));
    }
}

#[test]
fn write_that_a_clock_names_before_it_arrives_never_appears() {
    for change in ["delete", "overwrite and delete", "overwrite and expire"] {
        let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
        sim.split(&[0], &[1], true);
        set(&mut sim, a, &replicas[0], "ann", "first");
        // As a client of the HTTP API passes it.
        let read: VectorClock = clock(&replicas[0]).to_string().parse().unwrap();
        let second = || replicas[1].set("ann", &b"second".to_vec()).after(&read);
        let calls = match change {
            "delete" => vec![replicas[1].delete("ann").after(&read)],
            "overwrite and delete" => vec![second(), replicas[1].delete("ann")],
            _ => vec![second().ttl(SECOND)],
        };
        calls.into_iter().for_each(|call| write(&mut sim, b, call).unwrap());
        sim.run_for(2 * SECOND);
        sim.mend();
        sim.run_for(SETTLE);
        assert!(replicas.iter().all(|replica| replica.is_empty()), "{change}");
    }
}

#[test]
fn clock_that_was_not_read_from_the_key_is_refused() {
    let (mut sim, [a], [replica]) = causal_mesh(Builder::causal);
    set(&mut sim, a, &replica, "ann", "first");
    set(&mut sim, a, &replica, "bob", "other");
    let (own, other) = (clock(&replica), replica.get_with_clock("bob").unwrap().unwrap().1);
    let (actor, counter) = own.iter().next().unwrap();
    let with = |entry| {
        let mut clock = own.clone();
        clock.extend([entry]);
        clock
    };
    let mut both = own.clone();
    both.merge(&other);
    let ahead = counter + (80_000_000 << 16);
    let bare = other.iter().collect();
    for bad in [other, both, bare, with((actor, ahead)), with((!actor, ahead)), with((1, u64::MAX))]
    {
        for call in [replica.set("ann", &b"next".to_vec()), replica.delete("ann")] {
            let refused = write(&mut sim, a, call.after(&bad)).unwrap_err();
            assert!(refused.to_string().contains("read the key again"), "{bad}: {refused}");
        }
    }
    assert_eq!(values(&replica), ["first"]);

    // An earlier release returns only the entries.
    let written_at = replica.meta("ann").unwrap().unwrap().written_at;
    let next = replica.set("ann", &b"next".to_vec()).after(&own.iter().collect());
    write(&mut sim, a, next).unwrap();
    assert_eq!(values(&replica), ["next"]);
    assert!(replica.meta("ann").unwrap().unwrap().written_at < written_at + SECOND);
}

#[test]
fn clear_keeps_the_writes_that_it_has_not_seen() {
    let (mut sim, [a, b], replicas) = causal_mesh(Builder::causal);
    write(&mut sim, a, replicas[0].set("bob", &b"seen".to_vec()).acked(1)).unwrap();
    sim.set_calendar_wrong(a, 3_600 * SECOND, false);
    sim.split(&[0], &[1], true);
    write(&mut sim, a, replicas[0].clear()).unwrap();
    sim.run_for(SECOND);
    set(&mut sim, b, &replicas[1], "ann", "unseen");
    sim.mend();
    sim.run_for(SETTLE);
    assert!(replicas.iter().all(|replica| replica.len() == 1 && values(replica) == ["unseen"]));
}
