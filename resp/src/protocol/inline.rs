//! Inline commands: a line of words with the quoting rules of `redis-cli`.

use std::ops::Range;

use smallvec::SmallVec;

use super::Args;
use super::error::ProtocolError;

/// Splits a line into arguments. Unquoting never lengthens a word, so it is done in place.
pub(super) fn split(line: &mut [u8]) -> Result<Args<'_>, ProtocolError> {
    let mut words = SmallVec::<Range<usize>, 8>::new();
    let mut at = 0;
    while let Some(&byte) = line.get(at) {
        if is_space(byte) {
            at += 1;
        } else {
            let (word_end, next) = unquote(line, at)?;
            words.push(at..word_end);
            at = next;
        }
    }
    let line = &*line;
    Ok(words.into_iter().map(|word| &line[word]).collect())
}

/// Unquotes the word at `start`. Returns the end of the result, and the end of the original.
fn unquote(line: &mut [u8], start: usize) -> Result<(usize, usize), ProtocolError> {
    let mut write = start;
    let quote = loop {
        match line.get(write) {
            None | Some(b' ' | b'\t' | b'\r') => return Ok((write, write)),
            Some(&quote @ (b'"' | b'\'')) => break quote,
            Some(_) => write += 1,
        }
    };
    let mut read = write + 1;
    loop {
        let (byte, width) = match (quote, &line[read..]) {
            (_, []) => return Err(ProtocolError::UnbalancedQuotes),
            (b'"', [b'\\', code, rest @ ..]) => unescape(*code, rest),
            (b'\'', [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [byte, rest @ ..]) if *byte == quote => {
                return match rest.first() {
                    Some(&next) if !is_space(next) => Err(ProtocolError::UnbalancedQuotes),
                    _ => Ok((write, read + 1)),
                };
            }
            (_, [byte, ..]) => (*byte, 1),
        };
        line[write] = byte;
        write += 1;
        read += width;
    }
}

/// Decodes a backslash followed by `code` and `rest`. Returns the byte and the escape's length.
fn unescape(code: u8, rest: &[u8]) -> (u8, usize) {
    let mut decoded = [0];
    match (code, rest.get(..2)) {
        (b'x', Some(digits)) if hex::decode_to_slice(digits, &mut decoded).is_ok() => {
            (decoded[0], 4)
        }
        (b'n', _) => (b'\n', 2),
        (b'r', _) => (b'\r', 2),
        (b't', _) => (b'\t', 2),
        (b'b', _) => (0x08, 2),
        (b'a', _) => (0x07, 2),
        _ => (code, 2),
    }
}

/// C's `isspace`, which unlike Rust's includes the vertical tab.
fn is_space(byte: u8) -> bool {
    byte.is_ascii_whitespace() || byte == 0x0b
}
