//! The connection to one side of a copy.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use redis::{Client, Cmd, Connection, FromRedisValue, Pipeline, RedisError, RedisResult, cmd};
use weft_resp::DATABASES;

use crate::cli::exit::{AGENT, Failure, UNREACHABLE, USAGE};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const IO_TIMEOUT: Duration = Duration::from_secs(30);
/// The timeout for a server that restarts or loads its data, and the interval between attempts.
const RECOVERY_TIME: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Server {
    /// Its role and address, without credentials.
    pub(super) name: String,
    /// The database that its URL names.
    pub(super) named_db: Option<i64>,
    pub(super) has_field_ttls: bool,
    client: Client,
    connection: Connection,
    db: i64,
    info: String,
}

impl Server {
    pub(super) fn connect(text: &str, role: &str, argument: &str) -> Result<Self, Failure> {
        let url = to_url(text.trim());
        if !url.contains("unix://") && (url.contains("?db=") || url.contains("&db=")) {
            return Err(Failure::new(
                USAGE,
                format!("give the database of {argument} as in redis://HOST:PORT/2"),
            ));
        }
        let client = Client::open(url.as_str()).map_err(|error| {
            let form = "redis://[USER:PASSWORD@]HOST:PORT[/DB], rediss://... or unix:PATH";
            Failure::new(USAGE, format!("invalid {argument}: {error}; use {form}"))
        })?;
        let (info, name) = (client.get_connection_info(), client.get_connection_info().addr());
        let (name, db) = (format!("{role} at {name}"), info.redis_settings().db());
        let names_db = db != 0
            || url.trim_end_matches('/').ends_with("/0")
            || url.contains("/0?")
            || url.contains("db=0");
        let fail = |error: RedisError| {
            let code = if error.is_io_error() { UNREACHABLE } else { AGENT };
            Failure::new(
                code,
                format!(
                    "cannot use {name}: {}; check the scheme, address and password of {argument}",
                    describe(&error)
                ),
            )
        };
        let mut connection = open(&client).map_err(fail)?;
        cmd("INFO").exec(&mut connection).map_err(fail)?;
        let named_db = names_db.then_some(db);
        let mut server = Self {
            name,
            named_db,
            has_field_ttls: false,
            client,
            connection,
            db,
            info: String::new(),
        };
        server.recover()?;
        server.info = server.insist(&cmd("INFO"))?;
        server.has_field_ttls =
            server.query::<()>(cmd("HPTTL").arg(&["weft-copy", "FIELDS", "1", "-"])).is_ok();
        if server.info("cluster_enabled") == Some("1") {
            return Err(Failure::new(
                USAGE,
                format!("{} is a cluster, and only a single server can be copied", server.name),
            ));
        }
        Ok(server)
    }

