//! Builds the path and query of a `GET` request.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use weft_proto::wire::value::VALUE_KEY_BYTES_MAX;

use super::exit::{Failure, USAGE};
use crate::http::check_key_length;

/// A path with percent-encoded query parameters.
#[derive(Debug)]
pub(super) struct Target(String);

impl Target {
    pub(super) fn new(path: &str) -> Self {
        Self(path.to_owned())
    }

    /// Adds a parameter, if it has a value.
    pub(super) fn param<'a>(self, name: &str, value: impl Into<Option<&'a str>>) -> Self {
        let Some(value) = value.into() else { return self };
        self.append(name, &percent_encode(value))
    }

    /// Adds a key or key prefix, if there is one, and checks its length.
    ///
    /// Percent-encoding can triple a key, which would not fit in a URL. Such a key is sent in
    /// hexadecimal, as `NAME_hex`.
    pub(super) fn key<'a>(
        self,
        name: &str,
        key: impl Into<Option<&'a str>>,
    ) -> Result<Self, Failure> {
        let Some(key) = key.into() else { return Ok(self) };
        check_key_length(name, key.as_bytes()).map_err(|problem| Failure::new(USAGE, problem))?;
        let encoded = percent_encode(key);
        Ok(if encoded.len() <= 2 * VALUE_KEY_BYTES_MAX {
            self.append(name, &encoded)
        } else {
            self.append(&format!("{name}_hex"), &hex::encode(key.as_bytes()))
        })
    }

    fn append(self, name: &str, encoded: &str) -> Self {
        let separator = if self.0.contains('?') { '&' } else { '?' };
        Self(format!("{}{separator}{name}={encoded}", self.0))
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

/// Encodes every byte except the unreserved characters of RFC 3986.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ENCODED).to_string()
}
