//! Locks and counters in a strong database, under contention, partitions and crashes.

use std::time::Duration;

use weft_test_support::seeds::long_sweep;

use super::super::cluster::{Cluster, ConnectionId, Settings};
use super::super::value::Value;
use super::super::{millis, seconds};
use super::settings;
use crate::bugs::Bug;

const LOCK_TTL: Duration = seconds(2);
const HOLD_TIME: Duration = millis(150);
const RETRY_DELAY: Duration = millis(100);
/// The script with which redis-py releases a lock, in essence.
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end return redis.call('del', KEYS[1])";
const UNKNOWN_OUTCOME: &str = "ERR contact with the leader was lost";

/// A client that takes and releases one lock, over and over.
struct Contender {
    id: ConnectionId,
    token: String,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Idle { until: Duration },
    Acquiring { sent_at: Duration },
    Holding { until: Duration },
    Releasing,
}

/// The times during which clients were entitled to the lock, in the order of their starts.
#[derive(Default)]
struct Tenures(Vec<(Duration, Duration)>);

impl Tenures {
    fn have_overlap(&self) -> bool {
        self.0.windows(2).any(|pair| pair[1].0 < pair[0].1)
    }
}

impl Contender {
    fn step(&mut self, cluster: &mut Cluster, tenures: &mut Tenures) {
        let now = cluster.now();
        self.state = match (self.state, cluster.receive(self.id)) {
            (State::Idle { until }, _) if now >= until => {
                let ttl_ms = LOCK_TTL.as_millis();
                cluster.send(self.id, &format!("SET lock {} NX PX {ttl_ms}", self.token));
                State::Acquiring { sent_at: now }
            }
            // A reply that arrives after the TTL grants nothing.
            (State::Acquiring { sent_at }, Some(Value::Text(_))) => {
                let until = (now + HOLD_TIME).min(sent_at + LOCK_TTL);
                tenures.0.extend((now < until).then_some((now, until)));
                State::Holding { until }
            }
            (State::Holding { until }, _) if now >= until => {
                cluster.send_args(self.id, &["EVAL", RELEASE, "1", "lock", &self.token]);
                State::Releasing
            }
            (_, Some(reply)) => {
                let is_expected = reply.is_error("TRYAGAIN") || reply.is_error(UNKNOWN_OUTCOME);
                assert!(is_expected || !reply.is_error(""), "{reply:?}");
                // A release with an unknown outcome must not match a later acquisition.
                self.token.push('+');
                // Clients that retry at the same instant race for the lock.
                let round = now.as_millis() / RETRY_DELAY.as_millis() + 1;
                State::Idle { until: RETRY_DELAY * u32::try_from(round).expect("a short run") }
            }
            (state, None) => state,
        };
    }
}

/// Runs a contender on each of three voters, while each voter in turn is cut off.
fn contend_through_partitions(seed: u64, settings: Settings) -> Tenures {
    let mut cluster = Cluster::strong(seed, 3, Settings { clock_skew: seconds(10), ..settings });
    let (agents, mut tenures) = (cluster.agents(), Tenures::default());
    let contender = |(index, &agent)| Contender {
        id: cluster.connect_strong(agent),
        token: format!("client{index}"),
        state: State::Idle { until: Duration::ZERO },
    };
    let mut contenders: Vec<_> = agents.iter().enumerate().map(contender).collect();
    for isolated in agents.iter().flat_map(|&agent| [None, Some(agent)]) {
        cluster.sim.mend();
        isolated.into_iter().for_each(|agent| cluster.isolate(&[agent]));
        let (end, before) = (cluster.now() + seconds(9), tenures.0.len());
        while cluster.now() < end {
            cluster.step(cluster.now() + millis(10));
            contenders.iter_mut().for_each(|it| it.step(&mut cluster, &mut tenures));
        }
        assert!(tenures.0.len() > before, "seed {seed}: no progress without {isolated:?}");
    }
    tenures
}

#[test]
fn lock_is_exclusive_through_partitions() {
    for seed in long_sweep(0..1, 0..4) {
        assert!(!contend_through_partitions(seed, settings(3)).have_overlap(), "seed {seed}");
    }
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_catches_a_commit_without_comparison() {
    let mut settings = settings(3);
    settings.bug = Some(Bug::CommitsWithoutComparing);
    assert!(contend_through_partitions(0, settings).have_overlap());
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn checker_catches_a_replicated_database() {
    assert!(contend_through_partitions(0, Settings::default()).have_overlap());
}

/// Makes each client send `INCR` again as soon as it has a reply. Returns the replies by client.
fn count_until(cluster: &mut Cluster, clients: &[ConnectionId], end: Duration) -> Vec<Vec<Value>> {
    let (mut replies, mut waiting) = (vec![Vec::new(); clients.len()], clients.len());
    clients.iter().for_each(|&id| cluster.send(id, "INCR n"));
    cluster.run_until("all clients have stopped", |cluster| {
        for (&id, replies) in clients.iter().zip(&mut replies) {
            let Some(reply) = cluster.receive(id) else { continue };
            replies.push(reply);
            if cluster.now() < end {
                cluster.send(id, "INCR n");
            } else {
                waiting -= 1;
            }
        }
        waiting == 0
    });
    replies
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn contended_counter_is_exact_and_fair() {
    // One agent is the only voter, so it would win every round without claims.
    let mut cluster = Cluster::strong(1, 2, settings(1));
    let agents = cluster.agents();
    let clients: Vec<_> = (0..50).map(|index| cluster.connect_strong(agents[index % 2])).collect();
    let end = cluster.now() + millis(200);
    let replies = count_until(&mut cluster, &clients, end);

    let mut numbers: Vec<_> = replies.iter().flatten().map(Value::number).collect();
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(1..=i64::try_from(numbers.len()).unwrap()));
    let counts: Vec<_> = replies.iter().map(Vec::len).collect();
    assert!(counts.iter().all(|count| count * counts.len() * 4 > numbers.len()), "{counts:?}");
}

#[test]
#[ignore = "slow; run by scripts/test-sweeps.sh"]
fn errors_tell_whether_an_increment_may_have_run() {
    let mut cluster = Cluster::strong(2, 4, settings(3));
    let agents = cluster.agents();
    let (mut acknowledged, mut unknown, mut refused) = (0, 0, 0);
    for delay_us in (0..3_000).step_by(500) {
        cluster.sim.mend();
        let id = cluster.wait_for_group(agents[3]);
        cluster.send(id, "INCR n");
        cluster.run_for(Duration::from_micros(delay_us));
        cluster.isolate(&agents[3..]);
        match cluster.reply(id) {
            Value::Integer(_) => acknowledged += 1,
            reply if reply.is_error(UNKNOWN_OUTCOME) => unknown += 1,
            reply if reply.is_error("TRYAGAIN") => refused += 1,
            reply => panic!("{reply:?}"),
        }
    }
    assert!(unknown > 0 && refused > 0, "{acknowledged} {unknown} {refused}");

    // The count also survives a crash of all voters.
    cluster.sim.mend();
    agents[..3].iter().for_each(|&agent| cluster.crash(agent));
    (0..3).for_each(|host| _ = cluster.start(host));
    let id = cluster.wait_for_group(agents[3]);
    let count = cluster.ask(id, "INCRBY n 0").number();
    assert!((acknowledged.max(1)..=acknowledged + unknown).contains(&count), "{count}");
}
