//! Snapshots that append their changes to the previous file.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::replicated::{finish, replicated_mesh, set, write};
use crate::replicated::Replicated;
use crate::sim::{PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

struct Saver {
    sim: Sim,
    peer: PeerAt,
    carts: Replicated<Vec<u8>>,
    path: PathBuf,
}

impl Saver {
    /// Saves enough data for later saves to append.
    fn new(dir: &Path) -> Self {
        let (sim, [peer], [carts]) = replicated_mesh(["a"]);
        let mut saver = Self { sim, peer, carts, path: dir.join("carts") };
        saver.set("large", &".".repeat(66_000));
        ["changed", "deleted"].into_iter().for_each(|key| saver.set(key, "old"));
        saver.save();
        saver
    }

    fn set(&mut self, key: &str, value: &str) {
        set(&mut self.sim, self.peer, &self.carts, key, value);
    }

    fn save(&mut self) -> Vec<u8> {
        let snapshot = finish(&mut self.sim, self.peer, self.carts.snapshot()).unwrap();
        assert_eq!(snapshot.write_to(&self.path).unwrap(), self.carts.len() as u64);
        fs::read(&self.path).unwrap()
    }
}

fn values(replica: &Replicated<Vec<u8>>) -> Values {
    replica.scan("").map(|(key, value)| (key, value.unwrap())).collect()
}

/// Restores a file on a peer that is alone, at the given time.
fn restore(bytes: &[u8], at: Duration) -> Option<(Sim, Replicated<Vec<u8>>)> {
    let (file, mut sim) = (tempfile::NamedTempFile::new().unwrap(), Sim::new(2));
    fs::write(&file, bytes).unwrap();
    sim.run_to(at);
    let peer = sim.start("b");
    let replica = sim.replicated_from(peer, "carts", 64 << 20, file.path()).ok()?;
    sim.run_until("the replica opens", 30 * SECOND, |_| replica.state().is_whole);
    Some((sim, replica))
}

fn restored(bytes: &[u8]) -> Option<Values> {
    restore(bytes, Duration::ZERO).map(|(_sim, replica)| values(&replica))
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn writer_that_dies_at_any_byte_leaves_the_previous_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let mut saver = Saver::new(dir.path());
    saver.set("changed", "new");
    let (before, old) = (saver.save(), values(&saver.carts));
    write(&mut saver.sim, saver.peer, saver.carts.delete("deleted")).unwrap();
    saver.set("added", "new");
    let after = saver.save();
    assert!(after.starts_with(&before) && after.len() < before.len() + 400);
    assert!(restored(&after) == Some(values(&saver.carts)));
    for len in before.len()..after.len() {
        assert!(restored(&after[..len]).as_ref() == Some(&old), "{len}");
        // After a power failure, the end of a file can be zeros.
        let zeroed = [&after[..len.min(after.len() - 9)], &[0; 64]].concat();
        assert!(restored(&zeroed).as_ref() == Some(&old), "{len}");
    }
}

#[test]
fn damage_before_the_last_trailer_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut saver = Saver::new(dir.path());
    let start = saver.save().len();
    saver.set("changed", "new");
    let (end, file) = (saver.save().len(), saver.save());
    for offset in start..end + 60 {
        let mut damaged = file.clone();
        damaged[offset] ^= 1 << (offset % 8);
        assert!(restored(&damaged).is_none(), "{offset}");
    }
}

#[test]
fn file_is_rewritten_when_it_has_doubled_or_is_not_as_it_was_left() {
    let dir = tempfile::tempdir().unwrap();
    let (mut saver, backup) = (Saver::new(dir.path()), dir.path().join("backup"));
    let old = saver.save();
    fs::hard_link(&saver.path, &backup).unwrap();
    for round in 0..40 {
        saver.set("changed", &round.to_string().repeat(5_000));
        saver.set(&round.to_string(), "new");
        match round {
            20 => fs::write(&saver.path, &old).unwrap(),
            25 => fs::remove_file(&saver.path).unwrap(),
            30 => write(&mut saver.sim, saver.peer, saver.carts.clear()).unwrap(),
            _ => {}
        }
        let file = saver.save();
        assert!(file.len() < 170_000 && restored(&file) == Some(values(&saver.carts)), "{round}");
    }
    assert!(fs::read(backup).unwrap() == old);
}

#[test]
fn values_of_earlier_sections_keep_their_deadlines() {
    let dir = tempfile::tempdir().unwrap();
    let mut saver = Saver::new(dir.path());
    let deadline = saver.sim.now() + 300 * SECOND;
    write(&mut saver.sim, saver.peer, saver.carts.set("brief", &vec![1]).ttl(300 * SECOND))
        .unwrap();
    saver.save();
    saver.sim.run_for(100 * SECOND);
    let (sim, replica) = restore(&saver.save(), saver.sim.now() + 50 * SECOND).unwrap();
    let left = replica.meta("brief").unwrap().unwrap().ends_in.unwrap();
    assert!((sim.now() + left).abs_diff(deadline) < SECOND, "{left:?}");
}

#[test]
fn fixture_of_version_5_opens() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/snapshots/appended.held");
    let expected = [("added", "new"), ("changed", "new"), ("large", &".".repeat(66_000))];
    let expected = expected.map(|(key, value)| (key.into(), value.into()));
    assert!(restored(&fs::read(path).unwrap()) == Some(expected.into()));
}
