//! An outage of all voters counts toward times to live, and one wrong clock ends none early.

use std::time::Duration;

use weft_strong::{Command, Expiry, Key, Op, OpResult, Reply, Request, Txn, lifetimes};

use crate::cluster::{CLIENT, Cluster, key};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY_S: i64 = 86_400;

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().expect("a short time")
}

fn put(cluster: &mut Cluster, name: &str, ttl: Duration) {
    let op = Op::Put(key(name), name.to_owned().into(), Expiry::AfterMs(millis(ttl)));
    cluster.run(op).expect("a write");
}

/// Writes a Redis string, whose deadline is on the client's wall clock.
fn put_redis(cluster: &mut Cluster, name: &str, ttl: Duration) -> Key {
    let deadline_ms = cluster.clock(CLIENT).wall_us / 1_000 + millis(ttl);
    let image = [&[1, 0][..], &deadline_ms.to_be_bytes(), b"v"].concat();
    let key = Key::new("redis1", name.as_bytes()).expect("a valid key");
    cluster.run(Op::Put(key.clone(), image.into(), Expiry::AfterMs(millis(ttl)))).expect("a write");
    key
}

/// Returns the virtual time at which a value expires, if it exists.
fn expiry(cluster: &mut Cluster, key: Key) -> Option<Duration> {
    let txn = Txn { then: vec![lifetimes::request(), Op::Get(key)], ..Txn::default() };
    let reply = cluster.call(Request::Command(Command::Txn(txn)));
    let Ok(Reply::Txn(txn)) = reply else { panic!("{reply:?}") };
    Some(cluster.now + lifetimes::decode(&txn.results[0]).expect("lifetimes")[0]?)
}

#[track_caller]
fn assert_expires_at(cluster: &mut Cluster, key: Key, expected: Duration) {
    let found = expiry(cluster, key).expect("the value has expired early");
    assert!((expected..expected + SECOND / 2).contains(&found), "{found:?}, not {expected:?}");
}

fn stop_for(cluster: &mut Cluster, voters: &str, time: Duration) {
    voters.chars().for_each(|name| cluster.kill(name));
    cluster.now += time;
    cluster.run_for(SECOND);
}

fn start(cluster: &mut Cluster, names: &str, voters: &str) {
    names.chars().for_each(|name| cluster.start(name, voters));
}

#[test]
fn first_read_after_an_outage_finds_no_overdue_value() {
    // Without uptime, the writes are only in the log.
    for (voters, uptime) in [("a", 0), ("a", 3), ("abc", 0), ("abc", 3)] {
        let mut cluster = Cluster::new(voters);
        let written_at = cluster.now;
        put(&mut cluster, "long", 3 * HOUR);
        // More than one round of expiries.
        for batch in 0..5 {
            let ttl = Expiry::AfterMs(60_000);
            let put = |number| Op::Put(key(&format!("{batch}.{number}")), "v".into(), ttl);
            let txn = Txn { then: (0..128).map(put).collect(), ..Txn::default() };
            cluster.call(Request::Command(Command::Txn(txn))).unwrap();
        }
        put(&mut cluster, "last", 60 * SECOND);
        cluster.run_for(uptime * SECOND);
        for _ in 0..2 {
            stop_for(&mut cluster, voters, HOUR);
            start(&mut cluster, voters, voters);
            let scan = Op::Scan { prefix: key(""), after: None, limit: 9, with_values: false };
            let Ok(Reply::Txn(txn)) = cluster.run(scan) else { panic!("cannot scan") };
            assert!(matches!(&txn.results[..], [OpResult::Page(page, _)] if page.len() == 1));
            assert_expires_at(&mut cluster, key("long"), written_at + 3 * HOUR);
        }
    }
}

#[test]
fn first_read_after_a_pause_or_a_lost_majority_finds_no_overdue_value() {
    for is_leader_frozen in [true, false] {
        let mut cluster = Cluster::new("abc");
        let leader = cluster.leader();
        put(&mut cluster, "k", 4 * SECOND);
        cluster.frozen.extend("abc".chars().filter(|&it| is_leader_frozen || it != leader));
        cluster.run_for(14 * SECOND);
        (cluster.frozen, cluster.write_time) = (Vec::new(), SECOND / 10);
        assert!(!cluster.has("k"));
    }
}

