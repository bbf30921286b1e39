//! Installing, running and removing a source fails no statement, and holds only stated resources.

use std::thread;

use weft_test_support::wait_until;

use crate::harness::{
    Config, Database, Deployment, Entries, Mode, USERS, in_both_modes, table, users,
    wait_for_failure,
};
use crate::support::TIMEOUT;

in_both_modes!(
    scripts_fail_no_statement_of_a_busy_application,
    script_locks_no_table_whose_trigger_is_correct,
    stalled_commit_causes_no_flush_and_no_more_connections,
    check_names_the_connection_limit_of_the_role,
);

const ORDERS: &str = "
    CREATE TABLE orders (id int, total int) PARTITION BY RANGE (id);
    CREATE TABLE early PARTITION OF orders FOR VALUES FROM (0) TO (4);
    CREATE TABLE late PARTITION OF orders DEFAULT;
    INSERT INTO orders SELECT generate_series(0, 9);";

fn tables() -> [String; 2] {
    [users(), table("orders", "orders", &["{id}"], &[])]
}

fn scripts_fail_no_statement_of_a_busy_application(mode: Mode) {
    let database = mode.database(&format!("{USERS} {ORDERS}"));
    let config = Config::with(mode, &database.url("follower"), &[], &tables());
    let scripts = [(config.script(), "4"), (config.removal(), "0")];
    let run = |(script, triggers): &(String, &str)| {
        database.psql(script).succeeds();
        let count = "SELECT count(*) FROM pg_trigger WHERE tgenabled = 'A'";
        assert_eq!(database.admin(count), *triggers);
    };
    under_load(&database, || {
        scripts.iter().cycle().take(8).for_each(run);
        for script in &scripts {
            thread::scope(|scope| {
                let mut long = database.session("writer");
                long.run("BEGIN; UPDATE orders SET total = 1 WHERE id = 9");
                let running = scope.spawn(|| run(script));
                // The transaction outlasts the clients' `lock_timeout`.
                database.wait_for(
                    "bool_or(now() - query_start > '2s') FROM pg_stat_activity
                     WHERE application_name = 'psql'",
                );
                assert!(!running.is_finished());
                long.run("COMMIT");
            });
        }
    });
}

/// Runs `action` while eight writers and two readers use both tables, in either order.
fn under_load(database: &Database, action: impl FnOnce() + Send) {
    let clients = Vec::from_iter((0..10).map(|id| {
        let mut statements = ["users", "orders"].map(|table| match id {
            0..8 => format!("UPDATE {table} SET id = id WHERE id = {id}"),
            _ => format!("SELECT count(*) FROM {table}"),
        });
        statements.rotate_left(id % 2);
        (database.session("writer"), statements.join("; SELECT pg_sleep(0.01); "))
    }));
    thread::scope(|scope| {
        let action = &scope.spawn(action);
        thread::scope(|scope| {
            for (mut session, transaction) in clients {
                scope.spawn(move || {
                    session.run("SET lock_timeout = '1s'");
                    while !action.is_finished() {
                        session.run(&transaction);
                    }
                });
            }
        });
    });
}

#[test]
fn migration_gives_up_if_it_blocks_the_transaction_that_it_waits_for() {
    let database = Database::start(&format!("{USERS} {ORDERS}"));
    let script = Config::new(&database.url("follower"), &tables()).script();
    let (mut application, mut migration) = (database.session("writer"), database.session("weft"));
    application.run("BEGIN; UPDATE orders SET total = 1");
    migration.run("BEGIN; SET LOCAL statement_timeout = '25s'; ALTER TABLE users ADD age int");
    thread::scope(|scope| {
        scope.spawn(|| application.run("UPDATE users SET name = 'a'; COMMIT"));
        let error = migration.try_run(&script).unwrap_err().to_string();
        assert!(error.contains("outside a transaction"), "{error}");
    });
}

#[test]
fn server_that_hides_its_activity_can_be_followed() {
    let schema = format!(
        "{USERS} ALTER TABLE users OWNER TO writer; GRANT CREATE ON DATABASE postgres TO writer;
         REVOKE SELECT ON pg_stat_activity, pg_locks FROM PUBLIC; GRANT SELECT ON pg_locks TO follower"
    );
    let database = Database::start(&schema);
    let config = Config::new(&database.url("follower"), &[users()]);
    database.write(&config.script());
    config.check().succeeds();
    database.write(&config.removal());
}

#[test]
fn slot_releases_the_log_that_it_has_read() {
    let (app, _follower, cache) = Deployment::followed_in(Mode::Log, USERS, &[users()]);
    app.assert_follows_users(&cache);
    let position = app.database.admin("SELECT pg_current_wal_lsn()");
    let (mut session, released) = (
        app.database.session("weft"),
        format!("CHECKPOINT; SELECT restart_lsn > '{position}' FROM pg_replication_slots"),
    );
    // A slot restarts from a list of running transactions, which a checkpoint writes.
    wait_until("the slot advances", TIMEOUT, || session.run(&released) == "t");
}

#[test]
fn slot_is_dropped_if_an_open_transaction_makes_it_retain_the_log() {
    let mut app = Deployment::new_in(Mode::Log, USERS, &[users()]);
    app.database.restart_with(&["max_wal_size = '32MB'", "min_wal_size = '32MB'"]);
    let (cache, follower) = (Entries::new(&app.mesh, "users"), app.follower("first"));
    app.settle(&follower);
    let (mut open, mut filler) = (app.database.session("writer"), app.database.session("weft"));
    open.run("BEGIN; DELETE FROM users WHERE id = 2");
    // Each segment has 16 MiB.
    for _ in 0..68 {
        filler.run("SELECT pg_logical_emit_message(false, 'filler', ''), pg_switch_wal()");
    }
    wait_for_failure(&follower, &["slot", "transaction"]);
    app.database.wait_for("count(*) = 0 FROM pg_replication_slots");
    cache.loses(&["2"], || open.run("COMMIT"));
    app.settle(&follower);
    app.assert_follows_users(&cache);
}

