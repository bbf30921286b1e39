//! The names and encoding of diagnostic requests.
//!
//! A request is a MessagePack map with named fields. A response is one status byte followed by such
//! a map. Readers ignore unknown fields and use defaults for absent ones.

use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

use crate::rpc::{CONFIRMED, DECLINED, NO_HANDLER};

/// The deepest nesting that is decoded. Known messages need less than half of it.
const DEPTH_MAX: usize = 16;

/// A kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Method {
    Summary,
    Links,
    Canary,
    Trace,
    Audit,
}

impl Method {
    pub(super) const ALL: &[Self] =
        &[Self::Summary, Self::Links, Self::Canary, Self::Trace, Self::Audit];

    /// Returns the name of the RPC handler.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Summary => "weft.summary",
            Self::Links => "weft.links",
            Self::Canary => "weft.canary",
            Self::Trace => "weft.trace",
            Self::Audit => "weft.audit",
        }
    }

    /// Returns how many requests a peer answers per second, from all requesters together.
    pub(super) const fn per_second(self) -> u32 {
        match self {
            // Each agent with a viewer asks once a second.
            Self::Summary | Self::Links => 64,
            // Each is sent to every member. One agent asks for at most eight a second.
            Self::Canary => 16,
            // `weft trace` asks four times a second, and a peer has 16 filters.
            Self::Trace => 64,
            // Enough for one audit at its highest rate.
            Self::Audit => 256,
        }
    }
}

/// The reason why a peer did not answer a diagnostic request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InspectError {
    /// The peer runs a release that does not know the request.
    #[error("the peer does not support this request; upgrade it")]
    Unsupported,
    /// The peer is not a live member, or did not reply for about a second.
    #[error("the peer did not reply; check that it is running and reachable")]
    NoReply,
    /// The peer has reached its limit on requests.
    #[error("the peer is handling too many diagnostic requests; retry in a second")]
    Busy,
    /// The response could not be decoded.
    #[error("the peer's response is malformed; check that it runs a compatible release")]
    Malformed,
}

pub(super) fn encode_request(request: &impl Serialize) -> Vec<u8> {
    encode(Vec::new(), request)
}

pub(super) fn encode_response(response: &impl Serialize) -> Vec<u8> {
    encode(CONFIRMED.to_vec(), response)
}

fn encode(mut bytes: Vec<u8>, message: &impl Serialize) -> Vec<u8> {
    rmp_serde::encode::write_named(&mut bytes, message)
        .expect("invariant: messages are plain data, and writing to a Vec cannot fail");
    bytes
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(DEPTH_MAX);
    T::deserialize(&mut deserializer).ok()
}

pub(super) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, InspectError> {
    match bytes {
        NO_HANDLER => Err(InspectError::Unsupported),
        DECLINED => Err(InspectError::Busy),
        _ => bytes.strip_prefix(CONFIRMED).and_then(decode).ok_or(InspectError::Malformed),
    }
}
