//! Text input: the one reader for files and streams, and the parsers for values that people type.
//!
//! [`Lines`] streams input line by line, and [`decode`] converts a whole document. Both accept
//! UTF-8 with or without a byte order mark (BOM), UTF-16 with a BOM, and LF, CRLF or CR line
//! endings. UTF-16 without a BOM is refused. [`list`] parses comma-separated values, and
//! [`duration`] parses durations. [`is_invisible`] and [`shell_word`] help to show input safely.

pub mod address;
pub mod duration;
mod escape;
pub mod list;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Read};

use thiserror::Error;
use zeroize::Zeroizing;

pub use self::escape::{is_invisible, shell_word};

const BOM: char = '\u{feff}';
const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";
/// Enough to recognise a value in an error message.
const EXCERPT_CHARS_MAX: usize = 80;
/// The length of the shortest bearer token.
const SECRET_BYTES_MIN: usize = 16;

/// The error returned when text input cannot be read. Messages never contain the input.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TextError {
    /// The underlying reader failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The whole input is larger than its limit.
    #[error("exceeds the limit of {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: u64,
    },
    /// One line is longer than its limit.
    #[error("line {line} exceeds the limit of {bytes_max} bytes")]
    LineTooLong {
        /// The line number, from 1.
        line: u64,
        /// The limit.
        bytes_max: usize,
    },
    /// The input is not in a supported encoding.
    #[error("line {line} {problem}")]
    Encoding {
        /// The line number, from 1.
        line: u64,
        /// The cause and the remedy.
        problem: &'static str,
    },
}

const NOT_UTF8: &str = "is not valid UTF-8: save the text as UTF-8";
const NOT_UTF16: &str =
    "is not valid UTF-16 (the text is truncated or mixes encodings): save the text as UTF-8";
const HAS_NUL: &str = "starts or ends with a NUL byte, as in UTF-16 without a byte order mark, \
                       UTF-32 or binary data: save the text as UTF-8";
const INNER_BOM: &str = "has a byte order mark (BOM) in the middle: end each file with a newline \
                         before concatenating files";

/// One line of input, without its line ending or BOM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The line number, from 1.
    pub number: u64,
    /// The contents. UTF-16 is converted to UTF-8; other bytes are unchanged, even if invalid.
    pub bytes: Vec<u8>,
}

impl Line {
    /// Returns the line as a string.
    ///
    /// # Errors
    ///
    /// Fails if the line is not valid UTF-8.
    pub fn text(&self) -> Result<&str, TextError> {
        str::from_utf8(&self.bytes)
            .map_err(|_| TextError::Encoding { line: self.number, problem: NOT_UTF8 })
    }

    /// Returns the line without surrounding whitespace. See [`trim`].
    #[must_use]
    pub fn trimmed(&self) -> &[u8] {
        self.text().map_or_else(|_| self.bytes.trim_ascii(), |text| trim(text).as_bytes())
    }
}

/// An iterator over the lines of a stream, including empty ones. It ends after the first error.
///
/// Memory use is bounded by the line limit, and each line is returned as soon as its end arrives.
#[derive(Debug)]
pub struct Lines<R> {
    reader: R,
    /// Unknown until the first bytes are read.
    encoding: Option<Encoding>,
    line_bytes_max: usize,
    bytes_max: u64,
    bytes_read: u64,
    number: u64,
    /// The last line ended with CR, so an LF that follows belongs to the same line ending.
    after_cr: bool,
    finished: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl<R: BufRead> Lines<R> {
    /// Reads lines of at most `line_bytes_max` bytes each, measured after decoding.
    pub const fn new(reader: R, line_bytes_max: usize) -> Self {
        Self {
            reader,
            encoding: None,
            line_bytes_max,
            bytes_max: u64::MAX,
            bytes_read: 0,
            number: 0,
            after_cr: false,
            finished: false,
        }
    }

    /// Limits the size of the whole input, measured before decoding. Unlimited by default.
    #[must_use]
    pub const fn total_bytes_max(mut self, bytes_max: u64) -> Self {
        self.bytes_max = bytes_max;
        self
    }

    /// Appends the next line to `out`. Returns `false` if the input ended before a line ending.
    fn read_line(&mut self, out: &mut Vec<u8>) -> Result<bool, TextError> {
        self.number += 1;
        let start = out.len();
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.detect_encoding(out)?,
        };
        self.encoding = Some(encoding);
        let terminated = loop {
            let next = match encoding {
                Encoding::Utf8 => self.read_bytes(out)?,
                Encoding::Utf16Le | Encoding::Utf16Be => self.read_utf16(encoding, out)?,
            };
            // Concatenated files have a BOM at the start of a later line, and empty files add more.
            while out[start..].starts_with(UTF8_BOM) {
                out.drain(start..start + UTF8_BOM.len());
            }
            let line = &out[start..];
            if line.len() > self.line_bytes_max && !UTF8_BOM.starts_with(line) {
                let (line, bytes_max) = (self.number, self.line_bytes_max);
                return Err(TextError::LineTooLong { line, bytes_max });
            }
            let after_cr = std::mem::replace(&mut self.after_cr, next == Next::Cr);
            match next {
                Next::Lf if after_cr && line.is_empty() => {}
                Next::Lf | Next::Cr => break true,
                Next::End => break false,
                Next::Text => {}
            }
        };
        let line = &out[start..];
        // In UTF-16 and UTF-32, every line ending has a NUL next to it.
        if line.first() == Some(&0) || line.last() == Some(&0) {
            return Err(self.invalid(HAS_NUL));
        }
        if encoding == Encoding::Utf16Le && !terminated && ends_with_single_byte_lf(line) {
            return Err(self.invalid(NOT_UTF16));
        }
        Ok(terminated)
    }

