//! Events that must flush nothing, or only the namespaces of one table.

use weft::watch::RecordKind;

use crate::harness::{
    Deployment, Entries, Mode, USERS, in_both_modes, records, table, users, wait_for_failure,
    wait_for_recovery,
};

in_both_modes!(
    problem_of_a_table_flushes_only_its_namespaces,
    repeated_grant_and_script_flush_nothing,
);

fn problem_of_a_table_flushes_only_its_namespaces(mode: Mode) {
    let schema = format!("{USERS} CREATE TABLE coupons (code text)");
    let tables = [users(), table("coupons", "coupons", &["{code}"], &[])];
    let (app, follower, cache) = Deployment::followed_in(mode, &schema, &tables);
    let (coupons, script) = (Entries::new(&app.mesh, "coupons"), app.config.script());
    let trigger = app.database.trigger("coupons");
    for (fault, repair) in [
        (
            "ALTER TABLE coupons DISABLE TRIGGER ALL; ALTER TABLE coupons ENABLE TRIGGER ALL",
            &*script,
        ),
        (&format!("DROP TRIGGER {trigger} ON coupons"), &script),
        ("ALTER TABLE coupons RENAME code TO id", "ALTER TABLE coupons RENAME id TO code"),
    ] {
        cache.fill(&["2"]);
        app.database.admin(fault);
        wait_for_failure(&follower, &["coupons"]);
        app.wait_for_catalog_check();
        let flushes = records(&app.mesh, "coupons", || coupons.wait_for_flush());
        assert!(
            flushes.iter().all(|it| it.kind == RecordKind::Namespace && it.soft),
            "{flushes:?}"
        );
        app.assert_follows_users(&cache);
        coupons.loses(&["unreported"], || app.database.psql(repair).succeeds());
        wait_for_recovery(&follower);
        app.wait_for_catalog_check();
        assert!(cache.has("2"), "users were flushed after {fault}");
    }
    app.invalidates(&coupons, &["a"], || app.database.write("INSERT INTO coupons VALUES ('a')"));
}

fn repeated_grant_and_script_flush_nothing(mode: Mode) {
    let grant = "GRANT SELECT ON users TO writer";
    let (app, _follower, cache) =
        Deployment::followed_in(mode, &format!("{USERS} {grant}"), &[users()]);
    for sql in [grant, &app.config.script()] {
        cache.fill(&["1"]);
        app.database.psql(sql).succeeds();
        app.wait_for_catalog_check();
        assert!(cache.has("1"), "a flush after {sql}");
    }
}

#[test]
fn nondeterministic_collation_of_a_key_is_a_warning() {
    let schema = "
        CREATE COLLATION caseless
            (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
        CREATE TABLE users (email text COLLATE caseless, name text COLLATE caseless, city text)";
    let app = Deployment::new(schema, &[table("users", "users", &["{email}", "{city}"], &[])]);
    let outcome = app.config.check();
    outcome.exits(0, &["collation", "email"]);
    assert_eq!(outcome.stderr.lines().count(), 1, "{outcome:?}");
}
