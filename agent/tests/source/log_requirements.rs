//! The settings, privileges and connection that log mode requires.

use crate::harness::{Config, Deployment, Entries, Mode, USERS, url, users, wait_for_failure};

#[test]
fn check_names_each_missing_setting_and_privilege() {
    let mut app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    app.database.admin("ALTER ROLE follower NOREPLICATION");
    let settings = ["wal_level", "max_replication_slots", "max_wal_senders"];
    app.database.restart_with(&[
        "wal_level = minimal",
        "max_replication_slots = 0",
        "max_wal_senders = 0",
    ]);
    app.database.write("DELETE FROM users WHERE id = 3");
    app.config.check().exits(1, &[&settings[..], &["REPLICATION"]].concat());
    app.database.restart_with(&[
        "wal_level = logical",
        "max_replication_slots = 1",
        "max_wal_senders = 2",
    ]);
    app.config.check().exits(1, &["REPLICATION"]);

    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    wait_for_failure(&follower, &["REPLICATION"]);
    cache.wait_for_flush();
    app.database.admin("ALTER ROLE follower REPLICATION");
    app.settle(&follower);
    app.assert_follows_users(&cache);

    // The follower has the only slot, and then the only sender.
    app.config.check().exits(1, &["max_replication_slots"]);
    app.database.restart_with(&["max_replication_slots = 2", "max_wal_senders = 1"]);
    app.database.wait_for("count(*) = 1 FROM pg_replication_slots");
    app.config.check().exits(1, &["max_wal_senders"]);
}

#[test]
fn follower_without_a_slot_flushes_only_while_no_other_listens() {
    let mut app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    app.database.restart_with(&["max_replication_slots = 2"]);
    let (cache, first) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&first);
    let (mut open, mut holder) = (app.database.session("writer"), app.database.session("weft"));
    cache.fill(&["2"]);
    open.run("BEGIN; DELETE FROM users WHERE id = 3");
    let waiting = app.follower("waiting");
    wait_for_failure(&waiting, &["slot", "transactions"]);
    holder.run("SELECT pg_create_physical_replication_slot('last', false, true)");
    let refused = app.follower("refused");
    wait_for_failure(&refused, &["max_replication_slots"]);
    // Each takes a second, so together they span the first two flushes of a fault.
    (0..8).for_each(|_| app.wait_for_catalog_check());
    app.assert_follows_users(&cache);
    assert!(cache.has("2"));

    first.kill();
    for _ in 0..2 {
        cache.wait_for_flush();
    }
    refused.kill();
    cache.loses(&["3"], || open.run("COMMIT"));
    app.settle(&waiting);
    app.assert_follows_users(&cache);
}

#[test]
fn dropped_publication_is_reported_until_the_script_restores_it() {
    let (app, follower, cache) = Deployment::followed_in(Mode::Log, USERS, &[users()]);
    app.database.admin("DROP PUBLICATION weft_source");
    cache.loses(&["2"], || app.database.write("DELETE FROM users WHERE id = 2"));
    app.config.check().exits(1, &["publication", "weft source sql"]);
    app.database.psql(&app.config.script()).succeeds();
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

#[test]
fn follower_refuses_to_be_a_synchronous_standby() {
    let (app, follower, cache) = Deployment::followed_in(Mode::Log, USERS, &[users()]);
    let database = &app.database;
    for names in ["*", r#"ANY 1 (other, "WEFT")"#] {
        database.require_standbys(names);
        // The follower has probably not seen the setting yet.
        let early = database.stall("UPDATE users SET name = 'a' WHERE id = 3");
        wait_for_failure(&follower, &["synchronous_standby_names"]);
        app.config.check().exits(1, &["synchronous_standby_names"]);
        let commit = database.stall("UPDATE users SET name = 'a' WHERE id = 2");
        cache.wait_for_flush();
        assert!(!commit.is_finished(), "the follower has acknowledged a commit");
        assert!(!early.is_finished(), "the follower has acknowledged a commit before its check");
        cache.loses(&["2"], || database.require_standbys(""));
        commit.join().unwrap();
        early.join().unwrap();
        app.settle(&follower);
        app.assert_follows_users(&cache);
    }
    database.require_standbys("weft_replica");
    app.config.check().succeeds();
}

/// PgBouncer forwards no replication connection before version 1.23.
#[test]
fn pgbouncer_fails_in_either_pool_mode() {
    let app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    for pool_mode in ["session", "transaction"] {
        let pooler = app.database.server.pgbouncer("follower", pool_mode);
        let config = Config::with(Mode::Log, &url("follower", pooler.addr()), &[], &app.tables);
        config.check().exits(1, &["pooler", "direct"]);
    }
}