fn script_locks_no_table_whose_trigger_is_correct(mode: Mode) {
    let app = Deployment::new_in(mode, &format!("{USERS} {ORDERS}"), &tables());
    app.database.admin("ALTER TABLE row_barrier DISABLE TRIGGER USER");
    let mut holder = app.database.session("weft");
    holder.run("BEGIN; LOCK users, orders");
    app.database
        .psql(&format!("SET statement_timeout = '20s'; {}", app.config.script()))
        .succeeds();
    holder.run("COMMIT");
    app.config.check().succeeds();
}

fn stalled_commit_causes_no_flush_and_no_more_connections(mode: Mode) {
    let (app, _first, cache) = Deployment::followed_in(mode, USERS, &[users()]);
    let (database, _second) = (&app.database, app.follower("second"));
    app.wait_for_checkpoint();
    let stated = if mode == Mode::Log { 3 } else { 2 };
    let connections = "FROM pg_stat_activity WHERE usename = 'follower'";
    let mut session = database.session("weft");
    app.invalidates(&cache, &["1"], || {
        database.require_standbys("absent");
        let mut commits = vec![database.stall("UPDATE users SET name = 'a' WHERE id = 1")];
        if mode == Mode::Log {
            // Each would fail if it waited for a lock of the first.
            let insert = |id| database.stall(&format!("INSERT INTO users VALUES ({id})"));
            commits.extend((10..17).map(insert));
            cache.loses(&["2"], || {
                database.write("SET synchronous_commit = local; DELETE FROM users WHERE id = 2");
            });
        }
        // Every 30 s, each follower briefly opens one more connection.
        let has_lasted = "SELECT bool_or(now() - query_start > '35s') FROM pg_stat_activity
            WHERE usename = 'writer'";
        wait_until("the stall spans a check of the address", 2 * TIMEOUT, || {
            let open = session.run(&format!("SELECT count(*) {connections}"));
            assert!(open.parse::<u32>().expect("a number") <= 2 * (stated + 1), "{open} are open");
            assert!(cache.has("1"), "a flush, or the invalidation of an invisible commit");
            session.run(has_lasted) == "t"
        });
        if mode == Mode::Notify {
            app.config.check().exits(1, &["stalled commit"]);
        }
        database.wait_for(&format!("count(*) <= 2 * {stated} {connections}"));
        database.require_standbys("");
        for commit in commits {
            commit.join().expect("the commit succeeds");
        }
        app.wait_for_checkpoint();
    });
}

fn check_names_the_connection_limit_of_the_role(mode: Mode) {
    let app = Deployment::new_in(mode, USERS, &[users()]);
    for limit in [0, 1] {
        app.database.admin(&format!("ALTER ROLE follower CONNECTION LIMIT {limit}"));
        let outcome = app.config.check();
        outcome.exits(1, &["CONNECTION LIMIT"]);
        assert!(!outcome.stderr.contains("pooler"), "{outcome:?}");
    }
}

#[test]
fn killed_and_frozen_followers_leave_no_slot() {
    let (app, streaming, cache) = Deployment::followed_in(Mode::Log, USERS, &[users()]);
    let database = &app.database;
    let wait_for_slots = |ready: u32, waiting: u32| {
        let query = format!(
            "SELECT count(confirmed_flush_lsn) = {ready} AND count(*) = {ready} + {waiting}
             FROM pg_replication_slots WHERE temporary AND slot_name ~ '^weft_'"
        );
        let mut session = database.session("weft");
        // After 30 s, the timeouts for frozen followers would remove a killed one's slot too.
        wait_until(&query, TIMEOUT * 2 / 3, || session.run(&query) == "t");
    };
    let killed = app.follower("killed");
    wait_for_slots(2, 0);
    killed.kill();
    wait_for_slots(1, 0);

    // A follower waits for older transactions without a slot, and its slot for newer ones.
    let start_waiting = |name, ready| {
        let [mut older, mut newer] = [(); 2].map(|()| database.session("writer"));
        let start = older.run("BEGIN; DELETE FROM users WHERE id = 3; SELECT now()");
        let follower = app.follower(name);
        database.wait_for(&format!(
            "bool_or(query ~ 'pg_snapshot_xmin' AND query_start > '{start}')
             FROM pg_stat_activity WHERE usename = 'follower'"
        ));
        wait_for_slots(ready, 0);
        newer.run("BEGIN; UPDATE users SET name = 'a' WHERE id = 2");
        older.run("ROLLBACK");
        wait_for_slots(ready, 1);
        (follower, newer)
    };
    let (killed, open) = start_waiting("killed-waiting", 1);
    killed.kill();
    wait_for_slots(1, 0);
    drop(open);

    // One follower freezes in each state: with an unread slot, waiting for one, and streaming.
    let (idle, open) = start_waiting("idle", 1);
    idle.pause();
    drop(open);
    let (waiting, mut open) = start_waiting("waiting", 2);
    waiting.pause();
    streaming.pause();
    let mut session = database.session("weft");
    wait_until("the slots are gone", 2 * TIMEOUT, || {
        session.run("SELECT count(*) FROM pg_replication_slots") == "0"
    });

    open.run("COMMIT");
    cache.loses(&["2"], || streaming.resume());
    app.settle(&streaming);
    app.assert_follows_users(&cache);
}
