//! An SQL store opens only tables that have its layout, and changes nothing in any other.

use sqlx::{MySqlPool, PgPool};

use crate::adapters::{Sql, get, pool, put, sqlite_options, sqlite_pool};
use crate::servers::{Kind, Server};
use weft_store::Store;

/// The column types of the tables that release b31bfee creates.
struct Types {
    id: &'static str,
    value: &'static str,
    codec: &'static str,
    expires_at: &'static str,
}

const POSTGRES: Types = Types { id: "bytea", value: "bytea", codec: "text", expires_at: "bigint" };
const SQLITE: Types = Types { id: "BLOB", value: "BLOB", codec: "TEXT", expires_at: "INTEGER" };
const MYSQL: Types = Types {
    id: "VARBINARY(2000)",
    value: "LONGBLOB",
    codec: "VARCHAR(32) CHARACTER SET utf8mb4",
    expires_at: "BIGINT",
};

async fn check_layouts(database: &impl Sql, Types { id, value, codec, expires_at }: Types) {
    let middle = format!("value {value} NOT NULL, codec {codec} NOT NULL");
    let rest = format!("{middle}, expires_at {expires_at}");
    let foreign = [
        ("other_columns", format!("id {id} PRIMARY KEY, expires_at {expires_at}")),
        ("extra_column", format!("id {id} PRIMARY KEY, {rest}, owner {codec}")),
        ("text_key", format!("id VARCHAR(64) PRIMARY KEY, {rest}")),
        ("other_clock", format!("id {id} PRIMARY KEY, {middle}, expires_at TIMESTAMP NULL")),
        ("always_expires", format!("id {id} PRIMARY KEY, {rest} NOT NULL")),
        ("no_key", format!("id {id} NOT NULL, {rest}")),
        ("other_key", format!("id {id} NOT NULL, {rest}, PRIMARY KEY (codec)")),
        ("wider_key", format!("id {id} NOT NULL, {rest}, PRIMARY KEY (id, codec)")),
        ("second_key", format!("id {id} PRIMARY KEY, {rest}, UNIQUE (codec)")),
    ];
    for (name, columns) in foreign {
        database.run(&format!("CREATE TABLE {name} ({columns})")).await;
        let Err(error) = database.open(name).await else { panic!("{name} was opened") };
        let message = error.to_string();
        assert!(message.contains(name) && message.contains("not a Weft store"), "{message}");
    }

    database.run(&format!("CREATE TABLE released (id {id} PRIMARY KEY, {rest})")).await;
    // SQLite would keep plain literals as text.
    let row = if id == SQLITE.id { "x'61', x'31'" } else { "'a', '1'" };
    database.run(&format!("INSERT INTO released VALUES ({row}, 'raw', NULL)")).await;
    let store = database.open("released").await.expect("the table has the released layout");
    assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
    check_usable(store).await;
    database.run("CREATE VIEW a_view AS SELECT * FROM released").await;
    assert!(database.open("a_view").await.is_err());

    // Processes that start together race to create the table.
    let open = || database.open("Fresh");
    let opened = tokio::join!(open(), open(), open(), open());
    for store in [opened.0, opened.1, opened.2, opened.3] {
        store.expect("the table is created once").write(&[put("a", "1")]).await.expect("a write");
    }
    assert_eq!(get(&open().await.expect("the table exists"), "a").await.as_deref(), Some("1"));
}

/// Checks that `other.other_columns` is not confused with the foreign table of the same name.
async fn check_other_schema(database: &impl Sql) {
    for _ in 0..2 {
        let store = database.open("other.other_columns").await.expect("another table");
        store.write(&[put("a", "1")]).await.expect("a write");
        store.sweep().await.expect("a sweep");
    }
    database.run("CREATE TABLE other.released (id INTEGER PRIMARY KEY)").await;
    assert!(database.open("other.released").await.is_err());
}

async fn check_usable(store: impl Store) {
    store.write(&[put("b", "2"), crate::adapters::delete("a")]).await.expect("a write");
    store.sweep().await.expect("a sweep");
    assert_eq!(get(&store, "b").await.as_deref(), Some("2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn table_check_on_postgres_opens_only_the_store_layout() {
    let server = Server::start(Kind::Postgres).await;
    let database: PgPool = pool(&server.url(), 4).await;
    check_layouts(&database, POSTGRES).await;
    assert!(database.open("OTHER_COLUMNS").await.is_err(), "unquoted names ignore case");
    database.run("CREATE SCHEMA other").await;
    check_other_schema(&database).await;

    // The store must not touch a table that later shadows the verified one on the search path.
    let single: PgPool = pool(&server.url(), 1).await;
    let store = single.open("released").await.expect("the table has the released layout");
    single.run("ALTER TABLE other.released ADD expires_at bigint").await;
    single.run("INSERT INTO other.released VALUES (1, 1); SET search_path = other, public").await;
    store.sweep().await.expect("a sweep");
    assert_eq!(single.number("SELECT count(*) FROM other.released").await, 1);
    assert!(single.open("released").await.is_err());

    database.run("CREATE ROLE app LOGIN").await;
    database.run("GRANT SELECT, INSERT, UPDATE, DELETE ON released TO app").await;
    let limited: PgPool = pool(&server.url().replace("weft@", "app@"), 1).await;
    check_usable(limited.open("released").await.expect("opening needs no CREATE privilege")).await;
}

on_mysql_and_mariadb!(table_check_opens_only_the_store_layout);
async fn table_check_opens_only_the_store_layout(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.admin_url(), 4).await;
    check_layouts(&database, MYSQL).await;
    database.run("CREATE DATABASE other").await;
    check_other_schema(&database).await;
}

on_mysql_and_mariadb!(table_opens_without_the_create_privilege);
async fn table_opens_without_the_create_privilege(kind: Kind) {
    let server = Server::start(kind).await;
    let database: MySqlPool = pool(&server.admin_url(), 1).await;
    database.open("sessions").await.expect("a new table");
    database.run("REVOKE ALL ON shop.* FROM app").await;
    database.run("GRANT SELECT, INSERT, UPDATE, DELETE ON sessions TO app").await;
    let limited: MySqlPool = pool(&server.url(), 1).await;
    check_usable(limited.open("sessions").await.expect("opening needs no CREATE privilege")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn table_check_on_sqlite_opens_only_the_store_layout() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let database = sqlite_pool(sqlite_options(&directory)).await;
    check_layouts(&database, SQLITE).await;
    assert!(database.open("OTHER_COLUMNS").await.is_err(), "names ignore case");
    let indexes = "SELECT count(*) FROM sqlite_schema WHERE type = 'index' AND sql IS NOT NULL";
    assert_eq!(database.number(indexes).await, 2, "only `released` and `Fresh` get an index");
    database.run(&format!("ATTACH '{}' AS other", directory.path().join("other").display())).await;
    check_other_schema(&database).await;

    let read_only = sqlite_options(&directory).create_if_missing(false).read_only(true);
    let store = sqlite_pool(read_only).await.open("Fresh").await.expect("opening writes nothing");
    assert_eq!(get(&store, "a").await.as_deref(), Some("1"));
}
