//! Failure-detector profiles: detection time, false positives, leaving and mixed meshes.
//!
//! `--nocapture` prints the detection times.

use std::time::Duration;

use weft_proto::member::{MemberEvent, MemberState};

use crate::mesh::FailureDetector::{self, Lan, Local, Wan};
use crate::sim::{Note, PeerAt, Sim};

const SECOND: Duration = Duration::from_secs(1);
const PEERS: usize = 5;
/// Each profile with the longest round trip that it is documented for, in milliseconds.
const ROUND_TRIPS_MS: [(FailureDetector, u64); 3] = [(Local, 10), (Lan, 100), (Wan, 500)];

/// Makes round trips take between 80 and 100 % of `round_trip_ms`.
fn set_latency(sim: &mut Sim, round_trip_ms: u64) {
    sim.links_mut().delay = Duration::from_micros(round_trip_ms * 400);
    sim.links_mut().jitter = Duration::from_micros(round_trip_ms * 100);
}

/// Starts one peer for each profile, waits until they agree, and starts recording events.
fn mesh(
    seed: u64,
    profiles: [FailureDetector; PEERS],
    probe_interval: Option<Duration>,
    round_trip_ms: u64,
) -> Sim {
    let mut sim = Sim::new(seed);
    set_latency(&mut sim, round_trip_ms);
    for (index, profile) in profiles.into_iter().enumerate() {
        sim.set_failure_detector(profile, probe_interval);
        sim.start(&format!("peer-{index}"));
    }
    sim.run_until("membership converges", 30 * SECOND, Sim::agree);
    sim.run_for(5 * SECOND);
    sim.watch();
    sim
}

fn take_notes(sim: &mut Sim) -> Vec<Note> {
    let mut notes = Vec::new();
    sim.take_notes(&mut notes);
    notes
}

/// Returns how often a peer has declared another down since the last call.
fn verdicts(sim: &mut Sim) -> usize {
    let is_down = |note: &&Note| matches!(note, Note::Member(_, MemberEvent::Down(_)));
    take_notes(sim).iter().filter(is_down).count()
}

/// Runs for `seconds`, and returns whether any peer suspected another in that time.
fn raises_suspicion(sim: &mut Sim, seconds: u32) -> bool {
    (0..seconds * 200).any(|_| {
        sim.run_for(SECOND / 200);
        let mut members = sim.live().flat_map(|peer| sim.node(peer).members());
        members.any(|(_, state)| state != MemberState::Alive)
    })
}

