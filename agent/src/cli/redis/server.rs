//! The connection to one side of a copy.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use redis::{
    Client, Cmd, ConnectionInfo, ConnectionLike, FromRedisValue, Pipeline, RedisError, RedisResult,
    Value, cmd, from_redis_value, pipe,
};
use weft_resp::DATABASES;

use super::endpoint::Endpoint;
use super::info::Info;
use crate::cli::exit::{AGENT, Failure, UNREACHABLE, USAGE};
use crate::cli::output;

/// The number of elements that one command reads, which keeps the source responsive.
pub(super) const PAGE_LEN: usize = 512;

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
    /// Whether a hash of the selected database may have a field with a TTL.
    pub(super) has_field_ttls: bool,
    pub(super) info: Info,
    login: ConnectionInfo,
    connection: Box<dyn ConnectionLike>,
    db: i64,
}

impl Server {
    pub(super) fn connect(text: &str, role: &str, argument: &str) -> Result<Self, Failure> {
        let password = std::env::var("REDISCLI_AUTH").ok().filter(|it| !it.is_empty());
        let Endpoint { logins, named_db, ignored } = Endpoint::parse(text, password.as_deref())
            .map_err(|problem| Failure::new(USAGE, format!("invalid {argument}: {problem}")))?;
        for option in ignored {
            output::warn(&format!("ignoring the option {option} of {argument}"));
        }
        let name = format!("{role} at {}", logins[0].addr());
        let log_in = |login: &ConnectionInfo| -> RedisResult<Self> {
            let mut connection = open(login)?;
            let info = Info(cmd("INFO").query(&mut *connection)?);
            let (name, login, db) = (name.clone(), login.clone(), named_db.unwrap_or(0));
            Ok(Self { name, named_db, has_field_ttls: false, info, login, connection, db })
        };
        let mut result = log_in(&logins[0]);
        for login in &logins[1..] {
            result = match result {
                // A refused password says more than a missing one.
                Err(first) if !first.is_io_error() => log_in(login).map_err(|next| {
                    if login.redis_settings().password().is_some() { next } else { first }
                }),
                result => result,
            };
        }
        let mut server = result.map_err(|error| {
            let code = if error.is_io_error() { UNREACHABLE } else { AGENT };
            let remedy = format!("check the scheme, address and password of {argument}");
            Failure::new(code, format!("cannot use {name}: {}; {remedy}", describe(&error)))
        })?;
        server.check_role(&server.info)?;
        server.recover()?;
        server.info = server.current_info()?;
        Ok(server)
    }

    pub(super) fn current_info(&mut self) -> Result<Info, Failure> {
        self.insist(&cmd("INFO")).map(Info)
    }

    /// Returns the databases that may have keys. An agent does not list its strong ones.
    pub(super) fn databases(&mut self) -> Result<BTreeSet<i64>, Failure> {
        if self.info.is_agent() {
            return Ok((0..).take(DATABASES).collect());
        }
        // A server that is loading lists only some, and refuses this.
        self.insist::<()>(&cmd("DBSIZE"))?;
        Info(self.insist(cmd("INFO").arg("keyspace"))?).databases().ok_or_else(|| {
            let remedy = "name each in turn, as in redis://HOST:PORT/0";
            Failure::new(USAGE, format!("{} does not list its databases; {remedy}", self.name))
        })
    }

    /// Fails if Redis has restarted or lost its primary, because a pass may then have missed keys.
    /// The cursors of an agent stay valid.
    pub(super) fn check_process(&mut self) -> Result<(), Failure> {
        let current = self.current_info()?;
        if !self.info.is_agent() && self.info.get("run_id") != current.get("run_id") {
            return Err(Failure::new(
                AGENT,
                format!("{} has restarted; run the command again", self.name),
            ));
        }
        self.check_role(&current)
    }

    /// Fails if the server does not have all the data that its clients use.
    fn check_role(&self, info: &Info) -> Result<(), Failure> {
        let (code, problem) = if info.get("cluster_enabled") == Some("1") {
            (USAGE, "a cluster, and only a single server can be copied")
        } else if info.get("sentinel_masters").is_some() {
            (USAGE, "a Sentinel; give the address of the primary")
        } else if info.get("master_link_status").is_some_and(|status| status != "up") {
            let problem = "a replica that is not synchronised with its primary; wait for \
                master_link_status:up, use the primary, or accept its data with `REPLICAOF NO ONE`";
            (AGENT, problem)
        } else {
            return Ok(());
        };
        Err(Failure::new(code, format!("{} is {problem}", self.name)))
    }

