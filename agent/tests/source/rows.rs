//! The keys and tags that changed rows invalidate.

use crate::harness::{Deployment, Entries, Mode, USERS, in_both_modes, table, users};

in_both_modes!(
    every_kind_of_write_invalidates_old_and_new_keys_and_tags,
    only_committed_changes_invalidate,
    values_have_the_text_of_rust_and_python_in_any_session,
    huge_rows_commit_and_flush_only_if_a_mapped_column_is_huge,
    bulk_update_flushes_only_its_table_and_only_for_its_transaction,
    trigger_uses_no_subtransaction_ids,
    keys_of_a_latin1_database_are_utf8
);

fn every_kind_of_write_invalidates_old_and_new_keys_and_tags(mode: Mode) {
    let schema = format!(
        "{USERS} CREATE TABLE teams (id int PRIMARY KEY);
         INSERT INTO teams SELECT generate_series(10, 90, 10);
         ALTER TABLE users ADD FOREIGN KEY (team) REFERENCES teams
             ON DELETE CASCADE ON UPDATE CASCADE"
    );
    let (app, _follower, cache) = Deployment::followed_in(mode, &schema, &[users()]);
    assert!(app.database.session("follower").try_run("TABLE users").is_err());
    cache.fill(&["1", "#team:10"]);
    for (sql, names) in [
        ("INSERT INTO users VALUES (4, 40)", &["4", "#team:40"][..]),
        ("UPDATE users SET name = 'Di' WHERE id = 4", &["4", "#team:40"]),
        ("UPDATE users SET id = 5, team = 50 WHERE id = 4", &["4", "5", "#team:40", "#team:50"]),
        (
            "INSERT INTO users VALUES (5) ON CONFLICT (id) DO UPDATE SET team = 60",
            &["5", "#team:50", "#team:60"],
        ),
        ("DELETE FROM users WHERE id = 5", &["5", "#team:60"]),
        ("UPDATE teams SET id = 21 WHERE id = 20", &["2", "#team:20", "#team:21"]),
        ("DELETE FROM teams WHERE id = 21", &["2", "#team:21"]),
    ] {
        app.invalidates(&cache, names, || app.database.write(sql));
    }
    app.invalidates(&cache, &["7", "8", "#team:70", "#team:80"], || {
        app.database.psql("COPY users (id, team) FROM STDIN;\n7\t70\n8\t80\n\\.\n").succeeds()
    });
    app.invalidates(&cache, &["3", "#team:30"], || {
        app.database.admin("SET session_replication_role = replica; DELETE FROM users WHERE id = 3")
    });
    assert!(cache.has("1") && cache.has("#team:10"));
}