    pub(super) fn info(&self, field: &str) -> Option<&str> {
        self.info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))
    }

    /// Returns whether streams count their entries, as they do from Redis 7 on.
    pub(super) fn has_stream_counters(&self) -> bool {
        let major = self.info("redis_version").and_then(|it| it.split('.').next()?.parse().ok());
        major >= Some(7_u32)
    }

    /// Returns the databases that may have keys. An agent does not list its strong ones.
    pub(super) fn databases(&mut self) -> Result<BTreeSet<i64>, Failure> {
        if self.info("weft_version").is_some() {
            return Ok((0..).take(DATABASES).collect());
        }
        let listing: String = self.insist(cmd("INFO").arg("keyspace"))?;
        Ok(listing
            .lines()
            .filter_map(|it| it.strip_prefix("db")?.split_once(':')?.0.parse().ok())
            .collect())
    }

    /// Fails if Redis has restarted, because a scan may then have missed keys. The cursors of an agent
    /// stay valid.
    pub(super) fn check_process(&mut self) -> Result<(), Failure> {
        let current: String = self.insist(cmd("INFO").arg("server"))?;
        if self.info("weft_version").is_none()
            && self.info("run_id").is_some_and(|id| !current.contains(id))
        {
            return Err(Failure::new(
                AGENT,
                format!("{} has restarted; run the command again", self.name),
            ));
        }
        Ok(())
    }

    pub(super) fn select(&mut self, db: i64) -> Result<(), Failure> {
        if db != self.db {
            self.insist::<()>(cmd("SELECT").arg(db))?;
            self.db = db;
        }
        Ok(())
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        command.query(&mut self.connection)
    }

    pub(super) fn pipeline<T: FromRedisValue>(
        &mut self,
        commands: &Pipeline,
    ) -> RedisResult<Vec<T>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        commands.query(&mut self.connection).map_err(|error| {
            // The first error is the cause of the others.
            let first = error.clone().into_server_errors().and_then(|all| all.first().cloned());
            first.map_or(error, |(_, first)| first.into())
        })
    }

    /// Requests a page of `len` elements, and lowers that number until an agent can send them.
    pub(super) fn page<T: FromRedisValue>(
        &mut self,
        len: &mut usize,
        command: impl Fn(usize) -> Cmd,
    ) -> RedisResult<T> {
        loop {
            match self.query(&command(*len)) {
                Err(error) if *len > 1 && error.to_string().contains("output limit") => {
                    *len = len.div_ceil(4)
                }
                result => return result,
            }
        }
    }

    /// Runs a command without which the copy cannot go on.
    pub(super) fn insist<T: FromRedisValue>(&mut self, command: &Cmd) -> Result<T, Failure> {
        self.query(command).or_else(|_| {
            self.recover()?;
            self.query(command)
                .map_err(|error| Failure::new(AGENT, format!("{} replied: {error}", self.name)))
        })
    }

    /// Replaces the connection, and waits until the server answers.
    pub(super) fn recover(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + RECOVERY_TIME;
        loop {
            match self.reconnect() {
                Ok(()) => return Ok(()),
                Err(error) if is_transient(&error) && Instant::now() < deadline => {
                    std::thread::sleep(RETRY_INTERVAL)
                }
                Err(error) => {
                    let remedy = "the copy is incomplete, so run the command again once it is back";
                    return Err(Failure::new(
                        UNREACHABLE,
                        format!("cannot use {}: {}; {remedy}", self.name, describe(&error)),
                    ));
                }
            }
        }
    }

    fn reconnect(&mut self) -> RedisResult<()> {
        self.connection = open(&self.client)?;
        if self.db != self.named_db.unwrap_or(0) {
            self.query::<()>(cmd("SELECT").arg(self.db))?;
        }
        self.query(&cmd("DBSIZE"))
    }
}

pub(super) fn describe(error: &RedisError) -> String {
    match error.to_string() {
        _ if error.is_timeout() => "the server does not answer".to_owned(),
        text if text.contains("certificate") => {
            format!("{text} (SSL_CERT_FILE names the trusted ones)")
        }
        text => text,
    }
}

/// Returns whether a new connection may succeed.
pub(super) fn is_transient(error: &RedisError) -> bool {
    let text = error.to_string().to_lowercase();
    error.is_io_error()
        || error.is_unrecoverable_error()
        || ["loading", "tryagain", "contact with the leader", "protocol error", "shutting down"]
            .iter()
            .any(|cause| text.contains(cause))
}

fn open(client: &Client) -> RedisResult<Connection> {
    let connection = client.get_connection_with_timeout(CONNECT_TIMEOUT)?;
    connection.set_read_timeout(Some(IO_TIMEOUT))?;
    connection.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(connection)
}

/// Accepts the addresses of `weft agent --resp` too.
fn to_url(text: &str) -> String {
    match text.strip_prefix("unix:") {
        _ if text.contains("://") => text.to_owned(),
        Some(path) => format!("unix://{}", std::path::absolute(path).unwrap_or_default().display()),
        None if text.parse::<u16>().is_ok() => format!("redis://127.0.0.1:{text}"),
        None => format!("redis://{text}"),
    }
}
