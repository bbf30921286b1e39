//! Listeners that stop reading, so that PostgreSQL's notification queue grows.

use weft_test_support::wait_until;

use crate::harness::{Database, Deployment, USERS, finding, users, wait_for_failure};
use crate::support::TIMEOUT;

const USAGE: &str = "SELECT pg_notification_queue_usage()";
/// The share of the queue at which triggers stop notifying.
const USAGE_MAX: f64 = 0.1;

#[test]
fn triggers_stop_notifying_and_followers_flush_until_the_last_such_transaction_ends() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    let database = &app.database;
    let update = format!("LISTEN {}; UPDATE users SET name = 'a';", database.trigger("users"));
    let notifies = || database.psql(&update).succeeds().contains("Asynchronous notification");
    assert!(notifies());

    // A listener receives nothing during a transaction.
    let mut stuck = database.session("writer");
    stuck.run("LISTEN stuck");
    stuck.run("BEGIN");
    while usage(database) <= USAGE_MAX {
        fill(database, "filler");
    }
    wait_for_failure(&follower, &["queue"]);
    app.config.check().exits(1, &["queue"]);
    cache.loses(&["1"], || assert!(!notifies()));

    let mut late = database.session("writer");
    late.run("BEGIN; DELETE FROM users WHERE id = 2");
    drop(stuck);
    wait_until("the queue drains", TIMEOUT, || usage(database) < USAGE_MAX / 100.0);
    // A follower that recovered now would flush at most twice more.
    for _ in 0..3 {
        cache.wait_for_flush();
    }
    assert!(finding(&follower, "source_failing").is_some());
    cache.loses(&["2", "#team:20"], || late.run("COMMIT"));
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

#[test]
#[cfg(target_os = "linux")] // Other systems lack `TCP_USER_TIMEOUT`.
fn frozen_follower_is_disconnected_and_flushes_when_it_resumes() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    let database = &app.database;
    follower.pause();
    // 80 MB stay in the queue only once the connection's buffers are full.
    while usage(database) <= USAGE_MAX / 10.0 {
        fill(database, &database.trigger("row_barrier"));
    }
    database.write("DELETE FROM users WHERE id = 2");
    let mut session = database.session("writer");
    wait_until("the queue drains", 3 * TIMEOUT, || session.run(USAGE) == "0");
    cache.loses(&["2"], || follower.resume());
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

/// Adds 8 MB to the queue, in which each of these notifications takes a page.
fn fill(database: &Database, channel: &str) {
    database.write(&format!(
        "SELECT pg_notify('{channel}', n || repeat('x', 4100)) FROM generate_series(1, 1000) n"
    ));
}

fn usage(database: &Database) -> f64 {
    database.admin(USAGE).parse().expect("a number")
}
