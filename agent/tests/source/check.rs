//! The errors and warnings of `weft source check` for servers and poolers.

use std::time::Duration;

use crate::harness::{Config, Deployment, Entries, USERS, table, url, users, wait_for_failure};

#[test]
fn standby_and_stopped_server_fail() {
    let mut app = Deployment::new(USERS, &[users()]);
    let standby = app.database.server.standby(Duration::ZERO);
    Config::new(&url("follower", standby.addr()), &app.tables).check().exits(1, &["primary"]);
    app.database.server.crash();
    app.config.check().exits(1, &[&app.database.server.addr().to_string()]);
}

#[test]
fn pgbouncer_in_transaction_mode_fails() {
    let mut app = Deployment::new(USERS, &[users()]);
    let pooler = app.database.server.pgbouncer("follower", "transaction");
    app.config = Config::new(&url("follower", pooler.addr()), &app.tables);
    // The second run gets server connections that the first has used.
    for _ in 0..2 {
        app.config.check().exits(1, &["pool", "session"]);
    }
    let follower = app.follower("pooled");
    wait_for_failure(&follower, &["pool"]);
    Entries::new(&app.mesh, "users").wait_for_flush();
}

#[test]
fn pgbouncer_in_session_mode_works() {
    let mut app = Deployment::new(USERS, &[users()]);
    let pooler = app.database.server.pgbouncer("follower", "session");
    app.config = Config::new(&url("follower", pooler.addr()), &app.tables);
    app.config.check().succeeds();
    let follower = app.follower("pooled");
    app.settle(&follower);
    app.assert_follows_users(&Entries::new(&app.mesh, "users"));
}

#[test]
fn pooled_connection_to_a_standby_keeps_its_timeouts() {
    let app = Deployment::new(USERS, &[users()]);
    let standby = app.database.server.standby(Duration::ZERO);
    let pooler = standby.pgbouncer("follower", "transaction");
    let pooled = url("follower", pooler.addr());
    let settings = [&[format!("standbys = ['{pooled}']\n")], &app.tables[..]].concat();
    Config::new(&app.database.url("follower"), &settings).check().succeeds();
    // The harmless settings show that the application has the same server connection.
    let query = format!(
        "\\connect {pooled}
         SELECT array_agg(name ORDER BY name) FROM pg_settings
         WHERE source = 'session' AND name ~ 'timeout|keepalives'"
    );
    let changed = app.database.psql(&query).succeeds();
    let harmless = "{tcp_keepalives_count,tcp_keepalives_idle,tcp_keepalives_interval}";
    assert!(changed.contains(harmless), "{changed}");
}

#[test]
fn two_phase_commit_and_unused_triggers_are_warnings() {
    let mut app = Deployment::new(USERS, &[users()]);
    assert_eq!(app.config.check().stderr, "");
    app.database.admin("ALTER SYSTEM SET max_prepared_transactions = 2");
    app.database.server.restart();
    app.config.check().exits(0, &["two-phase"]);

    let unused = app.database.trigger("users");
    let config =
        Config::new(&app.database.url("follower"), &[table("users", "users", &["{name}"], &[])]);
    assert!(!config.check().stderr.contains("DROP"), "the file may be what is wrong");
    app.database.psql(&config.script()).succeeds();
    config.check().exits(0, &[&unused]);
}
