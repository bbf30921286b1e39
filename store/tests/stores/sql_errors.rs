//! SQL stores classify errors, and replace connections that keep failing.

use std::time::Duration;

use sqlx::pool::PoolOptions;
use sqlx::{MySqlPool, PgPool, raw_sql};
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_store::presets::PresetError;
use weft_store::{Store, TableError};
use weft_test_support::postgres::Postgres;
use weft_test_support::proxy::Proxy;

use crate::adapters::{
    DEADLINE, Sql, assert_permanent, assert_transient, eventually, get, pool, put, scan_all,
    sqlite_options, sqlite_pool,
};
use crate::servers::{Kind, Server};

/// Writes each code as a key, to a table whose trigger raises the error with that code.
async fn check_codes(store: impl Store, transient: &str, permanent: &str) {
    for code in transient.split(' ') {
        let error = store.write(&[put(code, "1")]).await.expect_err("the trigger fails");
        assert!(error.is_transient(), "{code}: {error}");
    }
    for code in permanent.split(' ') {
        let error = store.write(&[put(code, "1")]).await.expect_err("the trigger fails");
        assert!(!error.is_transient(), "{code}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_on_postgres_are_transient_if_a_retry_can_succeed() {
    let server = Server::start(Kind::Postgres).await;
    let database: PgPool = pool(&server.url(), 2).await;
    let store = database.open("failing").await.expect("a new table");
    let trigger = "CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS \
         $$ BEGIN RAISE USING ERRCODE = convert_from(NEW.id, 'UTF8'); END $$; \
         CREATE TRIGGER fail BEFORE INSERT ON failing FOR EACH ROW EXECUTE FUNCTION fail()";
    database.run(trigger).await;
    let transient = "08006 25006 25P03 26000 40001 40P01 53100 53300 55P03 57014 57P01 58030 72000";
    let permanent = "0A000 22021 23514 28P01 40002 42501 42P01 54000 55000 57P04 XX001";
    check_codes(store, transient, permanent).await;
}

on_mysql_and_mariadb!(errors_are_transient_if_a_retry_can_succeed);
async fn errors_are_transient_if_a_retry_can_succeed(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.url(), 2).await;
    let store = database.open("failing").await.expect("a new table");
    let trigger = "CREATE TRIGGER fail BEFORE INSERT ON failing FOR EACH ROW BEGIN \
         DECLARE number INT DEFAULT CAST(NEW.id AS SIGNED); \
         SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = number; END";
    pool::<sqlx::MySql>(&server.admin_url(), 1).await.run(trigger).await;
    let transient = "1020 1021 1040 1041 1047 1114 1203 1205 1213 1226 1290 1317 1615 1836 1969 \
                     3024 3032 3101 4031";
    check_codes(store, transient, "1045 1054 1062 1142 1146 1153 1406 4025").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_on_sqlite_are_transient_if_a_retry_can_succeed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let options = sqlite_options(&directory).busy_timeout(Duration::ZERO);
    let (database, other) = (sqlite_pool(options.clone()).await, sqlite_pool(options).await);
    let store = database.open("failing").await.expect("a new table");
    other.run("BEGIN IMMEDIATE").await;
    assert_transient(store.write(&[put("a", "1")]).await, "locked");
    other.run("ROLLBACK").await;

    database.run("PRAGMA max_page_count = 20").await;
    assert_transient(store.write(&[put("a", vec![0; 1 << 20])]).await, "full");
    // SQLite has rolled that transaction back by itself, which must not confuse later ones.
    store.write(&[put("a", "1")]).await.expect("a small value fits");
    assert_eq!(other.number("SELECT count(*) FROM failing").await, 1);

    // Interrupts the next statement that runs for more than a few instructions.
    let mut connection = database.acquire().await.expect("a connection");
    let mut calls = 0;
    connection.lock_handle().await.expect("a handle").set_progress_handler(50, move || {
        calls += 1;
        calls > 1
    });
    drop(connection);
    let batch: Vec<_> = (0..50).map(|key| put([key], "1")).collect();
    assert_transient(store.write(&batch).await, "interrupted");
    store.write(&batch).await.expect("a retry succeeds");

    database.run("DROP TABLE failing").await;
    assert_permanent(store.write(&[put("a", "1")]).await, "no such table");
}

/// Opens all four connections of `pool`, and waits until they are idle.
async fn fill<D: sqlx::Database>(pool: &sqlx::Pool<D>) {
    let all = tokio::try_join!(pool.acquire(), pool.acquire(), pool.acquire(), pool.acquire());
    drop(all.expect("the server runs"));
    eventually("the connections are idle", async || pool.num_idle() == 4).await;
}

/// Checks that one failed write is enough to move the whole pool to the new primary.
async fn check_failover(store: impl Store, new_primary: &impl Sql) {
    assert_transient(store.write(&[put("a", "1")]).await, "read-only");
    store.write(&[put("a", "2")]).await.expect("the retry uses a new connection");
    assert_eq!(new_primary.number("SELECT count(*) FROM moved").await, 1);
    for _ in 0..4 {
        assert_eq!(get(&store, "a").await.as_deref(), Some("2"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_on_postgres_replaces_connections_to_the_demoted_primary() {
    let demoted = ["-c", "default_transaction_read_only=on"];
    let (old, new) =
        tokio::join!(Server::start_with(Kind::Postgres, &demoted), Server::start(Kind::Postgres));
    let writable = format!("{}?options[default_transaction_read_only]=off", old.url());
    pool::<sqlx::Postgres>(&writable, 1).await.open("moved").await.expect("a new table");
    let new_primary: PgPool = pool(&new.url(), 1).await;
    new_primary.open("moved").await.expect("a new table");

    let proxy = Proxy::start(old.port()).await;
    let database: PgPool = pool(&old.url_at(proxy.port()), 4).await;
    let store = database.open("moved").await.expect("a standby has the table too");
    fill(&database).await;
    proxy.redirect(new.port());
    check_failover(store, &new_primary).await;
}

on_mysql_and_mariadb!(failover_replaces_connections_to_the_demoted_primary);
async fn failover_replaces_connections_to_the_demoted_primary(kind: Kind) {
    let (old, new) = tokio::join!(Server::start(kind), Server::start(kind));
    let roots: [MySqlPool; 2] = [pool(&old.admin_url(), 1).await, pool(&new.admin_url(), 1).await];
    for root in &roots {
        root.open("moved").await.expect("a new table");
    }
    let proxy = Proxy::start(old.port()).await;
    let database: MySqlPool = pool(&old.url_at(proxy.port()), 4).await;
    let store = database.open("moved").await.expect("the table exists");
    fill(&database).await;
    proxy.redirect(new.port());
    // MySQL's failover tools set this one, which MariaDB lacks.
    let setting = if kind == Kind::MySql { "super_read_only" } else { "read_only" };
    roots[0].run(&format!("SET GLOBAL {setting} = ON")).await;
    check_failover(store, &roots[1]).await;
}

/// Checks that no read returns the data of a server that `demote` has made read-only.
async fn check_readers<D: sqlx::Database>(kind: Kind, demote: &str, is_demoted: &str)
where
    sqlx::Pool<D>: Sql,
{
    let (old, new) = tokio::join!(Server::start(kind), Server::start(kind));
    let proxy = Proxy::start(old.port()).await;
    let open = async |url: String| {
        let database = pool::<D>(&url, 4).await;
        let store = database.open("moved").await.expect("a valid table");
        fill(&database).await;
        (database, store)
    };
    let (shared, reader) = open(old.url_at(proxy.port())).await;
    let (_, scanner) = open(old.url_at(proxy.port())).await;
    let admin = pool::<D>(&old.admin_url(), 1).await;
    open(new.url()).await.1.write(&[put("a", "2")]).await.expect("a write");
    assert_eq!(get(&reader, "a").await, None);
    let in_use = shared.acquire().await.expect("a connection");

    for statement in demote.split(';') {
        admin.run(statement).await;
    }
    // A new connection shows that the server has passed the setting on to all the others.
    let is_demoted = async || pool::<D>(&old.url(), 1).await.number(is_demoted).await == 1;
    eventually("the server is read-only", is_demoted).await;
    proxy.redirect(new.port());
    assert_eq!(scan_all(&scanner).await.0, [b"a"]);
    let read = async || assert_eq!(get(&reader, "a").await.as_deref(), Some("2"));
    tokio::join!(read(), read(), read());
    drop(in_use);
    for _ in 0..8 {
        read().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_moves_a_reader_on_postgres() {
    let demote = "ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()";
    let is_demoted = "SELECT current_setting('transaction_read_only')::bool::int::bigint";
    check_readers::<sqlx::Postgres>(Kind::Postgres, demote, is_demoted).await;
}

on_mysql_and_mariadb!(failover_moves_a_reader);
async fn failover_moves_a_reader(kind: Kind) {
    let is_demoted = "SELECT CAST(@@read_only AS SIGNED)";
    check_readers::<sqlx::MySql>(kind, "SET GLOBAL read_only = ON", is_demoted).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_moves_a_reader_off_a_standby_only_when_its_address_moves() {
    let primary = Postgres::primary();
    let writable: PgPool = pool(&primary.url(), 1).await;
    let writer = writable.open("moved").await.expect("a new table");
    let standby = primary.standby(Duration::from_secs(3_600));
    writer.write(&[put("a", "1")]).await.expect("a write");
    let port = pool::<sqlx::Postgres>(&standby.url(), 1).await.connect_options().get_port();
    let proxy = Proxy::start(port).await;
    let url = standby.url().replace(&port.to_string(), &proxy.port().to_string());
    let database: PgPool = pool(&url, 1).await;
    let reader = database.open("moved").await.expect("a standby has the table too");

    let backend = || database.number("SELECT pg_backend_pid()::bigint");
    let before = backend().await;
    assert_eq!(get(&reader, "a").await, None);
    assert_eq!(get(&reader, "").await, None);
    assert_eq!(backend().await, before, "a pool that is meant for a standby keeps its connections");
    proxy.redirect(writable.connect_options().get_port());
    eventually("the reader moves", async || get(&reader, "a").await.is_some()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_sql_connection_frees_its_pool_slot() {
    let server = Server::start(Kind::Postgres).await;
    let proxy = Proxy::start(server.port()).await;
    // Without the ping, the silence begins while the store is using the connection.
    let options = PoolOptions::new().max_connections(1).test_before_acquire(false);
    let database: PgPool =
        options.connect(&server.url_at(proxy.port())).await.expect("the server is running");
    let store = database.open("silent").await.expect("a new table");
    eventually("the connection is idle", async || database.num_idle() == 1).await;
    proxy.silence_existing();
    eventually("a read succeeds", async || {
        matches!(timeout(Duration::from_secs(2), store.get_many(&[b"a"])).await, Ok(Ok(_)))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_sql_writes_leave_a_connection_for_reads() {
    let server = Server::start(Kind::Postgres).await;
    let [database, admin]: [PgPool; 2] =
        [pool(&server.url(), 4).await, pool(&server.url(), 2).await];
    let store = database.open("locked").await.expect("a new table");
    let mut lock = admin.begin().await.expect("a transaction");
    raw_sql("LOCK locked IN EXCLUSIVE MODE").execute(&mut *lock).await.expect("a lock");
    let mut writers = JoinSet::new();
    for key in 0..4 {
        let store = store.clone();
        writers.spawn(async move { store.write(&[put([key], "1")]).await });
    }
    let waiting = || admin.number("SELECT count(*) FROM pg_locks WHERE NOT granted");
    eventually("the writes are blocked", async || waiting().await >= 3).await;
    assert_eq!(get(&store, "a").await, None);
    assert!(waiting().await <= 3);
    // The server ends the wait, so abandoned writes cannot pile up there.
    let first = timeout(DEADLINE, writers.join_next()).await.expect("the wait is bounded");
    assert_transient(first.expect("four writers").expect("no panic"), "lock timeout");
}

#[tokio::test(flavor = "multi_thread")]
async fn abandoned_postgres_read_makes_later_reads_bound_their_lock_wait() {
    let server = Server::start(Kind::Postgres).await;
    let [database, admin]: [PgPool; 2] =
        [pool(&server.url(), 4).await, pool(&server.url(), 2).await];
    let store = database.open("locked").await.expect("a new table");
    let mut lock = admin.begin().await.expect("a transaction");
    raw_sql("LOCK locked").execute(&mut *lock).await.expect("a lock");
    let waiting = || admin.number("SELECT count(*) FROM pg_locks WHERE NOT granted");
    tokio::select! {
        result = store.get_many(&[b"a"]) => panic!("the table is locked: {result:?}"),
        () = eventually("the read is blocked", async || waiting().await == 1) => {}
    }
    let read = timeout(DEADLINE, store.get_many(&[b"a"])).await.expect("the wait is bounded");
    assert_transient(read, "lock timeout");
    lock.rollback().await.expect("a rollback");
    assert_eq!(get(&store, "a").await, None);
}

/// Unlike MariaDB, MySQL keeps waiting for a table's lock after the client has gone.
#[tokio::test(flavor = "multi_thread")]
async fn abandoned_mysql_read_makes_later_calls_bound_their_lock_wait() {
    let server = Server::start(Kind::MySql).await;
    let [database, locker, admin]: [MySqlPool; 3] = [
        pool(&server.url(), 8).await,
        pool(&server.url(), 1).await,
        pool(&server.admin_url(), 1).await,
    ];
    let store = database.open("locked").await.expect("a new table");
    locker.run("LOCK TABLES locked WRITE").await;
    let waiting = "SELECT count(*) FROM information_schema.processlist WHERE state LIKE '%lock'";
    tokio::select! {
        result = store.get_many(&[b"a"]) => panic!("the table is locked: {result:?}"),
        () = eventually("the read is blocked", async || admin.number(waiting).await == 1) => {}
    }
    let changes = [put("a", "1")];
    let (read, scanned, written, swept) = tokio::join!(
        store.get_many(&[b"a"]),
        store.scan(b"", None, 1),
        store.write(&changes),
        store.sweep()
    );
    for result in [read.map(drop), scanned.map(drop), written, swept] {
        assert_transient(result, "Lock wait timeout");
    }
    assert_eq!(admin.number(waiting).await, 1);
    locker.run("UNLOCK TABLES").await;
    assert_eq!(get(&store, "a").await, None);
}

on_mysql_and_mariadb!(write_keeps_shorter_timeouts_and_restores_the_session);
async fn write_keeps_shorter_timeouts_and_restores_the_session(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.url(), 1).await;
    let store = database.open("timed").await.expect("a new table");
    let timeouts = "CAST(CONCAT(@@wait_timeout, @@innodb_lock_wait_timeout, @@lock_wait_timeout) \
                    AS SIGNED)";
    let trigger = format!(
        "CREATE TRIGGER note BEFORE INSERT ON timed FOR EACH ROW SET @during = {timeouts}, \
         NEW.value = IF(NEW.id = 'rejected', NULL, NEW.value)"
    );
    pool::<sqlx::MySql>(&server.admin_url(), 1).await.run(&trigger).await;
    for (row, table, during) in [(2, 9, 525), (8, 3, 553)] {
        let set = format!("innodb_lock_wait_timeout = {row}, lock_wait_timeout = {table}");
        database.run(&format!("SET wait_timeout = 700, {set}")).await;
        for key in ["accepted", "rejected"] {
            assert_eq!(store.write(&[put(key, "1")]).await.is_ok(), key == "accepted");
            assert_eq!(database.number("SELECT CAST(@during AS SIGNED)").await, during);
            let after = database.number(&format!("SELECT {timeouts}")).await;
            assert_eq!(after, 70_000 + 10 * row + table);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sweep_on_a_silent_connection_yields_to_a_write() {
    let server = Server::start(Kind::Postgres).await;
    let proxy = Proxy::start(server.port()).await;
    let options = PoolOptions::new().max_connections(1).test_before_acquire(false);
    let database: PgPool =
        options.connect(&server.url_at(proxy.port())).await.expect("the server is running");
    let store = database.open("swept").await.expect("a valid table");
    eventually("the connection is idle", async || database.num_idle() == 1).await;

    proxy.silence_existing();
    let (swept, written) = tokio::join!(store.sweep(), async {
        eventually("the sweep is held", async || proxy.held_bytes() > 0).await;
        store.write(&[put("a", "1")]).await
    });
    assert_transient(swept, "other calls waited");
    written.expect("the write gets a new connection");
}

/// Programs written for earlier releases rely on both the message and the source.
#[test]
fn setup_errors_have_their_cause_in_message_and_source() {
    let cause = || std::io::Error::other("the cause");
    let table = || TableError::from(sqlx::Error::from(cause()));
    let redis = PresetError::from(::redis::RedisError::from(cause()));
    for error in [anyhow::Error::new(table()), PresetError::from(table()).into(), redis.into()] {
        assert!(error.to_string().contains("the cause"), "{error}");
        assert!(error.chain().skip(1).any(|source| source.to_string().contains("the cause")));
    }
}
