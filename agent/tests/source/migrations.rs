//! Schema changes, which must neither fail the application's writes nor leave stale entries.

use crate::harness::{
    Deployment, Entries, Mode, USERS, in_both_modes, table, users, wait_for_failure,
};

in_both_modes!(
    writes_succeed_after_a_column_is_renamed_dropped_or_given_an_unsupported_type,
    open_session_invalidates_by_key_after_a_change_to_a_supported_type
);

fn writes_succeed_after_a_column_is_renamed_dropped_or_given_an_unsupported_type(mode: Mode) {
    let (app, follower, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let writes =
        "INSERT INTO users VALUES (9); UPDATE users SET name = 'a'; DELETE FROM users WHERE id = 9";
    // This session has cached the plans of the trigger's function.
    let mut writer = app.database.session("writer");
    writer.run(writes);
    for (change, repair) in [
        ("RENAME team TO squad", "RENAME squad TO team"),
        ("DROP team", "ADD team int DEFAULT 10"),
        (
            "ALTER team DROP DEFAULT, ALTER team TYPE point USING point(1, 2)",
            "ALTER team TYPE int USING 10",
        ),
    ] {
        app.database.admin(&format!("ALTER TABLE users {change}"));
        writer.run(writes);
        wait_for_failure(&follower, &["users", "team"]);
        cache.loses(&["1", "#team:10"], || app.database.write(writes));
        app.database.admin(&format!("ALTER TABLE users {repair}"));
        app.settle(&follower);
        app.invalidates(&cache, &["1", "9", "#team:10"], || writer.run(writes));
    }
}

fn open_session_invalidates_by_key_after_a_change_to_a_supported_type(mode: Mode) {
    let (app, _follower, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let mut writer = app.database.session("writer");
    let update = "UPDATE users SET name = 'a' WHERE id = 1";
    writer.run(update);
    for change in ["ALTER id TYPE bigint", "ALTER team TYPE text", "ADD age int DEFAULT 7"] {
        app.flushes(&cache, || app.database.admin(&format!("ALTER TABLE users {change}")));
        app.invalidates(&cache, &["1", "#team:10"], || writer.run(update));
    }
    let swap = "ALTER TABLE users RENAME team TO former; ALTER TABLE users RENAME age TO team";
    app.flushes(&cache, || app.database.admin(swap));
    app.invalidates(&cache, &["1", "#team:7"], || writer.run(update));
}

#[test]
fn truncate_flushes_each_namespace_of_the_table_but_maintenance_does_not() {
    let tables = [users(), table("users", "names", &["{name}"], &[])];
    let (app, follower, cache) = Deployment::followed(USERS, &tables);
    let source = format!("{}/postgres", app.database.server.addr());
    let metric = format!(r#"weft_source_flushes_total{{source="{source}",cause="table"}}"#);
    app.invalidates(&cache, &[], || {
        app.database.admin("VACUUM ANALYZE users");
        app.database.admin("BEGIN; TRUNCATE users; ROLLBACK");
        app.wait_for_catalog_check();
    });
    let before = follower.metric(&metric).unwrap();
    Entries::new(&app.mesh, "names").loses(&["Ada"], || {
        app.flushes(&cache, || app.database.admin("TRUNCATE users"));
    });
    app.invalidates(&cache, &["1"], || app.database.write("INSERT INTO users VALUES (1)"));
    assert!(follower.metric(&metric).unwrap() >= before + 2.0);
}

#[test]
fn partitions_are_followed_as_they_come_and_go() {
    let schema = "CREATE TABLE users (id int, team int) PARTITION BY LIST (id);
        CREATE TABLE one PARTITION OF users FOR VALUES IN (1);
        CREATE TABLE three (team int, id int); INSERT INTO three VALUES (30, 3)";
    let (app, follower, cache) = Deployment::followed(schema, &[users()]);
    let database = &app.database;
    app.invalidates(&cache, &["1", "#team:10"], || {
        database.write("INSERT INTO one VALUES (1, 10)")
    });
    database.admin("CREATE TABLE two PARTITION OF users FOR VALUES IN (2)");
    app.settle(&follower);
    app.invalidates(&cache, &["1", "2"], || database.write("UPDATE users SET id = 2"));
    app.flushes(&cache, || database.admin("TRUNCATE two"));

    let attach = "ALTER TABLE users ATTACH PARTITION three FOR VALUES IN (3)";
    let detach = "ALTER TABLE users DETACH PARTITION three";
    app.flushes(&cache, || database.admin(attach));
    app.invalidates(&cache, &["3", "#team:30", "#team:31"], || {
        database.write("UPDATE three SET team = 31")
    });
    app.flushes(&cache, || database.admin(detach));
    app.flushes(&cache, || database.admin("DROP TABLE one"));
    // A reader can see the rows between two checks of the catalog.
    app.flushes(&cache, || database.admin(&format!("BEGIN; {attach}; COMMIT; {detach}")));
}

#[test]
fn inheriting_tables_need_their_own_triggers() {
    let schema = format!("{USERS} CREATE TABLE admins () INHERITS (users)");
    let (app, follower, cache) = Deployment::followed(&schema, &[users()]);
    let database = &app.database;
    app.invalidates(&cache, &["4", "#team:40"], || {
        database.write("INSERT INTO admins VALUES (4, 40)")
    });
    app.flushes(&cache, || database.admin("TRUNCATE admins"));

    database.admin("CREATE TABLE owners () INHERITS (admins)");
    wait_for_failure(&follower, &["owners"]);
    cache.loses(&["5"], || database.write("INSERT INTO owners VALUES (5, 50)"));
    database.psql(&app.config.script()).succeeds();
    app.settle(&follower);
    app.invalidates(&cache, &["5", "#team:50"], || {
        database.write("DELETE FROM users WHERE id = 5")
    });
}

#[test]
fn renamed_enum_label_flushes() {
    let schema = "CREATE TYPE team AS ENUM ('red'); CREATE TYPE plan AS ENUM ('free');
        CREATE TABLE users (id int, team team, plan plan);
        INSERT INTO users VALUES (1, 'red', 'free')";
    let (app, _follower, cache) = Deployment::followed(schema, &[users()]);
    app.flushes(&cache, || app.database.admin("ALTER TYPE team RENAME VALUE 'red' TO 'blue'"));
    // No template has this column, but the cached values do.
    app.flushes(&cache, || app.database.admin("ALTER TYPE plan RENAME VALUE 'free' TO 'basic'"));
    app.invalidates(&cache, &["#team:blue"], || app.database.write("DELETE FROM users"));
}

#[test]
fn changed_policy_flushes() {
    let schema = format!("{USERS} CREATE POLICY visible ON users USING (true)");
    let (app, _follower, cache) = Deployment::followed(&schema, &[users()]);
    app.flushes(&cache, || app.database.admin("ALTER POLICY visible ON users USING (id > 1)"));
}
