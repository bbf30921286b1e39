//! Faults during which a follower can miss changes.

use crate::harness::{Deployment, Entries, USERS, users, wait_for_failure};

#[test]
fn dropped_trigger_is_reported_and_flushes_until_it_is_restored() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    app.database.admin(&format!("DROP TRIGGER {} ON users", app.database.trigger("users")));
    wait_for_failure(&follower, &["users", "weft source sql"]);
    for _ in 0..2 {
        cache.wait_for_flush();
    }
    cache.loses(&["2"], || {
        app.database.write("DELETE FROM users WHERE id = 2");
        app.database.psql(&app.config.script()).succeeds();
    });
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

#[test]
fn disabled_trigger_is_a_fault_until_it_is_always_enabled() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    let trigger = app.database.trigger("users");
    let set = |state| format!("ALTER TABLE users {state} TRIGGER {trigger};");
    for state in ["DISABLE", "ENABLE"] {
        app.database.admin(&set(state));
        wait_for_failure(&follower, &["users", "trigger"]);
        app.config.check().exits(1, &["users", "weft source sql"]);
        cache.loses(&["1"], || app.database.psql(&app.config.script()).succeeds());
        app.settle(&follower);
        app.assert_follows_users(&cache);
    }
    // No other session ever sees this trigger disabled.
    let unseen = format!("{} DELETE FROM users; {}", set("DISABLE"), set("ENABLE ALWAYS"));
    app.flushes(&cache, || app.database.admin(&unseen));
}

#[test]
fn change_between_a_restart_and_the_reconnection_is_not_missed() {
    let (mut app, follower, cache) = Deployment::followed(USERS, &[users()]);
    follower.pause();
    app.database.server.restart();
    app.database.write("DELETE FROM users WHERE id = 2");
    cache.loses(&["2"], || follower.resume());
    app.settle(&follower);
    app.assert_follows_users(&cache);

    app.database.server.crash();
    wait_for_failure(&follower, &[&app.database.server.addr().to_string()]);
    cache.loses(&["3"], || app.database.server.restart());
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

#[test]
fn follower_can_start_before_the_server() {
    let mut app = Deployment::new(USERS, &[users()]);
    let cache = Entries::new(&app.mesh, "users");
    app.database.server.crash();
    let follower = app.follower("early");
    wait_for_failure(&follower, &["connect"]);
    cache.loses(&["2"], || app.database.server.restart());
    app.settle(&follower);
    app.assert_follows_users(&cache);
}
