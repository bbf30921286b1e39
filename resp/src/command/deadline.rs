//! Parses and applies the deadlines of `SET`, `EXPIRE` and their relatives.

use super::args::integer;
use super::error::Error;
use crate::config::Events;
use crate::keyspace::Keyspace;

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeFormat {
    Seconds,
    Millis,
    UnixSeconds,
    UnixMillis,
}

impl TimeFormat {
    /// Returns the deadline in Unix milliseconds. `command` is named in the error.
    pub(super) fn deadline(self, time: i64, now_ms: i64, command: &str) -> Result<i64, Error> {
        let deadline = match self {
            Self::Seconds => time.checked_mul(1000).and_then(|ms| ms.checked_add(now_ms)),
            Self::Millis => time.checked_add(now_ms),
            Self::UnixSeconds => time.checked_mul(1000),
            Self::UnixMillis => Some(time),
        };
        deadline.ok_or_else(|| invalid_time(command))
    }

    /// Expresses a deadline in this format, rounding seconds to nearest.
    pub(super) fn express(self, deadline: i64, now_ms: i64) -> i64 {
        let seconds = |ms: i64| ms.saturating_add(500) / 1000;
        match self {
            Self::Seconds => seconds(deadline - now_ms),
            Self::Millis => deadline - now_ms,
            Self::UnixSeconds => seconds(deadline),
            Self::UnixMillis => deadline,
        }
    }

    /// Parses a time that must be positive, as the string commands require.
    pub(super) fn parse(self, time: &[u8], now_ms: i64, command: &str) -> Result<i64, Error> {
        match integer(time)? {
            ..=0 => Err(invalid_time(command)),
            time => self.deadline(time, now_ms, command),
        }
    }
}

/// Sets the deadline of an existing key, or deletes the key if the deadline has passed.
pub(super) fn set_deadline(keys: &mut Keyspace, key: &[u8], deadline: i64) {
    if deadline <= keys.now_ms() {
        keys.remove(key);
        keys.notify(Events::GENERIC, "del", key);
    } else {
        keys.set_expiry(key, Some(deadline));
        keys.notify(Events::GENERIC, "expire", key);
    }
}

/// Makes a key persistent, and returns whether it had a deadline.
pub(super) fn clear_deadline(keys: &mut Keyspace, key: &[u8]) -> bool {
    let had_deadline = keys.expires_at(key).is_some();
    if had_deadline {
        keys.set_expiry(key, None);
        keys.notify(Events::GENERIC, "persist", key);
    }
    had_deadline
}

fn invalid_time(command: &str) -> Error {
    Error::new(format!("ERR invalid expire time in '{command}' command"))
}