/// Crashes the last peer, and returns the time until all others have declared it down.
fn detection_time(sim: &mut Sim) -> Duration {
    let crashed_at = sim.now();
    sim.crash(PeerAt(PEERS - 1));
    sim.run_until("the crash is detected", 60 * SECOND, Sim::agree);
    sim.now() - crashed_at
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn each_profile_detects_a_crash_within_its_own_range() {
    let ranges_ms = [750..1_750, 1_750..5_000, 6_000..20_000];
    for ((profile, round_trip_ms), range_ms) in ROUND_TRIPS_MS.into_iter().zip(ranges_ms) {
        let time = |seed| detection_time(&mut mesh(seed, [profile; PEERS], None, round_trip_ms));
        let mut times: Vec<_> = (0..9).map(time).collect();
        times.sort_unstable();
        println!("{profile}: median {:.1?}, maximum {:.1?}", times[4], times[8]);
        assert!(
            times.iter().all(|time| range_ms.contains(&time.as_millis())),
            "{profile}: {times:?}"
        );
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn profile_has_no_false_positives_at_its_latency() {
    for (profile, round_trip_ms) in ROUND_TRIPS_MS {
        let mut sim = mesh(1, [profile; PEERS], None, round_trip_ms);
        assert!(!raises_suspicion(&mut sim, 60), "{profile}");
        sim.links_mut().loss = 0.05;
        sim.run_for(300 * SECOND);
        assert_eq!(verdicts(&mut sim), 0, "{profile} with packet loss");
    }
}

#[test]
fn profile_suspects_running_peers_on_a_slower_network() {
    for (profile, round_trip_ms) in [(Local, 500), (Lan, 800)] {
        let mut sim = mesh(1, [profile; PEERS], None, 1);
        set_latency(&mut sim, round_trip_ms);
        assert!(raises_suspicion(&mut sim, 60), "{profile}");
    }
}

#[test]
fn only_wan_tolerates_a_pause_of_five_seconds() {
    for profile in [Local, Lan, Wan] {
        let mut sim = mesh(2, [profile; PEERS], None, 1);
        sim.pause(PeerAt(3), true);
        sim.run_for(5 * SECOND);
        sim.pause(PeerAt(3), false);
        sim.run_for(20 * SECOND);
        assert_eq!(verdicts(&mut sim) == 0, profile == Wan, "{profile}");
    }
}

#[test]
fn probe_interval_trades_traffic_for_detection_time() {
    let measure = |interval| {
        let mut sim = mesh(3, [Lan; PEERS], Some(interval), 1);
        // The gossip about the joins ends first.
        sim.run_for(30 * SECOND);
        let before = sim.totals().packets;
        assert!(!raises_suspicion(&mut sim, 30), "{interval:?}");
        (sim.totals().packets - before, detection_time(&mut sim))
    };
    let (shortest, longest) = FailureDetector::PROBE_INTERVALS.into_inner();
    let (short, long) = (measure(shortest), measure(longest));
    // Each peer sends ten probes and ten replies a second at the shortest interval.
    assert!(short.0 > long.0 + 15 * 30 * PEERS as u64, "{short:?} {long:?}");
    assert!(short.1 < 3 * SECOND && long.1 > longest, "{short:?} {long:?}");
}

/// The timeouts of a leave and the horizon's grace period are the same in every profile.
#[test]
fn leave_and_horizon_work_at_the_latency_of_each_profile() {
    for (profile, round_trip_ms) in ROUND_TRIPS_MS {
        let mut sim = mesh(4, [profile; PEERS], None, round_trip_ms);
        let (observer, leaver) = (PeerAt(0), PeerAt(3));
        let users = sim.cache::<u8>(observer, "users");
        assert!(users.reserve("ann").fill(1));
        sim.cache::<u8>(leaver, "users").invalidate("ann").try_now().unwrap();
        sim.leave(leaver);
        sim.run_for(3 * SECOND);
        let notes = take_notes(&mut sim);
        let is_left = |note: &&Note| matches!(note, Note::Member(_, MemberEvent::Left(_)));
        assert_eq!(notes.iter().filter(is_left).count(), PEERS - 1, "{profile}");
        assert!(notes.iter().any(|note| matches!(note, Note::Left(_, true))), "{profile}");
        assert_eq!(users.get("ann"), None, "{profile}");

        let detected_after = detection_time(&mut sim);
        assert!(sim.horizon_lag(observer) >= Some(detected_after), "{profile}");
        sim.run_for(8 * SECOND);
        assert!(sim.horizon_lag(observer).is_some_and(|lag| lag < 3 * SECOND), "{profile}");
    }
}

#[test]
fn mixed_profiles_share_a_mesh_and_the_fastest_decides() {
    let mut sim = mesh(5, [Local, Lan, Wan, Wan, Wan], None, 10);
    assert!(!raises_suspicion(&mut sim, 60));
    let caches: Vec<_> = (0..PEERS).map(|peer| sim.cache::<u8>(PeerAt(peer), "users")).collect();
    for writer in &caches {
        assert!(caches.iter().all(|cache| cache.reserve("ann").fill(1)));
        writer.invalidate("ann").try_now().unwrap();
        sim.run_for(SECOND);
        assert!(caches.iter().all(|cache| cache.get("ann").is_none()));
    }
    assert!(detection_time(&mut sim) < 5 * SECOND);
}
