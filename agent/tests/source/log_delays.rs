//! Followers in log mode that wait for a slot, or cannot keep up with the log.

use std::time::Duration;

use weft_test_support::proxy::Proxy;
use weft_test_support::wait_until;

use crate::harness::{
    Config, Deployment, Entries, Mode, USERS, block_on, url, users, wait_for_failure,
};
use crate::support::TIMEOUT;

const SLOTS: &str = "SELECT string_agg(slot_name, ' ') FROM pg_replication_slots";

#[test]
fn slot_waits_longer_where_long_transactions_overlap() {
    let app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    let (database, cache) = (&app.database, Entries::new(&app.mesh, "users"));
    let wait_for = |seconds: u32| {
        let mut session = database.session("weft");
        let start = session.run("SELECT now()");
        let query = format!("SELECT now() - '{start}' > '{seconds} s'");
        wait_until(&query, 2 * TIMEOUT, || session.run(&query) == "t");
    };
    let [mut older, mut newer] = [(); 2].map(|()| database.session("writer"));
    older.run("BEGIN; DELETE FROM users WHERE id = 3");
    let follower = app.follower("first");
    wait_for_failure(&follower, &["slot", "transactions"]);
    wait_for(5);
    newer.run("BEGIN; DELETE FROM users WHERE id = 2");
    older.run("COMMIT");
    database.wait_for("count(*) = 1 FROM pg_replication_slots");
    let slot = database.admin(SLOTS);
    // Without the first wait, the follower would give this slot up after 30 s.
    wait_for(32);
    cache.loses(&["2"], || newer.run("COMMIT"));
    app.settle(&follower);
    app.assert_follows_users(&cache);
    assert_eq!(database.admin(SLOTS), slot);
}

#[test]
fn follower_that_is_behind_flushes_and_keeps_its_slot() {
    let mut app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    let proxy = block_on(Proxy::start(app.database.server.addr().port()));
    let url = url("follower", ([127, 0, 0, 1], proxy.port()).into());
    app.config = Config::with(Mode::Log, &url, &[], &app.tables);
    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&follower);
    let slot = app.database.admin(SLOTS);

    // At 64 KiB for each pause, these 100 MB take over a minute.
    proxy.throttle(Duration::from_millis(50));
    app.database.write(
        "SELECT count(pg_logical_emit_message(false, 'filler', repeat('x', 5000)))
         FROM generate_series(1, 20000)",
    );
    cache.loses(&["2"], || app.database.write("DELETE FROM users WHERE id = 2"));
    wait_for_failure(&follower, &["behind"]);
    cache.wait_for_flush();

    proxy.throttle(Duration::ZERO);
    app.settle(&follower);
    app.assert_follows_users(&cache);
    assert_eq!(app.database.admin(SLOTS), slot);
}
