//! A server with three roles: the superuser `weft`, `writer` and `follower`.

use std::io::{Seek as _, Write as _};
use std::net::SocketAddr;

use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Row as _};
use weft_test_support::postgres::{Postgres, program};
use weft_test_support::wait_until;

use super::{Outcome, block_on};
use crate::support::TIMEOUT;

/// Neither role may use Weft's schema or functions, and `follower` may not even read a table.
const ROLES: &str = "
    CREATE ROLE follower LOGIN;
    CREATE ROLE writer LOGIN;
    ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;
    ALTER DEFAULT PRIVILEGES IN SCHEMA public
        GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO writer;";

pub(crate) struct Database {
    pub(crate) server: Postgres,
}

impl Database {
    pub(crate) fn start(schema: &str) -> Self {
        let database = Self { server: Postgres::primary() };
        database.admin(&format!("{ROLES}{schema}"));
        database
    }

    pub(crate) fn url(&self, role: &str) -> String {
        url(role, self.server.addr())
    }

    pub(crate) fn session(&self, role: &str) -> Session {
        Session::open(&self.url(role)).expect("a connection")
    }

    /// Runs `sql` as the superuser, and returns the first value.
    #[track_caller]
    pub(crate) fn admin(&self, sql: &str) -> String {
        self.session("weft").run(sql)
    }

    /// Runs `sql` as the application.
    #[track_caller]
    pub(crate) fn write(&self, sql: &str) {
        self.session("writer").run(sql);
    }

    /// Waits until `SELECT condition` returns true.
    #[track_caller]
    pub(crate) fn wait_for(&self, condition: &str) {
        let (mut session, query) = (self.session("weft"), format!("SELECT {condition}"));
        wait_until(&query, TIMEOUT, || session.run(&query) == "t");
    }

    /// Applies `NAME = VALUE` to the running server.
    pub(crate) fn set(&self, setting: &str) {
        self.admin(&format!("ALTER SYSTEM SET {setting}"));
        let before = self.admin("SELECT now(), pg_reload_conf()");
        // A new session has the time at which the postmaster read the file.
        let is_applied = format!("SELECT pg_conf_load_time() > '{before}'");
        wait_until(setting, TIMEOUT, || self.admin(&is_applied) == "t");
    }

    pub(crate) fn restart_with(&mut self, settings: &[&str]) {
        for setting in settings {
            self.admin(&format!("ALTER SYSTEM SET {setting}"));
        }
        self.server.restart();
    }

    /// Runs a script as the superuser. `psql` exits with 3 at the first error.
    pub(crate) fn psql(&self, script: &str) -> Outcome {
        let mut file = tempfile::tempfile().expect("a temporary file");
        file.write_all(script.as_bytes()).and_then(|()| file.rewind()).expect("a writable file");
        let mut psql = program("psql");
        psql.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1", &self.server.url()]);
        psql.env("LC_ALL", "C").current_dir("/").stdin(file).output().expect("run psql").into()
    }

    /// Returns the name of Weft's trigger on `table`, which is also that of its channel.
    pub(crate) fn trigger(&self, table: &str) -> String {
        self.admin(&format!(
            "SELECT tgname FROM pg_trigger
             WHERE tgrelid = '{table}'::regclass AND tgname ~ '^weft_'"
        ))
    }
}

/// A connection that stays open.
pub(crate) struct Session(PgConnection);

impl Session {
    pub(crate) fn open(url: &str) -> sqlx::Result<Self> {
        block_on(PgConnection::connect(url)).map(Self)
    }

    /// Runs statements, and returns the text of the first value, which is empty if there is none.
    pub(crate) fn try_run(&mut self, sql: &str) -> sqlx::Result<String> {
        let rows = block_on(sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&mut self.0))?;
        Ok(rows.first().and_then(|row| row.get_unchecked(0)).unwrap_or_default())
    }

    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str) -> String {
        self.try_run(sql).expect(sql)
    }
}

pub(crate) fn url(credentials: &str, addr: SocketAddr) -> String {
    format!("postgres://{credentials}@{addr}/postgres?sslmode=disable")
}
