//! Fuzz targets for the library's decoders, together with those of [`weft_proto::hostile`].
//!
//! Not part of the public API.

use weft_proto::clock::vector::VectorClock;
pub use weft_proto::hostile::{Decoder, Target, section_kinds};
use weft_proto::wire::patch::Patch;

use crate::types::ConsistencyToken;

/// Parses a consistency token, which is untrusted client input.
fn token(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(token) = text.parse::<ConsistencyToken>()
    {
        assert_eq!(token.to_string().parse(), Ok(token), "token should round-trip");
    }
}

/// Parses a vector clock with its receipts, which is client input too.
fn clock(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(clock) = text.parse::<VectorClock>()
    {
        let parsed: VectorClock = clock.to_string().parse().expect("clock should parse");
        assert_eq!(parsed, clock, "clock should round-trip");
        assert!(clock.is_empty() || parsed.receipts() == clock.receipts(), "receipts were lost");
    }
}

/// Applies a patch to its own text, which stands for any base.
fn patch(bytes: &[u8]) {
    let Some(patch) = Patch::read(bytes) else { return };
    let text = patch.text(b"key", 1).expect("patch should encode");
    assert_eq!(Patch::read(&text), Some(patch), "patch should round-trip");
    assert!(patch.apply(b"key", bytes).is_none_or(|value| value.len() <= 2 * bytes.len()));
}

fn rpc_message(bytes: &[u8]) {
    crate::rpc::fuzz_message(bytes, crate::loading::fuzz_load_messages);
}

/// Returns the fuzz targets for the decoders of `weft-proto`, `weft-strong` and this crate.
pub fn targets() -> impl Iterator<Item = Target> {
    let own = [
        Target { name: "directory", make: || Box::new(crate::directory::fuzz_sections()) },
        Target { name: "holding", make: || Box::new(crate::replicated::fuzz_message) },
        #[cfg(feature = "regions")]
        Target { name: "frame", make: || Box::new(crate::region::fuzz_frame) },
        #[cfg(feature = "regions")]
        Target { name: "asks", make: || Box::new(crate::region::fuzz_gateway_request) },
        Target { name: "question", make: || Box::new(rpc_message) },
        Target { name: "channel", make: || Box::new(crate::channel::fuzz_packets) },
        Target { name: "relay", make: || Box::new(crate::extension::fuzz_relayed) },
        Target { name: "patch", make: || Box::new(patch) },
        Target { name: "clock", make: || Box::new(clock) },
        #[cfg(feature = "strong")]
        Target { name: "strong-voter", make: || Box::new(weft_strong::hostile::voter_messages) },
        #[cfg(feature = "strong")]
        Target { name: "strong-client", make: || Box::new(weft_strong::hostile::client_messages) },
        #[cfg(feature = "strong")]
        Target { name: "strong-backup", make: || Box::new(weft_strong::hostile::backup) },
        Target { name: "token", make: || Box::new(token) },
    ];
    weft_proto::hostile::TARGETS.iter().copied().chain(own)
}
