//! Parses and validates the arguments that several command families share.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::error::Error;
use crate::config::DATABASES;
use crate::keyspace::{Keyspace, MEMBER_BYTES_MAX, VALUE_BYTES_MAX};
use crate::protocol::{glob_matches, parse_f64, parse_i64};

/// The most elements that a negative count of `SRANDMEMBER` and similar commands may request.
const REPEATED_COUNT_MAX: i64 = 1 << 24;
/// Redis refuses a longer string too, and keeps the earlier writes of a transaction or script.
const REDIS_STRING_BYTES_MAX: usize = 512 << 20;

pub(crate) fn integer(arg: &[u8]) -> Result<i64, Error> {
    parse_i64(arg).ok_or(Error::NOT_INTEGER)
}

/// Parses a count of at least `min`. The error text varies by command, so the caller supplies it.
pub(crate) fn at_least(arg: &[u8], min: usize) -> Option<usize> {
    usize::try_from(parse_i64(arg)?).ok().filter(|&count| count >= min)
}

pub(crate) fn float(arg: &[u8]) -> Result<f64, Error> {
    parse_f64(arg).ok_or(Error::NOT_FLOAT)
}

/// Returns whether `arg` is `word`, in any case.
pub(crate) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Parses the timeout of a blocking command, in seconds. Zero means none.
pub(crate) fn timeout(arg: &[u8]) -> Result<Option<Duration>, Error> {
    let seconds =
        parse_f64(arg).ok_or(Error::fixed("ERR timeout is not a float or out of range"))?;
    let millis = (seconds * 1_000.0).ceil();
    if millis < 0.0 {
        return Err(Error::fixed("ERR timeout is negative"));
    }
    if millis >= i64::MAX as f64 {
        return Err(Error::fixed("ERR timeout is out of range"));
    }
    Ok(Some(Duration::from_millis(millis as u64)).filter(|timeout| !timeout.is_zero()))
}

pub(crate) fn database(arg: &[u8]) -> Result<usize, Error> {
    let index = i32::try_from(integer(arg)?).map_err(|_| out_of_range(i32::MIN, i32::MAX))?;
    let index = usize::try_from(index).ok().filter(|&index| index < DATABASES);
    index.ok_or(Error::fixed("ERR DB index is out of range"))
}

/// Checks the arguments of `FLUSHDB` or `FLUSHALL`. In both modes, the keys are gone at the reply.
pub(crate) fn check_flush_mode(args: &[&[u8]]) -> Result<(), Error> {
    match args {
        [_] => Ok(()),
        [_, mode] if is(mode, "sync") || is(mode, "async") => Ok(()),
        _ => Err(Error::SYNTAX),
    }
}

/// Checks the length of a field or member that is about to be stored.
pub(crate) fn check_member(keys: &Keyspace, member: &[u8]) -> Result<(), Error> {
    check_size(keys, "field or member", member.len(), MEMBER_BYTES_MAX)
}

/// Checks the length of a value that is about to be stored.
pub(crate) fn check_value_len(keys: &Keyspace, len: usize) -> Result<(), Error> {
    check_size(keys, "value", len, VALUE_BYTES_MAX)
}

/// Checks a length against the limit for values. Up to `unsplit_max`, which fits in one entry or
/// record, any length is allowed.
pub(super) fn check_size(
    keys: &Keyspace,
    what: &str,
    len: usize,
    unsplit_max: usize,
) -> Result<(), Error> {
    check_len(what, len, keys.value_bytes_max.max(unsplit_max))
}

pub(super) fn check_len(what: &str, len: usize, max: usize) -> Result<(), Error> {
    if len > REDIS_STRING_BYTES_MAX {
        return Err(Error::fixed("ERR string exceeds maximum allowed size (proto-max-bulk-len)"));
    }
    if len > max {
        return Err(Error::limit(format!(
            "ERR {what} of {len} bytes exceeds the maximum allowed size of {max} bytes"
        )));
    }
    Ok(())
}

/// Resolves inclusive indexes that count from the end if negative, as `LRANGE` does.
pub(crate) fn range(start: i64, end: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let resolve = |index: i64| if index < 0 { index + len } else { index };
    let (start, end) = (resolve(start).max(0), resolve(end).min(len - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// Resolves indexes as `GETRANGE` does: unlike in [`range`], an end before the string selects its
/// first unit.
pub(crate) fn string_range(start: i64, end: i64, len: usize) -> Range<usize> {
    range(start, end.max(-(len as i64)), len)
}

/// Parses the count of a random selection, which allows repetition if it is negative.
pub(crate) fn random_count(arg: &[u8]) -> Result<i64, Error> {
    match integer(arg)? {
        i64::MIN => Err(out_of_range(-i64::MAX, i64::MAX)),
        count if count < -REPEATED_COUNT_MAX => Err(Error::limit("ERR value is out of range")),
        count => Ok(count),
    }
}

fn out_of_range<T: fmt::Display>(min: T, max: T) -> Error {
    Error::new(format!("ERR value is out of range, value must between {min} and {max}"))
}

/// The cursor and options of `SCAN`, `HSCAN`, `SSCAN` and `ZSCAN`.
#[derive(Debug)]
pub(crate) struct ScanOptions<'a> {
    pub(crate) cursor: u64,
    pub(crate) count: usize,
    /// The argument of `TYPE`.
    pub(crate) kind: Option<&'a [u8]>,
    pub(crate) pattern: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Parses the arguments from the cursor on.
    pub(crate) fn parse(args: &[&'a [u8]], allows_type: bool) -> Result<Self, Error> {
        let (cursor, rest) = args.split_first().ok_or(Error::SYNTAX)?;
        let unsigned = str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
        let cursor = unsigned.or_else(|| parse_i64(cursor).map(i64::cast_unsigned));
        let cursor = cursor.ok_or(Error::fixed("ERR invalid cursor"))?;
        let mut options = Self { cursor, count: 10, kind: None, pattern: None };
        for option in rest.chunks(2) {
            match *option {
                [name, count] if is(name, "count") => {
                    let count = usize::try_from(integer(count)?).ok();
                    options.count = count.filter(|&count| count > 0).ok_or(Error::SYNTAX)?;
                }
                [name, pattern] if is(name, "match") => options.pattern = Some(pattern),
                [name, kind] if allows_type && is(name, "type") => options.kind = Some(kind),
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(options)
    }

    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| pattern == b"*" || glob_matches(pattern, name))
    }
}
