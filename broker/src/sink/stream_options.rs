//! [`StreamOptions`]: the URL options that the sinks for event streams share.

use crate::{BrokerError, ServerUrl};

/// About 30 MB of events with short keys.
const MAXLEN_DEFAULT: u32 = 100_000;

/// The name and maximum length of a stream.
#[derive(Clone, Debug)]
pub(super) struct StreamOptions {
    pub(super) name: String,
    pub(super) maxlen: u32,
}

impl StreamOptions {
    pub(super) fn parse(url: &ServerUrl) -> Result<Self, BrokerError> {
        let Some(name) = url.option("stream").filter(|name| !name.is_empty()) else {
            return Err(BrokerError::misconfigured(
                "invalid URL: the stream's name is missing; add ?stream=NAME",
            ));
        };
        let maxlen = url.option("maxlen").map_or(Ok(MAXLEN_DEFAULT), str::parse);
        let Ok(maxlen @ 1..) = maxlen else {
            return Err(BrokerError::misconfigured(format_args!(
                "invalid URL: `maxlen` is not a number from 1 to {}; write it like \
                 maxlen={MAXLEN_DEFAULT}",
                u32::MAX
            )));
        };
        Ok(Self { name: name.to_owned(), maxlen })
    }

    /// Returns the stream's address, without secrets.
    pub(super) fn address(&self, url: &ServerUrl) -> String {
        format!("{url}?stream={}", self.name.escape_debug())
    }
}
