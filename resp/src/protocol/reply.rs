//! Reply encoding for RESP2 and RESP3.

use serde::{Deserialize, Serialize};

use super::number::format_f64;

/// The protocol version of a connection, which HELLO selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// A buffer of encoded replies. In RESP2, each RESP3 type is written as Redis' substitute for it.
///
/// An aggregate is a header, such as [`Reply::array`], followed by its elements.
#[derive(Debug, Default)]
pub(crate) struct Reply {
    pub(crate) bytes: Vec<u8>,
    pub(crate) protocol: Protocol,
}

impl Reply {
    pub(crate) fn new(protocol: Protocol) -> Self {
        Self { bytes: Vec::new(), protocol }
    }

    #[inline]
    pub(crate) fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    /// Writes a simple string. CR and LF become spaces.
    pub(crate) fn status(&mut self, text: &str) {
        self.line(b'+', text);
    }

    /// Writes an error, which starts with its code, such as `ERR`. CR and LF become spaces.
    pub(crate) fn error(&mut self, text: &str) {
        self.line(b'-', text);
    }

    /// Writes an integer. An unsigned value above `i64::MAX` saturates.
    #[inline]
    pub(crate) fn integer(&mut self, value: impl TryInto<i64>) {
        self.header(b':', value.try_into().unwrap_or(i64::MAX));
    }

    #[inline]
    pub(crate) fn bulk(&mut self, value: &[u8]) {
        self.header(b'$', value.len());
        // Without this, the terminator after a large value would double the buffer.
        self.bytes.reserve(value.len() + 2);
        self.raw(value);
        self.raw(b"\r\n");
    }

    #[inline]
    pub(crate) fn bulk_or_null(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.bulk(value),
            None => self.null(),
        }
    }

    pub(crate) fn integer_or_null(&mut self, value: Option<impl TryInto<i64>>) {
        match value {
            Some(value) => self.integer(value),
            None => self.null(),
        }
    }

    /// Writes a key of a map. Its value must follow.
    pub(crate) fn field(&mut self, name: &str) -> &mut Self {
        self.bulk(name.as_bytes());
        self
    }

    /// Writes an array of bulk strings.
    pub(crate) fn bulks(&mut self, values: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) {
        self.array(values.len());
        for value in values {
            self.bulk(value.as_ref());
        }
    }

    #[inline]
    pub(crate) fn null(&mut self) {
        self.raw(if self.is_resp3() { b"_\r\n" } else { b"$-1\r\n" });
    }

    pub(crate) fn null_array(&mut self) {
        self.raw(if self.is_resp3() { b"_\r\n" } else { b"*-1\r\n" });
    }

    pub(crate) fn double(&mut self, value: f64) {
        let text = format_f64(value);
        match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => self.line(b',', &text),
        }
    }

    pub(crate) fn boolean(&mut self, value: bool) {
        match self.protocol {
            Protocol::Resp2 => self.integer(value),
            Protocol::Resp3 => self.raw(if value { b"#t\r\n" } else { b"#f\r\n" }),
        }
    }

    /// Writes plain text that clients display without escaping.
    pub(crate) fn verbatim(&mut self, text: &str) {
        const FORMAT: &[u8] = b"txt:";
        if !self.is_resp3() {
            return self.bulk(text.as_bytes());
        }
        self.header(b'=', FORMAT.len() + text.len());
        self.raw(FORMAT);
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    #[inline]
    pub(crate) fn array(&mut self, len: usize) {
        self.header(b'*', len);
    }

    pub(crate) fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.array(pairs * 2),
            Protocol::Resp3 => self.header(b'%', pairs),
        }
    }

    pub(crate) fn set(&mut self, len: usize) {
        self.header(if self.is_resp3() { b'~' } else { b'*' }, len);
    }

    pub(crate) fn push(&mut self, len: usize) {
        self.header(if self.is_resp3() { b'>' } else { b'*' }, len);
    }

    /// Appends bytes that are already encoded.
    #[inline]
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    #[inline]
    fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    #[inline]
    fn header(&mut self, marker: u8, number: impl itoa::Integer) {
        self.bytes.push(marker);
        self.raw(itoa::Buffer::new().format(number).as_bytes());
        self.raw(b"\r\n");
    }

    fn line(&mut self, marker: u8, text: &str) {
        self.bytes.push(marker);
        let on_one_line = |byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
        self.bytes.extend(text.bytes().map(on_one_line));
        self.raw(b"\r\n");
    }
}
