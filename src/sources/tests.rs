//! Simulates rosters and their gossip in virtual time, and checks their findings from outside.

use weft_proto::rng::Rng;
use weft_test_support::seeds::sweep;

use super::entries::ENTRIES_MAX;
use super::*;

const PEERS: usize = 4;
const NAMES: [&str; PEERS] = ["a", "b", "c", "d"];
const NONE_OUTDATED: &BTreeSet<&str> = &BTreeSet::new();

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    /// A peer keeps an entry without a follower to itself.
    DoesNotRepeat,
    /// A peer keeps a retirement to itself.
    RetiresLocally,
    /// A peer's file keeps the first entry that it saved.
    SavesOnce,
    /// Only the oldest peers repeat a restored entry.
    RestoresSilently,
    /// A peer takes the metadata of an earlier process for that of the member with its name.
    TrustsOutdated,
}

#[derive(Default)]
struct Peer {
    roster: SourceRoster,
    boot: u64,
    /// The mapping that it follows.
    mapping: Option<u64>,
    /// Its copy of each peer's metadata, including its own.
    facts: [Facts; PEERS],
    /// The peers that have restarted since those copies were made.
    outdated: BTreeSet<&'static str>,
}

fn codes(roster: &SourceRoster) -> Vec<&str> {
    roster.findings().iter().map(|finding| &*finding.code).collect()
}

/// Restarts single peers with random mappings or none, restarts all peers, and retires findings.
/// Returns the first wrong report.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<(), String> {
    let (mut rng, mut now, mut peers) = (Rng::new(seed), Instant::ZERO, <[Peer; PEERS]>::default());
    // The mapping that the operator expects to be followed.
    let mut wanted = None;
    // The first peer's file is current, the second one's is often outdated, and the others have none.
    let mut files = <[Entries; PEERS]>::default();
    // The metadata of the last follower with each name, which others keep while that name is down.
    let mut last_followers = <[Facts; PEERS]>::default();
    for step in 1..=30 {
        let at = rng.below(PEERS);
        let remedy = peers[at].roster.findings().first().map(|finding| finding.remedy.clone());
        let name = remedy.iter().flat_map(|it| it.split([' ', '`'])).find(|it| is_source_name(it));
        let restart = |at: usize, boot| {
            let mut roster = SourceRoster::restore(now, files[at].clone());
            roster.restored_at.retain(|_, _| bug != Some(Bug::RestoresSilently));
            Peer { roster, boot, ..Peer::default() }
        };
        let retired = name.filter(|_| rng.below(3) == 0);
        let is_confirmed = |peers: &[Peer], name| {
            (0..PEERS).any(|other| other != at && has_retired(&peers[at].facts[other], name))
        };
        if let Some(name) = retired {
            assert!(bug.is_some() || !is_confirmed(&peers, name), "confirmed too early");
            assert!(peers[at].roster.retire(name));
            wanted = peers.iter().find_map(|peer| peer.mapping);
        } else if rng.below(6) == 0 {
            peers = std::array::from_fn(|it| restart(it, step * 10 + ((at + it) % PEERS) as u64));
        } else {
            let mapping = [Some(1), Some(2), None, None, None][rng.below(5)];
            peers[at] = Peer { mapping, ..restart(at, step * 10) };
            peers[at].facts[at]
                .extend(mapping.map(|it| announcement(7, step * 1_000, it, "users")));
            wanted = mapping.or(wanted);
            for other in (0..PEERS).filter(|&it| it != at) {
                peers[other].facts[at].extend(last_followers[at].clone());
                peers[other]
                    .outdated
                    .extend((bug != Some(Bug::TrustsOutdated)).then_some(NAMES[at]));
            }
            if mapping.is_some() {
                last_followers[at] = peers[at].facts[at].clone();
            }
        }
        for second in 0..30 {
            now += Duration::from_secs(1);
            for to in 0..PEERS {
                for from in (0..PEERS).filter(|_| second > 8 || rng.below(3) == 0) {
                    peers[to].facts[from] = peers[from].facts[from].clone();
                    peers[to].outdated.remove(NAMES[from]);
                }
                let older = peers.iter().filter(|it| it.boot < peers[to].boot).count();
                let Peer { roster, facts, outdated, .. } = &mut peers[to];
                let mut changed =
                    roster.update(now, older < 2, NAMES.into_iter().zip(&*facts), outdated);
                changed.retain(|_, value| match bug {
                    Some(Bug::DoesNotRepeat) => !value.starts_with(EXPECTED),
                    Some(Bug::RetiresLocally) => !value.starts_with(RETIRED),
                    _ => true,
                });
                facts[to].extend(changed);
            }
        }
        for at in 0..=usize::from(rng.below(4) == 0) {
            if bug != Some(Bug::SavesOnce) || files[at].is_empty() {
                files[at] = peers[at].roster.entries().clone();
            }
        }
        let followed = BTreeSet::from_iter(peers.iter().filter_map(|peer| peer.mapping));
        let missing = wanted.filter(|it| !followed.contains(it)).map(|_| "source_unfollowed");
        let expected = Vec::from_iter(
            missing.or_else(|| (followed.len() > 1).then_some("source_mappings_differ")),
        );
        if let Some(actual) = peers.iter().map(|it| codes(&it.roster)).find(|it| *it != expected) {
            return Err(format!("step {step}: {actual:?} instead of {expected:?}"));
        }
        if retired.is_some_and(|name| !is_confirmed(&peers, name)) {
            return Err(format!("step {step}: no other peer confirms the retirement"));
        }
    }
    Ok(())
}