    /// Consumes a UTF-16 BOM. A first byte that turns out not to start one is appended to `out`.
    fn detect_encoding(&mut self, out: &mut Vec<u8>) -> Result<Encoding, TextError> {
        let Some(first @ (0xfe | 0xff)) = self.peek()? else { return Ok(Encoding::Utf8) };
        self.consume(1)?;
        let encoding = match (first, self.peek()?) {
            (0xff, Some(0xfe)) => Encoding::Utf16Le,
            (0xfe, Some(0xff)) => Encoding::Utf16Be,
            _ => {
                out.push(first);
                return Ok(Encoding::Utf8);
            }
        };
        self.consume(1)?;
        Ok(encoding)
    }

    /// Consumes one line ending, or appends buffered bytes up to the next one.
    fn read_bytes(&mut self, out: &mut Vec<u8>) -> Result<Next, TextError> {
        let (next, count) = match self.peek()? {
            None => (Next::End, 0),
            Some(b'\n') => (Next::Lf, 1),
            Some(b'\r') => (Next::Cr, 1),
            Some(_) => {
                let buffer = self.reader.fill_buf()?;
                let buffer = &buffer[..buffer.len().min(self.line_bytes_max.saturating_add(1))];
                let end = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
                let count = end.unwrap_or(buffer.len());
                out.extend_from_slice(&buffer[..count]);
                (Next::Text, count)
            }
        };
        self.consume(count)?;
        Ok(next)
    }

    /// Consumes one character, and appends it as UTF-8 unless it is a line ending.
    fn read_utf16(&mut self, encoding: Encoding, out: &mut Vec<u8>) -> Result<Next, TextError> {
        let Some(first) = self.read_unit(encoding)? else { return Ok(Next::End) };
        let second = if matches!(first, 0xd800..0xdc00) { self.read_unit(encoding)? } else { None };
        match char::decode_utf16([first].into_iter().chain(second)).next() {
            Some(Ok('\n')) => Ok(Next::Lf),
            Some(Ok('\r')) => Ok(Next::Cr),
            // U+FFFE is the BOM of the opposite byte order.
            Some(Ok('\u{fffe}') | Err(_)) | None => Err(self.invalid(NOT_UTF16)),
            Some(Ok(character)) => {
                out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                Ok(Next::Text)
            }
        }
    }

    fn read_unit(&mut self, encoding: Encoding) -> Result<Option<u16>, TextError> {
        let Some(first) = self.peek()? else { return Ok(None) };
        self.consume(1)?;
        let second = self.peek()?.ok_or_else(|| self.invalid(NOT_UTF16))?;
        self.consume(1)?;
        let pair = if encoding == Encoding::Utf16Be { [first, second] } else { [second, first] };
        Ok(Some(u16::from_be_bytes(pair)))
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.reader.fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return result.map(|buffer| buffer.first().copied()),
            }
        }
    }

    fn consume(&mut self, count: usize) -> Result<(), TextError> {
        self.reader.consume(count);
        self.bytes_read += count as u64;
        if self.bytes_read > self.bytes_max {
            return Err(TextError::TooLarge { bytes_max: self.bytes_max });
        }
        Ok(())
    }

    const fn invalid(&self, problem: &'static str) -> TextError {
        TextError::Encoding { line: self.number, problem }
    }
}

