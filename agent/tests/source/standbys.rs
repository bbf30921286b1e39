//! Repeating invalidations when a standby has replayed them.

use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use weft::watch::RecordKind;
use weft_test_support::wait_until;

use crate::agents::Agent;
use crate::harness::{
    Config, Database, Deployment, Entries, Mode, USERS, in_both_modes, is_publisher, records,
    table, wait_for_failure, wait_for_recovery,
};
use crate::support::TIMEOUT;

in_both_modes!(
    rows_and_flushes_are_repeated_once,
    dead_standby_delays_no_other_and_is_reported,
    takeover_loses_no_repeat_and_causes_no_flush,
);

/// Starts a follower of a primary with `N` standbys.
fn start<const N: usize>(mode: Mode) -> (Deployment, [Database; N], Agent, Entries) {
    let schema = format!("{USERS} INSERT INTO users SELECT generate_series(4, 40)");
    let mut app = Deployment::new_in(mode, &schema, &[table("users", "users", &["{id}"], &[])]);
    let standbys =
        std::array::from_fn(|at| app.database.standby(&format!("s{at}"), Duration::ZERO));
    app.config = Config::with(mode, &app.database.url("follower"), &standbys, &app.tables);
    app.config.check().succeeds();
    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&follower);
    wait_for_repeats(&app, &standbys);
    (app, standbys, follower, cache)
}

fn wait_for_repeats(app: &Deployment, standbys: &[Database]) {
    for standby in standbys {
        // Another standby's repeat must not pass for this one's.
        standbys.iter().for_each(Database::pause_replay);
        app.resume_and_wait_for_repeats(standby);
        standbys.iter().for_each(Database::resume_replay);
    }
}

fn rows_and_flushes_are_repeated_once(mode: Mode) {
    let (app, [mut standby], follower, cache) = start(mode);
    let update = |id| app.database.write(&format!("UPDATE users SET name = 'a' WHERE id = {id}"));
    let rows = records(&app.mesh, "users", || {
        (1..=20).for_each(update);
        standby.pause_replay();
        (21..=40).for_each(update);
        app.resume_and_wait_for_repeats(&standby);
    });
    let mut keys = Vec::from_iter(rows.iter().map(|record| record.hash));
    keys.sort_unstable();
    assert_eq!(Vec::from_iter(keys.chunk_by(u64::eq).map(<[_]>::len)), [2; 40]);
    standby.wait_for("count(*) = 1 FROM pg_stat_activity WHERE usename = 'follower'");

    // The catalog reveals the first flush, and the trigger asks for the second.
    for sql in ["TRUNCATE users", "INSERT INTO users SELECT generate_series(1, 30000)"] {
        standby.pause_replay();
        app.flushes(&cache, || app.database.admin(sql));
        cache.loses(&["no row's key"], || app.resume_and_wait_for_repeats(&standby));
    }

    let restart = records(&app.mesh, "users", || {
        cache.loses(&["1"], || standby.server.restart());
        app.settle(&follower);
        wait_for_repeats(&app, std::slice::from_ref(&standby));
    });
    // The flush is repeated like any other, because the standby may have gone back in time.
    let restart = Vec::from_iter(restart.iter().map(|record| (record.kind, record.soft)));
    assert_eq!(restart, [(RecordKind::Namespace, true); 2]);
}

#[test]
fn crash_recovery_of_a_standby_flushes() {
    let (app, [standby], _follower, cache) = start(Mode::Notify);
    standby.pause_replay();
    app.resume_and_wait_for_repeats(&standby);
    let mut session = standby.session("weft");
    let backend = Pid::from_raw(session.run("SELECT pg_backend_pid()").parse().unwrap()).unwrap();
    // The postmaster survives, and reopens the standby at an earlier position.
    cache.loses(&["no row's key"], || kill_process(backend, Signal::KILL).unwrap());
}

#[test]
fn promotion_beside_a_running_primary_is_reported_and_flushes() {
    let (app, [standby], follower, cache) = start(Mode::Notify);
    assert_eq!(standby.admin("SELECT pg_promote()"), "t");
    wait_for_failure(&follower, &["promoted", &standby.server.addr().to_string()]);
    app.config.check().exits(1, &["promoted"]);
    for id in ["1", "2", "3"] {
        cache.loses(&[id], || standby.write(&format!("DELETE FROM users WHERE id = {id}")));
    }
}

fn dead_standby_delays_no_other_and_is_reported(mode: Mode) {
    let (app, [mut dead, slow], follower, cache) = start(mode);
    let [dead_addr, slow_addr] = [&dead, &slow].map(|it| it.server.addr().to_string());
    slow.pause_replay();
    app.database.write("DELETE FROM users WHERE id = 2");
    wait_for_failure(&follower, &["standby", &slow_addr]);
    app.invalidates(&cache, &["2"], || slow.resume_replay());
    wait_for_recovery(&follower);

    dead.server.crash();
    slow.pause_replay();
    cache.loses(&["1"], || app.database.write("DELETE FROM users WHERE id = 1"));
    wait_for_failure(&follower, &["standby", &dead_addr]);
    app.invalidates(&cache, &["1"], || slow.resume_replay());
    cache.loses(&["1"], || dead.server.restart());
    wait_for_recovery(&follower);
}

fn takeover_loses_no_repeat_and_causes_no_flush(mode: Mode) {
    let (app, [standby], first, cache) = start(mode);
    let second = app.follower("second");
    app.wait_for_checkpoint();
    cache.fill(&["2"]);
    standby.pause_replay();
    cache.loses(&["1"], || app.database.write("DELETE FROM users WHERE id = 1"));
    // These heartbeats must not let the second follower forget the change.
    app.wait_for_checkpoint();
    first.kill();
    wait_until("the second takes over", TIMEOUT, || is_publisher(&second));
    app.wait_for_notifications();
    cache.loses(&["1"], || app.resume_and_wait_for_repeats(&standby));
    assert!(cache.has("2"));
}