#[test]
fn every_peer_reports_exactly_the_missing_follower() {
    for seed in sweep(0..100) {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn checker_finds_injected_bugs() {
    use Bug::{DoesNotRepeat, RestoresSilently, RetiresLocally, SavesOnce, TrustsOutdated};
    for bug in [DoesNotRepeat, RetiresLocally, SavesOnce, RestoresSilently, TrustsOutdated] {
        assert!((0..30).any(|seed| simulate(seed, Some(bug)).is_err()), "{bug:?}");
    }
}

#[test]
fn entry_of_format_1_is_reported_after_the_grace() {
    let entry = ("weft.source.1.1f".to_owned(), "follows a b shop.public.users (x)".to_owned());
    assert_eq!(announcement(31, 10, 11, "shop.public.users (x)"), entry);
    let (mut roster, start) = (SourceRoster::default(), Instant::ZERO);
    roster.update(start, true, [("a", &Facts::from([entry]))].into_iter(), NONE_OUTDATED);
    assert!(!roster.retire("source-000000000000000a"), "it has a follower");
    let repeated = roster.update(start, true, [].into_iter(), NONE_OUTDATED);
    assert_eq!(repeated["weft.source.1.1f.seen"], "expected a b shop.public.users (x)");
    assert_eq!((codes(&roster), roster.deadline()), (vec![], Some(start + GRACE)));
    roster.update(start + GRACE, true, [].into_iter(), NONE_OUTDATED);
    assert_eq!((codes(&roster), roster.deadline()), (vec!["source_unfollowed"], None));
}

#[test]
fn restarted_peer_does_not_repeat_an_entry_that_another_member_has() {
    let (key, follows) = announcement(1, 10, 11, "users");
    let saved = Entries::from([(key.clone(), Entry::decode(&follows).unwrap().1)]);
    for value in [follows.replace(FOLLOWS, EXPECTED), follows] {
        let mut roster = SourceRoster::restore(Instant::ZERO, saved.clone());
        assert_eq!(roster.update(Instant::ZERO, true, [].into_iter(), NONE_OUTDATED), Facts::new());
        let facts = Facts::from([(key.clone(), value)]);
        let repeated =
            roster.update(Instant::ZERO + GRACE, false, [("a", &facts)].into_iter(), NONE_OUTDATED);
        assert_eq!(repeated, Facts::new());
    }
}

#[test]
fn retired_table_returns_only_with_a_follower_that_still_runs() {
    let (start, facts) = (Instant::ZERO, Facts::from([announcement(1, 10, 11, "users")]));
    for (outdated, expected) in [("a", 0), ("b", 1)] {
        let mut roster = SourceRoster::default();
        roster.update(start, true, [("a", &facts)].into_iter(), NONE_OUTDATED);
        roster.update(start, true, [].into_iter(), NONE_OUTDATED);
        assert!(roster.retire("source-000000000000000a"));
        roster.update(start, true, [("a", &facts)].into_iter(), &BTreeSet::from([outdated]));
        for now in [start, start + GRACE] {
            roster.update(now, true, [].into_iter(), NONE_OUTDATED);
        }
        assert_eq!(codes(&roster), ["source_unfollowed"].repeat(expected), "{outdated}");
    }
}

#[test]
fn followers_differ_only_if_they_share_a_table() {
    let facts = |ids: &[u64]| Facts::from_iter(ids.iter().map(|&id| announcement(id, 1, 1, "t")));
    for (other, expected) in [(&[1][..], 0), (&[2], 0), (&[1, 2], 1)] {
        let mut roster = SourceRoster::default();
        roster.update(
            Instant::ZERO,
            true,
            [("a", &facts(&[1])), ("b", &facts(other))].into_iter(),
            NONE_OUTDATED,
        );
        assert_eq!(codes(&roster), ["source_mappings_differ"].repeat(expected), "{other:?}");
    }
}

#[test]
fn arbitrary_metadata_stays_within_the_limits() {
    let (mut rng, mut roster, mut now) = (Rng::new(1), SourceRoster::default(), Instant::ZERO);
    let words = [FOLLOWS, RETIRED, "", "é", "-1", "0", "1", "2", "3", "4", "ffffffffffffffff"];
    for _ in 0..50 {
        let facts = Facts::from_iter((0..200).map(|_| {
            let value = Vec::from_iter((0..rng.below(8)).map(|_| words[rng.below(words.len())]));
            (format!("{KEY_PREFIX}{}", rng.below(2_000)), value.join(" "))
        }));
        now += GRACE;
        roster.update(now, true, [("a", &facts)].into_iter(), NONE_OUTDATED);
        assert!(roster.entries.len().max(roster.repeated.len()) <= ENTRIES_MAX);
    }
    assert_eq!((roster.entries.len(), roster.findings().len()), (ENTRIES_MAX, LISTED_MAX));
}