#[test]
fn two_right_clocks_outvote_a_wrong_one() {
    for wrong in "abc".chars() {
        for (before_s, after_s) in [(0, DAY_S), (0, -DAY_S), (DAY_S, 0), (-DAY_S, 0), (5, 0)] {
            let mut cluster = Cluster::new("abc");
            cluster.clock_errors_s.insert(wrong, before_s);
            // A small lead could also be the delay of the reports, until it has lasted.
            cluster.run_for(if before_s == 5 { 12 * SECOND } else { 2 * SECOND });
            let written_at = cluster.now;
            put(&mut cluster, "k", 2 * HOUR);
            stop_for(&mut cluster, "abc", HOUR);
            cluster.clock_errors_s.insert(wrong, after_s);
            start(&mut cluster, "abc", "abc");
            assert_expires_at(&mut cluster, key("k"), written_at + 2 * HOUR);
        }
    }
}

#[test]
fn delayed_reports_are_not_taken_for_slow_clocks() {
    let mut cluster = Cluster::new("abc");
    let written_at = cluster.now;
    put(&mut cluster, "k", 100 * SECOND);
    let follower = if cluster.leader() == 'a' { 'b' } else { 'a' };
    cluster.frozen.push(follower);
    cluster.run_for(2 * SECOND);
    cluster.deaf.push(follower);
    cluster.run_for(20 * SECOND);
    cluster.frozen.clear();
    cluster.run_for(15 * SECOND);
    cluster.kill(follower);
    cluster.deaf.clear();
    cluster.start(follower, "abc");
    cluster.run_for(3 * SECOND);
    assert_expires_at(&mut cluster, key("k"), written_at + 100 * SECOND);
}

#[test]
fn outage_counts_only_once_the_clocks_agree() {
    // The client is the second clock of a single voter.
    for (voters, running) in [("abc", "ab"), ("a", "a")] {
        let mut cluster = Cluster::new(voters);
        let written_at = cluster.now;
        put(&mut cluster, "k", 3 * HOUR);
        for _ in 0..2 {
            stop_for(&mut cluster, voters, HOUR);
            cluster.boots += 1;
            cluster.clock_errors_s.insert('a', DAY_S);
            start(&mut cluster, running, voters);
            cluster.run_for(5 * SECOND);
            assert!(expiry(&mut cluster, key("k")) > Some(written_at + 4 * HOUR));
        }
        cluster.clock_errors_s.clear();
        cluster.run_for(2 * SECOND);
        assert_expires_at(&mut cluster, key("k"), written_at + 3 * HOUR);
    }
}

/// Restarts the voter `a` after an hour without any other peer, and returns its warnings.
fn restart_alone(cluster: &mut Cluster, clock_error_s: i64) -> String {
    cluster.run_for(3 * SECOND);
    stop_for(cluster, "a", HOUR);
    cluster.clock_errors_s.insert('a', clock_error_s);
    (cluster.apart, cluster.has_mistakes) = (vec!['a'], true);
    cluster.start('a', "a");
    cluster.run_for(3 * SECOND);
    cluster.heal();
    std::mem::take(&mut cluster.problems)
}

#[test]
fn single_voter_ignores_a_step_of_its_clock() {
    for steps_while_running in [false, true] {
        let mut cluster = Cluster::new("a");
        let recovered_at = cluster.now;
        let undated = put_redis(&mut cluster, "undated", 5 * HOUR);
        cluster.kill('a');
        cluster.recover('a', None);
        cluster.start('a', "a");
        put(&mut cluster, "short", HOUR + HOUR / 2);
        assert_eq!(restart_alone(&mut cluster, 0), "");
        let written_at = cluster.now;
        put(&mut cluster, "long", 5 * HOUR);
        if steps_while_running {
            cluster.clock_errors_s.insert('a', DAY_S);
        }
        for warns in [!steps_while_running, false] {
            let warnings = restart_alone(&mut cluster, DAY_S);
            assert_expires_at(&mut cluster, key("long"), written_at + 5 * HOUR);
            assert_expires_at(&mut cluster, undated.clone(), recovered_at + 5 * HOUR);
            assert!(!cluster.has("short"));
            assert_eq!(warnings.contains("stepped by 86400 s"), warns, "{warnings}");
        }
    }
}