/// The kind of input that one step of [`Lines::read_line`] consumed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Text,
    Lf,
    Cr,
    End,
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = Result<Line, TextError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.finished {
            return None;
        }
        let mut bytes = Vec::new();
        let mut result = self.read_line(&mut bytes);
        // This is either two lines or one that contains U+FEFF, and a wrong guess would be silent.
        if result.is_ok() && bytes.windows(UTF8_BOM.len()).any(|window| window == UTF8_BOM) {
            result = Err(self.invalid(INNER_BOM));
        }
        self.finished = !matches!(result, Ok(true));
        match result {
            Ok(false) if bytes.is_empty() => None,
            Ok(_) => Some(Ok(Line { number: self.number, bytes })),
            Err(error) => Some(Err(error)),
        }
    }
}

/// Detects UTF-8 lines appended to a UTF-16LE file: the final LF becomes the high byte of a unit.
///
/// The same byte starts the Gurmukhi and Gujarati blocks, whose letters do not follow the CJK
/// characters that pairs of ASCII bytes decode to.
fn ends_with_single_byte_lf(line: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(line) else { return false };
    let mut high_bytes = text.chars().rev().map(|character| u32::from(character) >> 8);
    high_bytes.next() == Some(0x0a) && high_bytes.next().is_none_or(|high| high >= 0x20)
}

/// Converts a whole document to UTF-8 with LF line endings and no BOM at the start of any line.
///
/// U+FEFF inside a line is kept, because it is valid in a JSON or TOML string. No copy of the text
/// is left in freed memory, so this function can decode secrets.
///
/// # Errors
///
/// Fails if the bytes are neither UTF-8 nor UTF-16 with a BOM.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let mut lines = Lines::new(bytes, usize::MAX);
    // Two bytes of UTF-16 become at most three of UTF-8, so the buffer never reallocates.
    let mut out = Zeroizing::new(Vec::with_capacity(bytes.len() + bytes.len() / 2));
    loop {
        let start = out.len();
        let terminated = lines.read_line(&mut out)?;
        if str::from_utf8(&out[start..]).is_err() {
            return Err(lines.invalid(NOT_UTF8));
        }
        if !terminated {
            return String::from_utf8(std::mem::take(&mut out))
                .map_err(|_| lines.invalid(NOT_UTF8));
        }
        out.push(b'\n');
    }
}

/// Reads and [decodes](decode) a document of at most `bytes_max` bytes, which it allocates at once.
///
/// # Errors
///
/// Fails if the input cannot be read or decoded, or exceeds the limit.
pub fn read_to_string(reader: impl Read, bytes_max: u64) -> Result<String, TextError> {
    let capacity = usize::try_from(bytes_max + 2).map_err(io::Error::other)?;
    let mut bytes = Zeroizing::new(Vec::with_capacity(capacity));
    if reader.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(TextError::TooLarge { bytes_max });
    }
    decode(&bytes)
}

/// Returns the [trimmed](trim) entries of a one-per-line file with their line numbers, from 1.
///
/// Skips blank lines and `#` comments. A BOM also starts an entry: it marks the start of a file
/// that was appended to one without a final newline.
pub fn entries(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.split('\n')).flat_map(|(number, line)| {
        line.split(['\r', BOM])
            .map(|part| trim(part.split_once('#').map_or(part, |(entry, _)| entry)))
            .filter(|entry| !entry.is_empty())
            .map(move |entry| (number, entry))
    })
}

/// Removes surrounding whitespace, including the invisible characters that pasted text carries.
#[must_use]
pub fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || matches!(c, BOM | '\u{200b}'))
}

/// Returns whether `text` could be a key or token that was given in place of an address or file
/// name. An error message must not repeat such text.
#[must_use]
pub fn may_be_secret(text: &str) -> bool {
    text.len() >= SECRET_BYTES_MIN && !text.contains(['.', ':'])
}

/// Quotes user input for an error message, escaping control characters and truncating it.
#[must_use]
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS_MAX) {
        Some((end, _)) => format!("{:?}... ({} bytes)", &text[..end], text.len()),
        None => format!("{text:?}"),
    }
}
