//! Faults during which a follower can miss changes.

use weft_test_support::wait_until;

use crate::harness::{
    Deployment, Entries, Mode, USERS, in_both_modes, table, users, wait_for_failure,
};
use crate::support::{TIMEOUT, weft_at};

in_both_modes!(writer_that_may_not_report_changes_succeeds_and_causes_a_flush);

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

fn writer_that_may_not_report_changes_succeeds_and_causes_a_flush(mode: Mode) {
    let (app, follower, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let functions: &[_] = match mode {
        Mode::Notify => &["pg_notify", "pg_notification_queue_usage", "set_config"],
        Mode::Log => &["pg_logical_emit_message", "set_config"],
    };
    for function in functions {
        let overloads = app.database.admin(&format!(
            "SELECT string_agg(oid::regprocedure::text, ', ') FROM pg_proc
             WHERE proname = '{function}'"
        ));
        let privilege = format!("EXECUTE ON FUNCTION {overloads}");
        app.database
            .admin(&format!("GRANT {privilege} TO follower; REVOKE {privilege} FROM PUBLIC"));
        cache.loses(&["1"], || app.database.write("UPDATE users SET name = 'a'"));
        app.config.check().exits(0, &["GRANT", function]);
        app.database.admin(&format!("GRANT {privilege} TO PUBLIC"));
        app.settle(&follower);
    }
}

#[test]
fn status_names_a_missing_trigger_and_a_namespace_without_a_cache() {
    let (app, follower, _cache) =
        Deployment::followed(USERS, &[users(), table("users", "usres", &["{id}"], &[])]);
    app.database.admin("ALTER TABLE users DISABLE TRIGGER USER");
    wait_until("the status has both warnings", 2 * TIMEOUT, || {
        let (_, status, _) = weft_at(follower.http(), &["status"]);
        status.contains("weft source sql") && status.contains("cache named usres, so")
    });
}