fn only_committed_changes_invalidate(mode: Mode) {
    let (app, _follower, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let mut writer = app.database.session("writer");
    let all = ["1", "2", "3", "#team:10", "#team:20", "#team:30"];
    cache.fill(&all);
    writer.run("BEGIN; DELETE FROM users; ROLLBACK");
    // The abandoned bulk insert must neither flush, nor suppress the later notifications.
    writer.run(
        "BEGIN; DELETE FROM users WHERE id = 1;
         SAVEPOINT abandoned; DELETE FROM users;
         INSERT INTO users SELECT generate_series(100, 15000); ROLLBACK TO abandoned;
         SAVEPOINT kept; DELETE FROM users WHERE id = 3; RELEASE kept",
    );
    app.wait_for_catalog_check();
    assert_eq!(all.map(|name| cache.has(name)), [true; 6]);
    app.invalidates(&cache, &["1", "3", "#team:10", "#team:30"], || writer.run("COMMIT"));
    assert!(cache.has("2") && cache.has("#team:20"));
}

fn values_have_the_text_of_rust_and_python_in_any_session(mode: Mode) {
    let schema = "CREATE TYPE mood AS ENUM ('so so');
        CREATE TABLE users (s int2, n int8, u uuid, m mood, d date, b bool, t text, v varchar(9))";
    let keys = ["s{s}", "{n}", "{u}", "{m}", "{d}", "{b}", "{{{t}}}"];
    let tables =
        [table("users", "users", &keys, &["all"]), table("users", "pairs", &["{t}:{v}"], &[])];
    let (app, _follower, cache) = Deployment::followed_in(mode, schema, &tables);
    let uuid = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11";
    let names =
        ["s-7", "9223372036854775807", uuid, "so so", "2024-02-29", "true", "{\"é\n🦀}", "#all"];
    app.invalidates(&cache, &names, || {
        app.database.write(&format!(
            "SET DateStyle = German; SET search_path = '';
             INSERT INTO public.users VALUES (-7, {}, '{}', 'so so', '2024-02-29', 'y', '\"é\n🦀')",
            i64::MAX,
            uuid.to_uppercase()
        ));
    });
    app.invalidates(&cache, &[r"s\N", "false", "{}"], || {
        app.database.write("INSERT INTO users (b, t) VALUES (false, '')");
    });
    app.invalidates(&Entries::new(&app.mesh, "pairs"), &[r"a\:b:c\\d", r"a:b:c\d"], || {
        app.database.write(r"INSERT INTO users (t, v) VALUES ('a:b', 'c\d')");
    });
}

fn huge_rows_commit_and_flush_only_if_a_mapped_column_is_huge(mode: Mode) {
    let schema = "CREATE TABLE users (id text, biography text)";
    let (app, _follower, cache) =
        Deployment::followed_in(mode, schema, &[table("users", "users", &["{id}"], &[])]);
    let mut writer = app.database.session("writer");
    app.flushes(&cache, || writer.run("INSERT INTO users VALUES (repeat('x', 5000000))"));
    // Characters and escapes of several bytes count in full towards a notification's limit.
    let near_limit = Vec::from_iter((7_970..=8_001).map(|bytes| "x".repeat(bytes)));
    for ids in [vec!["🦀".repeat(2_001)], vec!["\"".repeat(7_000)], near_limit] {
        let ids = Vec::from_iter(ids.iter().map(String::as_str));
        let insert = || {
            for id in &ids {
                writer.run(&format!("INSERT INTO users VALUES ('{id}')"));
            }
        };
        match mode {
            Mode::Notify => app.flushes(&cache, insert),
            Mode::Log => app.invalidates(&cache, &ids, insert),
        }
    }
    app.invalidates(&cache, &["a"], || {
        writer.run("INSERT INTO users VALUES ('a', repeat('x', 5000000))")
    });
}

fn bulk_update_flushes_only_its_table_and_only_for_its_transaction(mode: Mode) {
    let schema = format!(
        "{USERS} INSERT INTO users SELECT generate_series(4, 30000); CREATE TABLE orders (id int)"
    );
    let tables = [users(), table("orders", "orders", &["{id}"], &[])];
    let (app, _follower, cache) = Deployment::followed_in(mode, &schema, &tables);
    let mut writer = app.database.session("writer");
    app.invalidates(&Entries::new(&app.mesh, "orders"), &["7"], || {
        app.flushes(&cache, || {
            writer.run("UPDATE users SET name = 'a'; INSERT INTO orders VALUES (7)")
        });
    });
    app.invalidates(&cache, &["1", "2000", "#team:30"], || {
        writer.run("UPDATE users SET name = 'b' WHERE id <= 2000")
    });
}

/// Over 64 subtransactions with IDs in one transaction slow down the snapshots of all sessions.
fn trigger_uses_no_subtransaction_ids(mode: Mode) {
    let (app, _follower, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let mut writer = app.database.session("writer");
    let before = writer.run("SELECT pg_current_xact_id()");
    let used = writer.run(&format!(
        "BEGIN; INSERT INTO users SELECT generate_series(4, 1000); COMMIT;
         SELECT pg_current_xact_id()::text::bigint - {before}"
    ));
    // Heartbeats and autovacuum take a few.
    assert!(used.parse::<u32>().expect("a number") < 64, "{used} transaction IDs");
    app.assert_follows_users(&cache);
}

fn keys_of_a_latin1_database_are_utf8(mode: Mode) {
    // The database has only ASCII so far, so it can be relabelled.
    let schema = "CREATE TABLE users (id text);
        UPDATE pg_database SET encoding = pg_char_to_encoding('LATIN1') WHERE datname = 'postgres'";
    let (app, _follower, cache) =
        Deployment::followed_in(mode, schema, &[table("users", "users", &["{id}"], &[])]);
    assert_eq!(app.database.admin("SELECT octet_length('é')"), "1");
    // The bytes of the second are also valid UTF-8.
    app.invalidates(&cache, &["größe", "Ã©"], || {
        app.database.write("INSERT INTO users VALUES ('größe'), ('Ã©')");
    });
}
