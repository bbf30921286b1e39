//! Atomic, fenced writes to a Redis store.
//!
//! A write that was cancelled or lost its connection may still be in the network. Each write
//! therefore carries an epoch, which the process increments after such a write. The server keeps
//! the highest epoch in a fence key, and rejects writes with a lower one. A write also carries its
//! caller's deadline, so that it cannot overwrite what another process has written since.

use std::any::Any;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};

use redis::aio::{ConnectionLike, ConnectionManager, MultiplexedConnection};
use redis::{RedisResult, Value, cmd, from_redis_value, pipe};

use super::errors::{
    foreign_key, has_code, is_demotion, is_denial, is_reply, is_write_refusal, to_store_error,
};
use super::{RedisConnection, RedisStore};
use crate::deadline::WRITE_DEADLINE;
use crate::requests::Request;
use crate::store::{Change, StoreError, Stored};

/// The default `proto-max-bulk-len`, and half the default `client-query-buffer-limit`.
const WRITE_BYTES_MAX: usize = 512 << 20;

/// The lowest value that either of those settings can have.
const ALWAYS_ACCEPTED_BYTES: usize = 1 << 20;

/// A live write is rejected only if another one is abandoned at the same moment, or once if the
/// reading of the server's clock is outdated.
const FENCED_ATTEMPTS_MAX: usize = 4;

