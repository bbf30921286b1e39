//! Locks on Redis: one Lua script for each operation.
//!
//! A lock has two keys, `weft:lock:v1:{NAMESPACE:NAME}:owner` and `...:token`. They are equal up to
//! the first closing brace, so they share a Cluster slot whatever the name contains.

use std::cell::Cell;
use std::time::Duration;

use redis::FromRedisValue;
use tokio::time::timeout;

use super::protocol::{Claim, Server};
use crate::redis::{Connection, Sentinel, check_url, classify};
use crate::{BrokerError, ServerUrl};

/// A token is at least the server's time in microseconds, so tokens keep increasing when the
/// counter is lost. The counter covers a clock that is set back, and expires after a day so that
/// unused locks leave no keys. Lua's numbers are exact up to 2^53, which is the year 2255.
const ACQUIRE: &str = "
local owner = redis.call('GET', KEYS[1])
if owner and owner ~= ARGV[1] then return false end
local time = redis.call('TIME')
local last = tonumber(redis.call('GET', KEYS[2])) or 0
local token = math.max(last + 1, time[1] * 1000000 + time[2])
redis.call('SET', KEYS[2], string.format('%.0f', token), 'EX', 86400)
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return token";

const RENEW: &str = "
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('PEXPIRE', KEYS[1], ARGV[2])";

const RELEASE: &str = "
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])";

/// With an eighth of the time to live, this leaves the script at least half of a request's time.
const SENTINEL_TIMEOUT_MAX: Duration = Duration::from_millis(1250);

pub(super) struct Scripts {
    connection: Connection,
    sentinel: Option<Sentinel>,
    is_sentinel_down: Cell<bool>,
    namespace: String,
    ttl: Duration,
}

pub(super) async fn connect(
    url: ServerUrl,
    namespace: String,
    ttl: Duration,
) -> Result<Scripts, BrokerError> {
    check_url(&url, &["maxlen"])?;
    let (connection, sentinel) = crate::redis::connect(&url).await?;
    let scripts =
        Scripts { connection, sentinel, is_sentinel_down: Cell::new(false), namespace, ttl };
    // No lock has an empty name. This only finds out whether the user may run the scripts.
    scripts.release(&Claim { name: Vec::new(), owner: String::new() }).await?;
    Ok(scripts)
}

impl Scripts {
    /// Uses `EVAL`: the scripts are short, and `EVALSHA` would need them loaded on every node.
    async fn run<T: FromRedisValue>(&self, script: &str, claim: &Claim) -> Result<T, BrokerError> {
        let key = |suffix: &[u8]| {
            [b"weft:lock:v1:{", self.namespace.as_bytes(), b":", &claim.name, b"}:", suffix]
                .concat()
        };
        let mut command = redis::cmd("EVAL");
        command.arg(script).arg(2).arg(key(b"owner")).arg(key(b"token"));
        command.arg(&claim.owner).arg(self.ttl.as_millis().to_string());
        command.query_async(&mut self.connection.clone()).await.map_err(classify)
    }

    /// Fails if Sentinel has promoted another server. This one accepts writes until it is demoted.
    ///
    /// Locks keep working while the Sentinel is down. The next connection finds another one.
    async fn confirm_primary(&self) -> Result<(), BrokerError> {
        let Some(sentinel) = self.sentinel.as_ref().filter(|_| !self.is_sentinel_down.get()) else {
            return Ok(());
        };
        match timeout((self.ttl / 8).min(SENTINEL_TIMEOUT_MAX), sentinel.has_switched()).await {
            Ok(Ok(true)) => return Err(BrokerError::unavailable("Sentinel names another primary")),
            Ok(Ok(false)) => {}
            Ok(Err(_)) | Err(_) => self.is_sentinel_down.set(true),
        }
        Ok(())
    }
}

impl Server for Scripts {
    async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError> {
        let token: Option<u64> = self.run(ACQUIRE, claim).await?;
        if token.is_some() {
            self.confirm_primary().await?;
        }
        Ok(token)
    }

    async fn renew(&self, claim: &Claim) -> Result<bool, BrokerError> {
        let is_renewed = self.run(RENEW, claim).await?;
        self.confirm_primary().await.map(|()| is_renewed)
    }

    async fn release(&self, claim: &Claim) -> Result<(), BrokerError> {
        self.run::<()>(RELEASE, claim).await?;
        self.confirm_primary().await
    }

    fn primary(&self) -> Option<&(String, u16)> {
        self.sentinel.as_ref().map(|sentinel| &sentinel.primary)
    }
}
