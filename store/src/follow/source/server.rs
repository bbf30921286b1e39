//! A connection whose statements cannot pile up on the server.

use std::str::FromStr;

use super::client::{Address, Connection, Error, INSUFFICIENT_PRIVILEGE, Purpose, Row};
use super::name::literal;
use crate::follow::feed::{Fault, FaultKind};

const SERVER_VERSION_MIN: u32 = 14;

/// Makes the server notice a client that is gone. These are harmless if a pooler gives the
/// connection to the application, unlike the settings that are `LOCAL` here.
const KEEPALIVES: &str =
    "SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 4";

/// Less than the follower's own deadline, after which the server's process would keep waiting.
const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '2s'";

pub(super) struct Server {
    pub(super) connection: Connection,
    /// A comment that identifies this follower's statements in `pg_stat_activity`.
    mark: String,
}

impl Server {
    pub(super) async fn connect(
        address: &Address,
        purpose: Purpose,
        follower: u64,
    ) -> Result<Self, Fault> {
        let connection = address.connect(purpose).await?;
        if connection.server_version() < SERVER_VERSION_MIN {
            let problem =
                format!("the server is too old; use PostgreSQL {SERVER_VERSION_MIN} or later");
            return Err(Fault::new(FaultKind::Unverified, problem));
        }
        let mut server = Self { connection, mark: format!("/* weft {follower:x} */") };
        server.query(KEEPALIVES).await?;
        Ok(server)
    }

    /// Runs statements in one transaction. Nothing is prepared, because it would stay on a
    /// connection that a pooler then gives to the application.
    pub(super) async fn query(&mut self, sql: &str) -> Result<Vec<Row>, Error> {
        self.connection.query(&format!("{} {LOCK_TIMEOUT}; {sql}", self.mark)).await
    }

    /// Returns the first row. A column that is NULL or missing is `None`.
    pub(super) async fn row<const N: usize>(
        &mut self,
        sql: &str,
    ) -> Result<[Option<String>; N], Fault> {
        Ok(columns(self.query(sql).await?.into_iter().next().unwrap_or_default()))
    }

    pub(super) async fn value<T: FromStr>(&mut self, sql: &str) -> Result<T, Fault> {
        let [text] = self.row(sql).await?;
        parse(text)
    }

    /// Returns the first column.
    pub(super) async fn texts(&mut self, sql: &str) -> Result<Vec<String>, Fault> {
        Ok(first_column(self.query(sql).await?))
    }

    /// Like `texts`, but returns nothing if a hardened server does not allow the query.
    pub(super) async fn texts_if_allowed(&mut self, sql: &str) -> Result<Vec<String>, Fault> {
        match self.query(sql).await {
            Err(error) if error.code == INSUFFICIENT_PRIVILEGE => Ok(Vec::new()),
            rows => Ok(first_column(rows?)),
        }
    }

    /// Fails while the server still runs a statement that this follower has abandoned, as it does
    /// if its disk stalls. Each new session would otherwise leave another process.
    pub(super) async fn expect_no_abandoned_statement(&mut self) -> Result<(), Fault> {
        let query = format!(
            "SELECT pid FROM pg_catalog.pg_stat_activity WHERE state = 'active' \
             AND starts_with(query, {}) AND pid <> pg_backend_pid()",
            literal(&self.mark)
        );
        self.texts_if_allowed(&query).await?.first().map_or(Ok(()), |process| {
            Err(Fault::connection(format_args!(
                "process {process} has not finished an earlier statement; see its `wait_event` in \
                 pg_stat_activity"
            )))
        })
    }
}

fn first_column(rows: Vec<Row>) -> Vec<String> {
    rows.into_iter().filter_map(|row| row.into_iter().next()?).collect()
}

pub(super) fn columns<const N: usize>(row: Row) -> [Option<String>; N] {
    let mut values = row.into_iter();
    [(); N].map(|()| values.next().flatten())
}

pub(super) fn parse<T: FromStr>(text: Option<String>) -> Result<T, Fault> {
    let value = text.and_then(|text| text.parse().ok());
    value.ok_or_else(|| Fault::connection("the server's response is unreadable"))
}
