//! Fuzz targets for the agent's parsers: configuration, HTTP requests, key files and sources.
//!
//! [`targets`] also returns those of [`weft::hostile`], which describes the properties checked.

use crate::config::{check_text, parse_keys};
use crate::http::request_target;

pub use weft::hostile::{Decoder, Target, section_kinds};

/// Fuzzes the key file parser. An error must be one short line, so that it cannot echo the file.
fn key_file(bytes: &[u8]) {
    const ERROR_BYTES_MAX: usize = 100;
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Err(error) = parse_keys(text)
    {
        assert!(!error.contains('\n') && error.len() <= ERROR_BYTES_MAX, "{error}");
    }
}

/// Returns the fuzz targets of the protocol core, the library, the Redis server and the agent.
#[doc(alias = "fuzz")]
#[must_use]
pub fn targets() -> Vec<Target> {
    let agent_targets = [
        Target { name: "config", make: || Box::new(check_text) },
        Target { name: "http", make: || Box::new(request_target()) },
        Target { name: "key-file", make: || Box::new(key_file) },
        #[cfg(feature = "postgres")]
        Target { name: "source", make: || Box::new(weft_store::source::fuzz) },
    ];
    let resp_targets = weft_resp::hostile::TARGETS.iter().copied();
    weft::hostile::targets().chain(resp_targets).chain(agent_targets).collect()
}
