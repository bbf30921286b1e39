//! Read-only checks that a Redis server reports all changes of its keys.

use std::collections::HashMap;

use redis::aio::MultiplexedConnection;
use redis::{RedisError, Value, cmd, from_redis_value_ref};

use super::if_permitted;
use crate::follow::feed::{Check, Fault};

const FLAGS_SETTING: &str = "notify-keyspace-events";

/// Commands that replace keys without notifications.
const SILENT_COMMANDS: [&str; 3] = ["cmdstat_flushdb", "cmdstat_flushall", "cmdstat_swapdb"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Standalone,
    Cluster,
    Sentinel,
}

pub(super) async fn mode(connection: &mut MultiplexedConnection) -> Result<Mode, RedisError> {
    // No ACL can forbid `HELLO`, but it needs Redis 6.2.
    let hello: Option<HashMap<String, Value>> =
        if_permitted(cmd("HELLO").query_async(connection).await)?;
    let mode: Option<String> = match hello {
        Some(hello) => hello.get("mode").and_then(|mode| from_redis_value_ref(mode).ok()),
        None => if_permitted(section(connection.clone(), "server").await)?
            .and_then(|info| field(&info, "redis_mode").map(str::to_owned)),
    };
    Ok(match mode.as_deref() {
        Some("cluster") => Mode::Cluster,
        Some("sentinel") => Mode::Sentinel,
        _ => Mode::Standalone,
    })
}

/// Returns `None` if the server hides the setting, as some managed services do.
pub(super) async fn notification_flags(
    connection: &mut MultiplexedConnection,
) -> Result<Option<String>, RedisError> {
    let mut settings: HashMap<String, String> =
        cmd("CONFIG").arg("GET").arg(FLAGS_SETTING).query_async(connection).await?;
    Ok(settings.remove(FLAGS_SETTING))
}

/// Returns why the server's setting is insufficient, if it is readable and insufficient.
pub(super) async fn check_flags(
    mut connection: MultiplexedConnection,
    is_readable: bool,
) -> Result<Option<String>, Fault> {
    if !is_readable {
        return Ok(None);
    }
    let flags = notification_flags(&mut connection).await?.unwrap_or_default();
    // Redis shows `A` whenever all classes of changes are enabled, however they were spelled.
    let is_sufficient = flags.contains('K') && flags.contains('A');
    Ok((!is_sufficient).then(|| {
        format!("{FLAGS_SETTING} is '{flags}'; add the flags KA in the server's configuration file")
    }))
}

/// Compares the server's state with `previous`, if `INFO` is permitted, and updates `previous`.
pub(super) async fn check_info(
    connection: MultiplexedConnection,
    previous: Option<&mut Info>,
) -> Result<Check, Fault> {
    let Some(previous) = previous else { return Ok(Check::default()) };
    let current = Info::read(&connection).await?;
    if current.server != previous.server {
        return Err(Fault::connection("the server's replication role or primary has changed"));
    }
    let was_replaced = current.was_replaced_since(previous);
    let unverified = (current.is_linked == Some(false))
        .then(|| "the server is a replica that is not connected to its primary".to_owned());
    *previous = current;
    Ok(Check { unverified, was_replaced, ..Check::default() })
}

/// The parts of `INFO` that reveal changes without notifications.
pub(super) struct Info {
    /// Identifies the process and, for a replica, the history that it replicates.
    pub(super) server: String,
    /// For a replica, whether it is connected to its primary.
    is_linked: Option<bool>,
    /// For a replica, where its replication backlog starts, until the backlog is full and its start
    /// begins to advance. Only a full resynchronisation creates a new backlog.
    backlog_start: Option<u64>,
    /// The calls of [`SILENT_COMMANDS`], if the server has command statistics.
    flushes: Option<u64>,
}

impl Info {
    pub(super) async fn read(connection: &MultiplexedConnection) -> Result<Self, RedisError> {
        let (server, replication, commands) = tokio::try_join!(
            section(connection.clone(), "server"),
            section(connection.clone(), "replication"),
            section(connection.clone(), "commandstats"),
        )?;
        Ok(Self::parse(&[server, replication, commands].join("\n")))
    }

    pub(super) const fn is_replica(&self) -> bool {
        self.is_linked.is_some()
    }

    pub(super) const fn counts_flushes(&self) -> bool {
        self.flushes.is_some()
    }

    fn parse(info: &str) -> Self {
        let text = |name| field(info, name).unwrap_or_default();
        let number = |name| text(name).parse::<u64>().ok();
        let calls = |command| -> Option<u64> {
            text(command).strip_prefix("calls=")?.split(',').next()?.parse().ok()
        };
        let is_replica = text("role") == "slave";
        let history = if is_replica { text("master_replid") } else { "primary" };
        let is_filling = number("repl_backlog_histlen") < number("repl_backlog_size");
        Self {
            server: format!("{} {history}", text("run_id")),
            is_linked: is_replica.then(|| text("master_link_status") == "up"),
            backlog_start: number("repl_backlog_first_byte_offset")
                .filter(|_| is_replica && is_filling),
            flushes: info
                .contains("# Commandstats")
                .then(|| SILENT_COMMANDS.into_iter().filter_map(calls).sum()),
        }
    }

    fn was_replaced_since(&self, previous: &Self) -> bool {
        self.flushes != previous.flushes
            || self.backlog_start.is_some() && self.backlog_start != previous.backlog_start
    }
}

async fn section(mut connection: MultiplexedConnection, name: &str) -> Result<String, RedisError> {
    cmd("INFO").arg(name).query_async(&mut connection).await
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_distinguishes_full_resynchronisation_from_backlog_growth() {
        let replica = |start: u64, length: u64| {
            Info::parse(&format!(
                "role:slave\r\nrepl_backlog_size:1000\r\n\
                 repl_backlog_first_byte_offset:{start}\r\nrepl_backlog_histlen:{length}\r\n"
            ))
        };
        let (filling, full) = (replica(1, 10), replica(501, 1_000));
        assert!(!replica(1, 900).was_replaced_since(&filling));
        assert!(!full.was_replaced_since(&filling));
        assert!(!replica(901, 1_020).was_replaced_since(&full));
        assert!(replica(5_000, 0).was_replaced_since(&filling));
        assert!(replica(5_000, 0).was_replaced_since(&full));
    }
}
