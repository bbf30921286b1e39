//! Installing and removing the triggers with `weft source sql` and `psql`.

use crate::harness::{Config, Database, Deployment, Mode, USERS, in_both_modes, table, users};

in_both_modes!(odd_names_stay_names);

const OBJECTS: &str = "SELECT (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^weft_')
    || ' triggers, ' || (SELECT count(*) FROM pg_proc WHERE proname ~ '^weft_')
    || ' functions, ' || (SELECT count(*) FROM pg_namespace WHERE nspname ~ '^weft_')
    || ' schemas'";

fn odd_names_stay_names(mode: Mode) {
    let names = [
        "Or\"der's",
        "a b.c",
        "$$ $weft$",
        r"back\slash\",
        "100%s %I %",
        ":x; -- /*",
        "select",
        "größe",
    ]
    .map(|name| format!("\"{}\"", name.replace('"', "\"\"")));
    let mut schema =
        r#"CREATE TABLE "My Users" ("User Id" int); CREATE TABLE "my users" ();"#.to_owned();
    let mut tables = vec![table("My Users", "users", &["{User Id}"], &[])];
    for name in &names {
        schema += &format!("CREATE SCHEMA {name}; CREATE TABLE {name}.{name} ({name} int);");
        tables.push(table(&format!("{name}.{name}"), "users", &[&format!("{{{name}}}")], &[]));
    }
    let (app, _follower, cache) = Deployment::followed_in(mode, &schema, &tables);
    app.config.check().succeeds();
    app.invalidates(&cache, &["1"], || app.database.write(r#"INSERT INTO "My Users" VALUES (1)"#));
    for name in &names {
        for strings in ["on", "off"] {
            let sql = format!(
                "SET standard_conforming_strings = {strings}; INSERT INTO {name}.{name} VALUES (2)"
            );
            app.invalidates(&cache, &["2"], || app.database.admin(&sql));
        }
    }
    app.database.psql(&app.config.removal()).succeeds();
    assert_eq!(app.database.admin(OBJECTS), "0 triggers, 0 functions, 0 schemas");
    assert_eq!(app.database.admin("SELECT count(*) FROM pg_publication"), "0");
}

#[test]
fn script_saved_with_crlf_can_run_twice() {
    let (app, follower, cache) = Deployment::followed(USERS, &[users()]);
    let objects = app.database.admin(OBJECTS);
    app.database.psql(&app.config.removal()).succeeds();
    let script = app.config.script().replace('\n', "\r\n");
    for _ in 0..2 {
        app.database.psql(&script).succeeds();
        app.config.check().succeeds();
    }
    assert_eq!(app.database.admin(OBJECTS), objects);
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

#[test]
fn owner_can_install_and_remove_triggers_in_a_migration() {
    let database = Database::start(&format!(
        "{USERS} ALTER TABLE users OWNER TO writer; GRANT CREATE ON DATABASE postgres TO writer;
         CREATE TRIGGER own BEFORE UPDATE ON users
             FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    ));
    let config = Config::new(&database.url("follower"), &[users()]);
    let mut owner = database.session("writer");
    owner.run(&format!("BEGIN; {} COMMIT; UPDATE users SET name = 'a'", config.script()));
    assert_eq!(database.admin(OBJECTS), "1 triggers, 1 functions, 1 schemas");
    config.check().succeeds();
    for _ in 0..2 {
        owner.run(&config.removal());
        assert_eq!(database.admin(OBJECTS), "0 triggers, 0 functions, 0 schemas");
    }
    owner.run("UPDATE users SET name = 'b'; DROP TRIGGER own ON users");
    config.check().exits(1, &["users", "weft source sql"]);
}

#[test]
fn script_and_check_name_the_wrong_table_column_or_type() {
    let database = Database::start(&format!(
        "{USERS} CREATE VIEW staff AS TABLE users;
         CREATE TABLE items (price numeric, code char(4), added timestamptz, sizes int[])"
    ));
    for (name, key, words) in [
        ("missing", "{id}", &["missing"][..]),
        ("Users", "{id}", &["Users"]),
        ("elsewhere.users", "{id}", &["elsewhere"]),
        ("staff", "{id}", &["staff", "table"]),
        ("items", "{colour}", &["items", "colour"]),
        ("items", "{price}", &["price", "numeric", "uuid"]),
        ("items", "{code}", &["code", "character"]),
        ("items", "{added}", &["added", "timestamp"]),
        ("items", "{sizes}", &["sizes", "integer[]"]),
    ] {
        let config =
            Config::new(&database.url("follower"), &[users(), table(name, "other", &[key], &[])]);
        config.check().exits(1, words);
        database.psql(&config.script()).exits(3, words);
        assert_eq!(database.admin(OBJECTS), "0 triggers, 0 functions, 0 schemas", "{name} {key}");
    }
}

#[test]
fn second_owner_is_told_which_grant_it_needs() {
    let schema = format!("{USERS} CREATE TABLE own (id int); ALTER TABLE own OWNER TO writer");
    let app = Deployment::new(&schema, &[users()]);
    let config = Config::new(&app.database.url("follower"), &[table("own", "own", &["{id}"], &[])]);
    let script = format!("SET ROLE writer; {}", config.script());
    let grant = "GRANT CREATE ON SCHEMA weft_source TO writer";
    app.database.psql(&script).exits(3, &[grant]);
    app.database.admin(grant);
    app.database.psql(&script).succeeds();
    config.check().succeeds();
}

#[test]
fn file_with_two_sources_needs_a_choice() {
    let second = "[[source]]\nurl = 'postgres://127.0.0.1:1/b'\n".to_owned();
    let tables = [users(), second, table("orders", "orders", &["{id}"], &[])];
    let config = Config::new("postgres://127.0.0.1:1/a", &tables);
    config.run(&["source", "sql"]).exits(2, &["--source 2 for 127.0.0.1:1/b"]);
    let script = config.run(&["source", "sql", "--source", "2"]).succeeds();
    assert!(script.contains("'orders'") && !script.contains("'users'"), "{script}");
}

#[test]
fn removal_leaves_a_publication_that_another_role_owns() {
    let database = Mode::Log.database(&format!(
        "{USERS} ALTER TABLE users OWNER TO writer; GRANT CREATE ON DATABASE postgres TO writer;
         CREATE PUBLICATION weft_source"
    ));
    let config = Config::with(Mode::Log, &database.url("follower"), &[], &[users()]);
    database.write(&config.script());
    config.check().succeeds();
    database.write(&config.removal());
    assert_eq!(database.admin("SELECT to_regnamespace('weft_source')"), "");
    assert_eq!(database.admin("SELECT pubname FROM pg_publication"), "weft_source");
}