#[test]
fn single_voter_counts_every_outage_whatever_its_clock_shows() {
    for has_company in [false, true] {
        let mut cluster = Cluster::new("a");
        cluster.has_mistakes = true;
        let written_at = cluster.now;
        put(&mut cluster, "k", 9 * HOUR);
        for error_s in [DAY_S, 0, -DAY_S, 0] {
            if has_company {
                stop_for(&mut cluster, "a", HOUR);
                cluster.clock_errors_s.insert('a', error_s);
                cluster.start('a', "a");
                cluster.run_for(3 * SECOND);
            } else {
                restart_alone(&mut cluster, error_s);
            }
            assert_expires_at(&mut cluster, key("k"), written_at + 9 * HOUR);
        }
    }
}

#[test]
fn write_during_a_step_of_the_clock_does_not_expire_early() {
    for (error_s, delay_ms) in
        [DAY_S, -DAY_S].into_iter().flat_map(|it| [0, 5, 20].map(|ms| (it, ms)))
    {
        let mut cluster = Cluster::new("a");
        (cluster.has_mistakes, cluster.write_time) = (true, SECOND / 100);
        cluster.run_for(30 * SECOND);
        let written_at = cluster.now;
        cluster.clock_errors_s.extend([('a', error_s), (CLIENT, error_s)]);
        cluster.run_for(Duration::from_millis(delay_ms));
        put(&mut cluster, "k", HOUR);
        stop_for(&mut cluster, "a", SECOND);
        cluster.start('a', "a");
        assert!(expiry(&mut cluster, key("k")) >= Some(written_at + HOUR), "{error_s}, {delay_ms}");
    }
}

#[test]
fn single_voter_reports_an_outage_that_only_its_wall_clock_spans() {
    let mut cluster = Cluster::new("a");
    let written_at = cluster.now;
    put(&mut cluster, "k", 2 * HOUR);
    cluster.boots += 1;
    assert!(restart_alone(&mut cluster, 0).contains("its own wall clock"));
    assert_expires_at(&mut cluster, key("k"), written_at + 2 * HOUR);
}

#[test]
fn redis_deadline_survives_a_recovery() {
    for uses_backup in [false, true] {
        let mut cluster = Cluster::new("a");
        let written_at = cluster.now;
        let long = put_redis(&mut cluster, "long", 2 * HOUR);
        let short = put_redis(&mut cluster, "short", HOUR / 2);
        let backup = uses_backup.then(|| cluster.backup());
        stop_for(&mut cluster, "a", HOUR);
        cluster.recover('a', backup);
        start(&mut cluster, "a", "a");
        assert_eq!(expiry(&mut cluster, short), None);
        assert_expires_at(&mut cluster, long, written_at + 2 * HOUR);
    }
}

#[test]
fn redis_deadline_is_more_precise_than_the_timeline() {
    let mut cluster = Cluster::new("a");
    let keys = Vec::from_iter((0..8).map(|number| {
        cluster.run_for(2 * SECOND);
        (cluster.now, put_redis(&mut cluster, &number.to_string(), 2 * HOUR))
    }));
    stop_for(&mut cluster, "a", HOUR);
    start(&mut cluster, "a", "a");
    keys.into_iter().for_each(|(at, key)| assert_expires_at(&mut cluster, key, at + 2 * HOUR));
}

#[test]
fn redis_deadline_from_a_slow_clock_is_ignored() {
    let mut cluster = Cluster::new("abc");
    cluster.clock_errors_s.insert(CLIENT, -30);
    let written_at = cluster.now;
    let lock = put_redis(&mut cluster, "lock", 40 * SECOND);
    stop_for(&mut cluster, "abc", 5 * SECOND);
    start(&mut cluster, "abc", "abc");
    for name in "abc".chars() {
        assert_expires_at(&mut cluster, lock.clone(), written_at + 40 * SECOND);
        cluster.kill(name);
        cluster.disks.remove(&name);
        cluster.start(name, "abc");
        cluster.wait_for(|status| status.is_settled);
    }
    assert_expires_at(&mut cluster, lock, written_at + 40 * SECOND);
}
