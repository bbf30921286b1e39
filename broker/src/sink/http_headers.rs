//! The headers of an HTTP sink, whose values are secrets and can be in files.

use std::path::PathBuf;

use ureq::http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use ureq::http::{HeaderMap, HeaderName, HeaderValue};

use crate::BrokerError;

/// More than servers accept for all headers together.
const FILE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Clone, Default)]
pub(super) struct Headers {
    fixed: HeaderMap,
    files: Vec<(String, PathBuf)>,
}

impl Headers {
    pub(super) fn add(&mut self, name: &str, value: &str) -> Result<(), BrokerError> {
        append(&mut self.fixed, name, value)
    }

    pub(super) fn add_file(&mut self, name: &str, path: PathBuf) -> Result<(), BrokerError> {
        self.files.push((name.to_owned(), path));
        self.read().map(drop)
    }

    /// Returns all headers, with the current contents of the files.
    pub(super) fn read(&self) -> Result<HeaderMap, BrokerError> {
        let mut headers = self.fixed.clone();
        for (name, path) in &self.files {
            // The path is not quoted, because it may be the secret itself.
            let value = weft::file::read_text(path, FILE_BYTES_MAX).map_err(|error| {
                BrokerError::misconfigured(format_args!(
                    "cannot read a header's file: {error}; check the path and its permissions"
                ))
            })?;
            append(&mut headers, name, &value)?;
        }
        Ok(headers)
    }

    /// Returns the `Host` header, which is empty unless it has a fixed value.
    pub(super) fn host(&self) -> &[u8] {
        self.fixed.get("host").map_or(&[], HeaderValue::as_bytes)
    }
}

fn append(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), BrokerError> {
    let invalid = |problem| BrokerError::misconfigured(format!("invalid header: {problem}"));
    // The name is not quoted either, because it may be a whole header line.
    let name: HeaderName =
        name.parse().map_err(|_| invalid("the name is malformed; use one such as X-Token"))?;
    if name == CONTENT_LENGTH || name == TRANSFER_ENCODING {
        return Err(invalid("requests have no body; remove its length and encoding"));
    }
    let mut value = HeaderValue::from_str(value.trim_start_matches('\u{feff}').trim())
        .map_err(|_| invalid("the value has control characters; give one line of text"))?;
    value.set_sensitive(true);
    headers.try_append(name, value).map(drop).map_err(|_| invalid("there are too many"))
}
