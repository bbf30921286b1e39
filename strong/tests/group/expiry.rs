//! A value outlives its time to live by a bounded time, however its state is loaded.

use std::time::Duration;

use weft_strong::{Expiry, Op};

use crate::cluster::{Cluster, key};

const SECOND: Duration = Duration::from_secs(1);

/// Writes a value for 60 s, and calls `reload` for a voter every 10 s until the value has expired.
#[track_caller]
fn assert_expires(voters: &str, late_max: u32, reload: impl Fn(&mut Cluster, char)) {
    let mut cluster = Cluster::new(voters);
    let written_at = cluster.now;
    cluster.run(Op::Put(key("k"), "k".into(), Expiry::AfterMs(60_000))).expect("a write");
    let (mut names, mut reload_at) = (voters.chars().cycle(), written_at + 10 * SECOND);
    while cluster.has("k") {
        assert!(cluster.now - written_at < (60 + late_max) * SECOND, "the value is overdue");
        if cluster.now >= reload_at {
            reload_at += 10 * SECOND;
            reload(&mut cluster, names.next().expect("a voter"));
        }
        cluster.run_for(SECOND / 4);
    }
    assert!(cluster.now - written_at >= 60 * SECOND, "the value has expired early");
}

#[test]
fn rolling_restarts_renew_nothing_and_their_downtime_counts() {
    assert_expires("abc", 1, |cluster, name| {
        cluster.kill(name);
        cluster.run_for(5 * SECOND);
        cluster.start(name, "abc");
    });
}

#[test]
fn snapshots_renew_nothing() {
    assert_expires("abc", 1, |cluster, name| {
        cluster.kill(name);
        cluster.disks.remove(&name);
        cluster.start(name, "abc");
    });
}

#[test]
fn restart_of_the_whole_group_adds_about_a_second() {
    assert_expires("a", 7, |cluster, name| {
        cluster.kill(name);
        cluster.start(name, "a");
    });
}

#[test]
fn recoveries_keep_the_remaining_time() {
    for uses_backup in [false, true] {
        assert_expires("a", 16, |cluster, name| {
            let backup = uses_backup.then(|| cluster.backup());
            cluster.kill(name);
            cluster.recover(name, backup);
            cluster.start(name, "a");
        });
    }
}
