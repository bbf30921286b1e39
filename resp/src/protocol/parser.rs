//! Resumable request parser.
//!
//! Arguments borrow from the read buffer. For an incomplete request the parser stores only the
//! position at which to resume, so a request that arrives byte by byte takes linear time, and a
//! declared length reserves no memory.

use super::error::ProtocolError;
use super::{Args, inline};

/// Arguments per request. Bounds the argument list at 16 MiB.
const ARGUMENTS_MAX: usize = 1024 * 1024;
/// Length of an inline command, as in Redis.
const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Digits of a length. Any number this long fits in an `i64`.
const LENGTH_DIGITS_MAX: usize = 18;

/// The progress of one connection through its current request.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// Bytes of the incomplete request that are known to be valid. Zero between requests.
    checked: usize,
    /// Arguments that follow those bytes, if the request is an array.
    missing: usize,
}

impl Parser {
    /// Parses the request at the start of `input`, and returns its length and its arguments. A
    /// blank line and an empty array have no arguments.
    ///
    /// Returns `None` if the request is incomplete; the next call must then pass the same bytes,
    /// followed by any new ones. Inline commands are unquoted in place.
    #[inline]
    pub(crate) fn parse<'a>(
        &mut self,
        input: &'a mut [u8],
        request_bytes_max: usize,
    ) -> Result<Option<(usize, Args<'a>)>, ProtocolError> {
        match input.first() {
            None => Ok(None),
            Some(b'*') => self.parse_array(input, request_bytes_max),
            Some(_) => self.parse_inline(input, request_bytes_max.min(INLINE_BYTES_MAX)),
        }
    }

    #[inline]
    fn parse_array<'a>(
        &mut self,
        input: &'a [u8],
        bytes_max: usize,
    ) -> Result<Option<(usize, Args<'a>)>, ProtocolError> {
        if self.checked > 0 && !self.resume_array(input, bytes_max)? {
            return Ok(None);
        }
        let Some((count, mut at)) = length(input, 1, ProtocolError::ArrayLength)? else {
            return Ok(None);
        };
        // Redis ignores an array of negative length.
        let count = usize::try_from(count.max(0)).unwrap_or(usize::MAX);
        if count > ARGUMENTS_MAX {
            return Err(ProtocolError::ArrayLength);
        }
        let mut args = Args::new();
        for missing in (1..=count).rev() {
            let Some((arg, end)) = bulk(input, at, bytes_max)? else {
                *self = Self { checked: at, missing };
                return Ok(None);
            };
            args.push(arg);
            at = end;
        }
        Ok(Some((at, args)))
    }

    /// Checks the arguments that have arrived since the last call. Returns whether all are present.
    fn resume_array(&mut self, input: &[u8], bytes_max: usize) -> Result<bool, ProtocolError> {
        while self.missing > 0 {
            let Some((_, end)) = bulk(input, self.checked, bytes_max)? else {
                return Ok(false);
            };
            self.checked = end;
            self.missing -= 1;
        }
        self.checked = 0;
        Ok(true)
    }

    fn parse_inline<'a>(
        &mut self,
        input: &'a mut [u8],
        bytes_max: usize,
    ) -> Result<Option<(usize, Args<'a>)>, ProtocolError> {
        let end = input.len().min(bytes_max);
        let unchecked = input.get(self.checked..end).unwrap_or_default();
        let Some(offset) = unchecked.iter().position(|&byte| byte == b'\n') else {
            self.checked = end;
            return if end == bytes_max { Err(ProtocolError::InlineLength) } else { Ok(None) };
        };
        let newline = std::mem::take(&mut self.checked) + offset;
        Ok(Some((newline + 1, inline::split(&mut input[..newline])?)))
    }
}

/// Reads the bulk string at `at`, and returns it with the position after it.
#[inline]
fn bulk(
    input: &[u8],
    at: usize,
    bytes_max: usize,
) -> Result<Option<(&[u8], usize)>, ProtocolError> {
    match input.get(at) {
        None => return Ok(None),
        Some(b'$') => {}
        Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
    }
    let Some((len, start)) = length(input, at + 1, ProtocolError::BulkLength)? else {
        return Ok(None);
    };
    let len = usize::try_from(len).map_err(|_| ProtocolError::BulkLength)?;
    let end = len.saturating_add(start + 2);
    if end > bytes_max {
        return Err(ProtocolError::TooLarge(bytes_max));
    }
    match input.get(start..end) {
        None => Ok(None),
        Some([arg @ .., b'\r', b'\n']) => Ok(Some((arg, end))),
        Some(_) => Err(ProtocolError::Terminator),
    }
}

/// Reads the canonical decimal number and the CRLF at `at`, and returns the number with the
/// position after the CRLF.
#[inline]
fn length(
    input: &[u8],
    at: usize,
    invalid: ProtocolError,
) -> Result<Option<(i64, usize)>, ProtocolError> {
    let is_negative = input.get(at) == Some(&b'-');
    let start = at + usize::from(is_negative);
    let mut end = start;
    let mut value = 0_i64;
    while let Some(&digit @ b'0'..=b'9') = input.get(end) {
        let follows_zero = end > start && value == 0;
        if follows_zero || end - start == LENGTH_DIGITS_MAX {
            return Err(invalid);
        }
        value = value * 10 + i64::from(digit - b'0');
        end += 1;
    }
    match input.get(end..).unwrap_or_default() {
        [b'\r', b'\n', ..] if end > start && !(is_negative && value == 0) => {
            Ok(Some((if is_negative { -value } else { value }, end + 2)))
        }
        [] | [b'\r'] => Ok(None),
        _ => Err(invalid),
    }
}
