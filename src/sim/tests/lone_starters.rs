//! A replica that starts alone after a `clear`, or whose source fails during the copy.

use std::time::Duration;

use super::replicated::{get, set, write};
use super::restarts::{open, options, pair, save, start, stop, values};
use crate::replicated::ReplicatedBuilder;
use crate::sim::Sim;
use crate::types::Raw;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn new_keys_survive_an_earlier_clear() {
    for is_restored in [false, true] {
        let file = tempfile::NamedTempFile::new().unwrap();
        let (mut sim, [(a, old), (b, healthy)]) = pair();
        ["saved", "rewritten"].iter().for_each(|key| set(&mut sim, a, &old, key, "old"));
        save(&mut sim, a, &old, file.path());
        stop(&mut sim, a);
        sim.split(&[0], &[1], true);
        sim.run_for(SECOND);
        write(&mut sim, b, healthy.clear()).unwrap();
        set(&mut sim, b, &healthy, "both", "fleet");
        let (a, lone) = open(&mut sim, options(0), is_restored.then(|| file.path()));
        ["new", "both", "rewritten"].iter().for_each(|key| set(&mut sim, a, &lone, key, "lone"));
        let written_at = lone.meta("new").unwrap().unwrap().written_at;
        sim.mend();
        sim.run_for(MINUTE);
        // A restored value may have gone into its successor, so the clear applies to that too.
        let expected = ["lone", "fleet", "", if is_restored { "" } else { "lone" }];
        for replica in [&healthy, &lone] {
            assert_eq!(values(replica, ["new", "both", "saved", "rewritten"]), expected);
            assert_eq!(replica.meta("new").unwrap().unwrap().written_at, written_at);
        }
        write(&mut sim, b, healthy.delete("new")).unwrap();
        sim.run_for(2 * MINUTE);
        assert_eq!([&healthy, &lone].map(|replica| get(replica, "new")), [None, None]);
    }
}

#[test]
fn clear_removes_only_the_fields_that_a_lone_starter_wrote_before_it() {
    let mut sim = Sim::new(1);
    let open = |sim: &mut Sim, host| {
        let peer = sim.start_with(options(host));
        let open = ReplicatedBuilder::<String>::open_maps_unsynced;
        let maps = sim.open_replicated_with(peer, "maps", Raw, open).unwrap();
        sim.run_for(20 * SECOND);
        (peer, maps)
    };
    let [(a, _first), (b, healthy)] = [0, 1].map(|host| open(&mut sim, host));
    stop(&mut sim, a);
    sim.split(&[0], &[1], true);
    let (a, lone) = open(&mut sim, 0);
    write(&mut sim, a, lone.set("ann", "before", &String::new())).unwrap();
    sim.run_for(SECOND);
    write(&mut sim, b, healthy.clear()).unwrap();
    sim.run_for(SECOND);
    write(&mut sim, a, lone.set("ann", "after", &String::new())).unwrap();
    sim.mend();
    sim.run_for(MINUTE);
    for maps in [&healthy, &lone] {
        let found = ["before", "after"].map(|field| maps.get("ann", field).unwrap().is_some());
        assert_eq!(found, [false, true]);
    }
}

#[test]
fn partial_copy_replaces_only_the_values_that_it_has() {
    for (has_opened, restarts) in [(false, false), (true, false), (false, true), (true, true)] {
        let files = [(); 2].map(|()| tempfile::NamedTempFile::new().unwrap());
        let (mut sim, [(a, _), (b, source)]) = pair();
        stop(&mut sim, a);
        let (keys, value) = (Vec::from_iter((0..200).map(|it| it.to_string())), "x".repeat(3_000));
        keys.iter().for_each(|key| set(&mut sim, b, &source, key, &value));
        save(&mut sim, b, &source, files[1].path());
        sim.run_for(MINUTE);
        sim.split(&[0], &[1], true);
        let begin = if has_opened { open } else { start };
        let (mut a, mut partial) = begin(&mut sim, options(0), None);
        sim.mend();
        sim.run_until("the copy begins", MINUTE, |_| partial.len() >= 2);
        sim.crash(b);
        sim.run_for(MINUTE);
        if restarts {
            save(&mut sim, a, &partial, files[0].path());
            stop(&mut sim, a);
            (a, partial) = open(&mut sim, options(0), Some(files[0].path()));
        }
        let (copied, missed): (Vec<_>, Vec<_>) =
            keys.iter().map(String::as_str).partition(|key| get(&partial, key).is_some());
        let keys = [copied[0], copied[1], missed[0], missed[1], "new"];
        for value in ["first", "lone"] {
            keys.iter().for_each(|key| set(&mut sim, a, &partial, key, value));
        }
        for key in [copied[1], missed[1]] {
            write(&mut sim, a, partial.delete(key)).unwrap();
        }
        assert_eq!(values(&partial, keys), ["lone", "", "lone", "", "lone"]);
        let (_, source) = open(&mut sim, options(1), Some(files[1].path()));
        sim.run_for(MINUTE);
        for replica in [&source, &partial] {
            let lengths = values(replica, keys).map(|value| value.len());
            assert_eq!(lengths, [4, 0, 3_000, 3_000, 4], "{has_opened}, {restarts}");
        }
    }
}