    pub(super) fn select(&mut self, db: i64) -> Result<(), Failure> {
        if db != self.db {
            self.insist::<()>(cmd("SELECT").arg(db))?;
            self.db = db;
        }
        if !self.info.is_agent() {
            let probe = cmd("HPTTL").arg(&["weft-copy", "FIELDS", "1", "-"]).take();
            self.has_field_ttls = match self.current_info()?.has_field_ttls(db) {
                Some(has_any) => has_any,
                None => match self.query::<()>(&probe) {
                    Ok(()) => true,
                    Err(error) if is_transient(&error) => {
                        self.recover().map(|()| self.query::<()>(&probe).is_ok())?
                    }
                    Err(error) => matches!(error.code(), Some("NOPERM" | "WRONGTYPE")),
                },
            };
        }
        Ok(())
    }

    /// Returns the next keys. The cursor starts at zero, and becomes `None` at the end.
    pub(super) fn scan(&mut self, cursor: &mut Option<u64>) -> Result<Vec<Vec<u8>>, Failure> {
        let (next, keys): (u64, _) = self.insist(cmd("SCAN").arg((*cursor, "COUNT", PAGE_LEN)))?;
        *cursor = Some(next).filter(|&next| next != 0);
        Ok(keys)
    }

    pub(super) fn query<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        command.query(&mut *self.connection)
    }

    pub(super) fn pipeline<T: FromRedisValue>(
        &mut self,
        commands: &Pipeline,
    ) -> RedisResult<Vec<T>> {
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        commands.query(&mut *self.connection).map_err(|error| {
            // The first error is the cause of the others.
            let first = error.clone().into_server_errors().and_then(|all| all.first().cloned());
            first.map_or(error, |(_, first)| first.into())
        })
    }

    /// Runs commands in one round trip. The reply to one that the server refuses is `None`.
    pub(super) fn try_all(
        &mut self,
        commands: impl Iterator<Item = Cmd>,
    ) -> RedisResult<Vec<Option<Value>>> {
        let mut all = pipe();
        commands.for_each(|command| _ = all.add_command(command));
        let replies = self.pipeline::<Value>(all.ignore_errors())?;
        Ok(replies.into_iter().map(|reply| reply.extract_error().ok()).collect())
    }

    /// Returns the page that was `fetched` ahead. Otherwise requests a page of `len` elements, and
    /// lowers that number until an agent can send them.
    pub(super) fn page<T: FromRedisValue>(
        &mut self,
        fetched: Option<Value>,
        len: &mut usize,
        command: impl Fn(usize) -> Cmd,
    ) -> RedisResult<T> {
        if let Some(page) = fetched {
            return Ok(from_redis_value(page)?);
        }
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
        self.connection = open(&self.login)?;
        if self.db != self.named_db.unwrap_or(0) {
            self.query::<()>(cmd("SELECT").arg(self.db))?;
        }
        self.query(&cmd("DBSIZE"))
    }
}

pub(super) fn describe(error: &RedisError) -> String {
    match error.to_string() {
        _ if error.is_timeout() => "the server does not answer".to_owned(),
        _ if error.kind() == redis::ErrorKind::Parse => {
            "its reply is not in the Redis protocol".to_owned()
        }
        text if text.contains("CertificateRequired") => {
            "the server requires a client certificate, which needs a TLS tunnel or \
             `tls-auth-clients optional`"
                .to_owned()
        }
        text if text.contains("CaUsedAsEndEntity") => {
            "its self-signed certificate is not in the file that SSL_CERT_FILE names".to_owned()
        }
        text if text.contains("UnknownIssuer") || text.contains("no trusted certificate") => {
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

/// Returns whether an error concerns the server or the user, and not one key.
pub(super) fn refuses_all_keys(error: &RedisError) -> bool {
    const CODES: [&str; 8] =
        ["BUSY", "MASTERDOWN", "MISCONF", "NOAUTH", "NOREPLICAS", "OOM", "READONLY", "STALE"];
    let (code, detail) = (error.code().unwrap_or_default(), error.detail().unwrap_or_default());
    match code {
        "EXECABORT" => detail.split(' ').any(|word| CODES.contains(&word)),
        "NOPERM" => detail.contains("to run the"),
        _ => code == "TRYAGAIN" || CODES.contains(&code),
    }
}

fn open(login: &ConnectionInfo) -> RedisResult<Box<dyn ConnectionLike>> {
    #[cfg(feature = "brokers")]
    if let redis::ConnectionAddr::TcpTls { host, port, .. } = login.addr() {
        let connection =
            super::tls::TlsConnection::open(host, *port, login.redis_settings(), CONNECT_TIMEOUT)?;
        connection.set_timeout(IO_TIMEOUT)?;
        return Ok(Box::new(connection));
    }
    let connection = Client::open(login.clone())?.get_connection_with_timeout(CONNECT_TIMEOUT)?;
    connection.set_read_timeout(Some(IO_TIMEOUT))?;
    connection.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(Box::new(connection))
}