/// `KEYS` are the fence and the changed keys. `ARGV` are the epoch; for each key, the TTL
/// (`-1` to delete, `0` for none), value and codec; and the deadline, if there is one. Returns 0 on
/// success, -1 if fenced or late, or the position of a foreign key, followed by the server's time.
/// That time is zero if the user may not read it.
///
/// A full server lets a script continue after its first write, so `HSET` comes before `DEL`. The
/// fence is kept for an hour, which is longer than TCP retransmits. Redis 4 allows writes after
/// `TIME` only with `replicate_commands`.
const SCRIPT: &str = "
local epoch, fence = tonumber(ARGV[1]), tonumber(redis.call('HGET', KEYS[1], 'epoch') or 0)
if redis.replicate_commands then redis.replicate_commands() end
local time, deadline = redis.pcall('TIME'), tonumber(ARGV[3 * #KEYS - 1])
local now = time[1] and time[1] * 1000 + math.floor(time[2] / 1000) or 0
if epoch < fence or (deadline and now > deadline) then return {-1, now} end
for _, c in ipairs{{'HSET', 'a', 1}, {'PEXPIRE', 1}, {'PERSIST'}, {'DEL'}} do
  if redis.acl_check_cmd and not redis.acl_check_cmd(c[1], KEYS[1], unpack(c, 2)) then
    return redis.error_reply('NOPERM cannot run ' .. c[1])
  end
end
for i = 2, #KEYS do
  local n = redis.pcall('HLEN', KEYS[i])
  if n ~= 0 and (n ~= 2 or redis.call('HEXISTS', KEYS[i], 'value') == 0
    or redis.call('HEXISTS', KEYS[i], 'codec') == 0) then return {i - 1, now} end
end
for i = 2, #KEYS do
  local ttl = ARGV[3 * i - 4]
  if ttl ~= '-1' then
    redis.call('HSET', KEYS[i], 'value', ARGV[3 * i - 3], 'codec', ARGV[3 * i - 2])
    if ttl == '0' then redis.call('PERSIST', KEYS[i]) else redis.call('PEXPIRE', KEYS[i], ttl) end
  end
end
for i = 2, #KEYS do
  if ARGV[3 * i - 4] == '-1' then redis.call('DEL', KEYS[i]) end
end
if epoch > fence then
  redis.call('DEL', KEYS[1])
  redis.call('HSET', KEYS[1], 'epoch', ARGV[1])
  redis.call('PEXPIRE', KEYS[1], 3600000)
end
return {0, now}";

/// Seeded per process, so that each process has fence keys of its own.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The epochs, by hash of the prefix. A collision only raises a fence needlessly. `SeqCst` makes an
/// increment visible to every later write.
static EPOCHS: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];

enum Outcome {
    Applied,
    Fenced,
    /// The change at this index targets another program's key. Nothing was written.
    Foreign(usize),
}

/// Increments the epoch when dropped, unless the server has answered.
struct InFlight(Option<&'static AtomicU64>);

impl Drop for InFlight {
    fn drop(&mut self) {
        if let Some(epoch) = self.0 {
            epoch.fetch_add(1, SeqCst);
        }
    }
}

/// Warns once that the server denies commands without which writes still succeed.
fn note_denial(is_denied: &AtomicBool, permissions: &str) {
    if !is_denied.swap(true, Relaxed) {
        tracing::warn!(
            "Redis denies commands that keep a delayed write from overwriting a later one; add \
             {permissions} to the user's ACL rule"
        );
    }
}

fn ttl_ms(stored: &Stored) -> Option<i64> {
    let ms = |ms: u128| i64::try_from(ms).unwrap_or(i64::MAX).clamp(1, 1 << 50);
    stored.ttl.map(|ttl| ms(ttl.as_millis()))
}

impl<C: ConnectionLike + Clone + Send + Sync + 'static> RedisStore<C> {
    /// Rejects a write that is so large that the server would close the connection.
    pub(super) async fn check_sizes(&self, changes: &[Change]) -> Result<(), StoreError> {
        let reject = |message: String| Err(StoreError::Permanent(message.into()));
        let sizes = changes.iter().flat_map(|Change { key, value }| {
            [self.prefix.len() + key.len(), value.as_ref().map_or(0, |value| value.bytes.len())]
        });
        let (total, largest) = sizes.fold((0, 0), |(sum, max), size| (sum + size, size.max(max)));
        if total > WRITE_BYTES_MAX {
            return reject(format!(
                "write of {total} bytes is too large; the limit is {WRITE_BYTES_MAX} bytes"
            ));
        }
        if largest < ALWAYS_ACCEPTED_BYTES {
            return Ok(());
        }
        let mut config = pipe();
        for setting in ["proto-max-bulk-len", "client-query-buffer-limit"] {
            config.cmd("CONFIG").arg("GET").arg(setting);
        }
        // Many hosted servers deny `CONFIG`. Their limits are then assumed to be the defaults.
        let limits: Vec<HashMap<String, usize>> =
            config.query_async(&mut self.connection.clone()).await.unwrap_or_default();
        match limits.into_iter().flatten().find(|&(_, limit)| largest > limit) {
            Some((setting, limit)) => reject(format!(
                "key or value of {largest} bytes is too large for the server's {setting} of \
                 {limit} bytes; raise that setting"
            )),
            None => Ok(()),
        }
    }

    pub(super) async fn apply(&self, changes: &[Change]) -> Result<(), StoreError> {
        for _ in 0..FENCED_ATTEMPTS_MAX {
            match self.try_apply(changes).await {
                Ok(Outcome::Applied) => return Ok(()),
                Ok(Outcome::Fenced) => {}
                Ok(Outcome::Foreign(index)) => {
                    let key = changes.get(index).map_or(&[][..], |change| &change.key);
                    return Err(foreign_key(&self.key(key)));
                }
                Err(error) => {
                    if is_demotion(&error) {
                        self.leave_replica().await;
                    }
                    return Err(to_store_error(error));
                }
            }
        }
        Err(StoreError::Transient(
            "the write arrived late, or was overtaken by newer writes".into(),
        ))
    }

    async fn try_apply(&self, changes: &[Change]) -> RedisResult<Outcome> {
        // A connection does not tell whether it has sent a request that fails. If this read fails,
        // the write was certainly not sent.
        if self.shared.is_suspect.load(Relaxed) {
            let probe =
                cmd("EXISTS").arg(self.key(b"a")).exec_async(&mut self.connection.clone()).await;
            probe.or_else(|error| if is_denial(&error) { Ok(()) } else { Err(error) })?;
            self.shared.is_suspect.store(false, Relaxed);
        }
        if self.shared.is_scripting_denied.load(Relaxed) {
            return self.counted(self.run_transaction(changes)).await;
        }
        match self.counted(self.run_script(changes)).await {
            Err(error) if is_denial(&error) => {
                let outcome = self.counted(self.run_transaction(changes)).await?;
                // Only a write that succeeds shows that scripts in particular are denied.
                if !changes.is_empty() && matches!(outcome, Outcome::Applied) {
                    self.shared.is_scripting_denied.store(true, Relaxed);
                    tracing::warn!(
                        "Redis denies the store's script, so writes are sent one at a time, and \
                         only WATCH keeps a delayed one from overwriting a later one; allow \
                         EVAL and the hash and keyspace commands"
                    );
                }
                Ok(outcome)
            }
            result => result,
        }
    }

    /// Runs a script or transaction as a request that may change the store.
    async fn counted(
        &self,
        run: impl Future<Output = RedisResult<Outcome>>,
    ) -> RedisResult<Outcome> {
        let request = Request::begin();
        let result = run.await;
        // A cluster connection resends a request whose reply was lost, and returns the last reply.
        let connection: &dyn Any = &self.connection;
        let sends_once = connection.is::<RedisConnection>()
            || connection.is::<ConnectionManager>()
            || connection.is::<MultiplexedConnection>();
        let is_unapplied = |outcome: &Outcome| !matches!(outcome, Outcome::Applied);
        if sends_once && result.as_ref().map_or_else(is_write_refusal, is_unapplied) {
            request.refused();
        }
        result
    }

    async fn run_script(&self, changes: &[Change]) -> RedisResult<Outcome> {
        let hash = HASHER.hash_one(&self.prefix);
        let epoch = &EPOCHS[usize::from(hash.to_le_bytes()[0])];
        let mut script = cmd("EVAL");
        script.arg(SCRIPT).arg(changes.len() + 1);
        script.arg(self.key(format!("~weft-fence:{hash:016x}").as_bytes()));
        for change in changes {
            script.arg(self.key(&change.key));
        }
        script.arg(epoch.load(SeqCst));
        for change in changes {
            match &change.value {
                Some(stored) => {
                    script.arg(ttl_ms(stored).unwrap_or(0)).arg(&stored.bytes).arg(&stored.codec)
                }
                None => script.arg(-1).arg("").arg(""),
            };
        }
        let deadline = WRITE_DEADLINE.try_with(|deadline| *deadline).ok().flatten();
        script.arg(deadline.map(|deadline| self.shared.clock.reached_by(deadline).to_string()));
        let mut in_flight = InFlight(Some(epoch));
        let status: RedisResult<(i64, u64)> =
            script.query_async(&mut self.connection.clone()).await;
        in_flight.0.take_if(|_| status.as_ref().err().is_none_or(is_reply));
        let (status, unix_ms) = status?;
        if unix_ms == 0 {
            note_denial(&self.shared.is_time_denied, "+time");
        }
        self.shared.clock.update(unix_ms);
        Ok(match usize::try_from(status) {
            Ok(0) => Outcome::Applied,
            Ok(position) => Outcome::Foreign(position - 1),
            Err(_) => Outcome::Fenced,
        })
    }

    /// Writes without a script. `WATCH` takes the place of the fence: a delayed transaction fails if
    /// any client has written one of its keys since.
    async fn run_transaction(&self, changes: &[Change]) -> RedisResult<Outcome> {
        if changes.is_empty() {
            return Ok(Outcome::Applied);
        }
        let keys: Vec<Vec<u8>> = changes.iter().map(|change| self.key(&change.key)).collect();
        let _turn = self.shared.transaction.lock().await;
        // An ACL that also denies these must not stop the write.
        let (mut watch, mut check) = (pipe(), pipe());
        watch.cmd("UNWATCH").cmd("WATCH").arg(&keys);
        let may_watch = match self.query_each(watch).await {
            Ok(_) => true,
            Err(error) if is_reply(&error) => !is_denial(&error),
            Err(error) => return Err(error),
        };
        for key in &keys {
            check.cmd("HKEYS").arg(key);
        }
        for (index, fields) in self.query_each(check).await?.into_iter().enumerate() {
            let Some(fields) = fields else { return Ok(Outcome::Foreign(index)) };
            let mut fields: Vec<Vec<u8>> = from_redis_value(fields)?;
            fields.sort_unstable();
            if !fields.is_empty() && fields != [b"codec", b"value"] {
                return Ok(Outcome::Foreign(index));
            }
        }
        // The keys are readable, so the refusal concerned the commands.
        if !may_watch {
            note_denial(&self.shared.is_watch_denied, "+watch +unwatch");
        }
        let only_deletes = changes.iter().all(|change| change.value.is_none());
        let delete = async {
            cmd("DEL").arg(&keys).exec_async(&mut self.connection.clone()).await?;
            Ok(Outcome::Applied)
        };
        if only_deletes && self.shared.is_transaction_denied.load(Relaxed) {
            return delete.await;
        }
        // `Pipeline::atomic` would discard the error of a failed `EXEC`.
        let mut write = pipe();
        write.cmd("MULTI").cmd("DEL").arg(&keys);
        for (key, change) in keys.iter().zip(changes) {
            let Some(stored) = &change.value else {
                // Deleting a key that does not exist would not stop a delayed write of it.
                write.cmd("HSET").arg(key).arg("value").arg("").cmd("DEL").arg(key);
                continue;
            };
            write.cmd("HSET").arg(key).arg("value").arg(&stored.bytes);
            write.arg("codec").arg(&stored.codec);
            if let Some(ms) = ttl_ms(stored) {
                write.cmd("PEXPIRE").arg(key).arg(ms);
            }
        }
        write.cmd("EXEC");
        match self.query_each(write).await {
            Ok(replies) if replies.last() == Some(&Some(Value::Nil)) => Ok(Outcome::Fenced),
            // A full server refuses to queue any command, but runs a plain `DEL`.
            Err(error) if only_deletes && has_code(&error, "OOM") => delete.await,
            Err(error) if only_deletes && is_denial(&error) => {
                // If `MULTI` was denied, the other commands have run.
                Request::begin();
                delete.await.inspect(|_| {
                    note_denial(&self.shared.is_transaction_denied, "+multi +exec +hset");
                })
            }
            result => result.map(|_| Outcome::Applied),
        }
    }
}
