//! Locks on Redis: one Lua script for each operation.
//!
//! A lock has two keys, `weft:lock:v1:{NAMESPACE:NAME}:owner` and `...:token`. They are equal up to
//! the first closing brace, so they share a Cluster slot whatever the name contains.

use std::time::Duration;

use redis::FromRedisValue;

use super::protocol::{Claim, Server};
use crate::redis::{Connection, check_url, classify};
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

pub(super) struct Scripts {
    connection: Connection,
    namespace: String,
    ttl: Duration,
}

pub(super) async fn connect(
    url: ServerUrl,
    namespace: String,
    ttl: Duration,
) -> Result<Scripts, BrokerError> {
    check_url(&url, &["maxlen"])?;
    let scripts = Scripts { connection: crate::redis::connect(&url).await?, namespace, ttl };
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
}

impl Server for Scripts {
    async fn acquire(&self, claim: &Claim) -> Result<Option<u64>, BrokerError> {
        self.run(ACQUIRE, claim).await
    }

    async fn renew(&self, claim: &Claim) -> Result<bool, BrokerError> {
        self.run(RENEW, claim).await
    }

    async fn release(&self, claim: &Claim) -> Result<(), BrokerError> {
        self.run(RELEASE, claim).await
    }
}
