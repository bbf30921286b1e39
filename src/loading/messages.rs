//! The requests and responses of cluster-wide loads (W-71).

use weft_proto::error::DropReason;
use weft_proto::id::{Boot, Origin, PeerId, Seq};
use weft_proto::wire::bytes::{Reader, Write as _};

use crate::types::ConsistencyToken;

/// The first byte of a response that carries a value. `NO_HANDLER` and `DECLINED` are also
/// valid responses.
pub(super) const VALUE: u8 = 2;
/// Followed by the error message.
pub(super) const FAILED: u8 = 3;
/// Followed by the responder's hard timeout in nanoseconds. Requesters that predate this response
/// treat it as silence and ask the next peer.
pub(super) const TIMED_OUT: u8 = 4;
/// Encodes an unlimited age or time to live.
pub(super) const UNLIMITED: u64 = u64::MAX;
/// The response if the load that a request joined began too early for it. Requesters that predate
/// this response take it for an unusable value, and load the key themselves.
pub(super) const OVERTAKEN: &[u8] = &[VALUE];
/// The `max_cached_age` of a request whose callers have already waited for one load. Like 0, it
/// tells the responder to join only a load that cannot be [overtaken](OVERTAKEN).
pub(super) const RETRY: u64 = UNLIMITED - 1;

/// A request for the value of a key. Times are in nanoseconds.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LoadRequest<'a> {
    pub(super) codec: &'a str,
    /// The maximum age, at the time of the request, of a value that is already cached.
    pub(super) max_cached_age: u64,
    /// The maximum age of any returned value, including the result of an in-flight load. Set if the
    /// requester has a staleness bound, or has applied an invalidation that other peers may not
    /// have.
    pub(super) max_result_age: u64,
    /// The records that the requester has applied.
    pub(super) token: ConsistencyToken,
    pub(super) key: &'a [u8],
}

impl<'a> LoadRequest<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u8(u8::try_from(self.codec.len()).unwrap_or_default());
        out.extend_from_slice(self.codec.as_bytes());
        out.put_u64(self.max_cached_age);
        out.put_u64(self.max_result_age);
        out.put_u32(
            u32::try_from(self.token.positions().len())
                .expect("invariant: the number of streams fits in a u32"),
        );
        for (origin, seq) in self.token.positions() {
            [origin.peer.0, origin.boot.0, seq.0].into_iter().for_each(|word| out.put_u64(word));
        }
        out.extend_from_slice(self.key);
        out
    }

    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let mut reader = Reader::new(bytes);
        let len = reader.u8()?;
        let codec = std::str::from_utf8(reader.take(len.into())?);
        let (max_cached_age, max_result_age, positions) =
            (reader.u64()?, reader.u64()?, reader.u32()?);
        let position = |_| {
            let origin = Origin { peer: PeerId(reader.u64()?), boot: Boot(reader.u64()?) };
            Ok((origin, Seq(reader.u64()?)))
        };
        let positions = (0..positions).map(position).collect::<Result<Vec<_>, DropReason>>()?;
        if !positions.is_sorted_by(|(previous, _), (next, _)| previous < next) {
            return Err(DropReason::BadSection);
        }
        let (codec, token) = (codec.unwrap_or_default(), ConsistencyToken::untruncated(positions));
        Ok(Self { codec, max_cached_age, max_result_age, token, key: reader.rest() })
    }
}

/// A response that carries a value. Times are in nanoseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ValueResponse<'a> {
    /// How long before the request arrived the value's load began.
    pub(super) age: u64,
    /// The remaining time to live.
    pub(super) ttl_nanos: u64,
    /// Whether the requester may store the value.
    pub(super) is_cacheable: bool,
    pub(super) tags: Vec<u32>,
    pub(super) value: &'a [u8],
}

impl<'a> ValueResponse<'a> {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![VALUE];
        [self.age, self.ttl_nanos].into_iter().for_each(|time| out.put_u64(time));
        out.put_u8(u8::from(self.is_cacheable));
        out.put_u8(
            u8::try_from(self.tags.len()).expect("invariant: an entry has at most TAGS_MAX tags"),
        );
        self.tags.iter().for_each(|&tag| out.put_u32(tag));
        out.extend_from_slice(self.value);
        out
    }

    /// Decodes the bytes that follow the [`VALUE`] byte.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Self, DropReason> {
        let mut reader = Reader::new(bytes);
        let (age, ttl_nanos) = (reader.u64()?, reader.u64()?);
        let is_cacheable = reader.u8()? != 0;
        let tags = (0..reader.u8()?).map(|_| reader.u32()).collect::<Result<_, _>>()?;
        Ok(Self { age, ttl_nanos, is_cacheable, tags, value: reader.rest() })
    }
}

/// Fuzz target: checks that any bytes that decode as a request or a response round-trip.
pub(crate) fn fuzz_load_messages(bytes: &[u8]) {
    if let Ok(request) = LoadRequest::decode(bytes) {
        assert_eq!(LoadRequest::decode(&request.encode()), Ok(request), "request must round-trip");
    }
    if let Ok(response) = ValueResponse::decode(bytes) {
        assert_eq!(
            ValueResponse::decode(&response.encode()[1..]),
            Ok(response),
            "response must round-trip"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_and_reject_truncation() {
        let position = (Origin { peer: PeerId(1), boot: Boot(2) }, Seq(3));
        let positions =
            (0..40).map(|peer| (Origin { peer: PeerId(peer), ..position.0 }, position.1));
        let token = ConsistencyToken::untruncated(positions.collect());
        let request =
            LoadRequest { codec: "raw", max_cached_age: 7, max_result_age: 8, token, key: b"ann" };
        let bytes = request.encode();
        assert_eq!(LoadRequest::decode(&bytes), Ok(request));
        assert!((0..bytes.len() - 3).all(|len| LoadRequest::decode(&bytes[..len]).is_err()));
        let (age, ttl_nanos, is_cacheable) = (2, 3, true);
        let response =
            ValueResponse { age, ttl_nanos, is_cacheable, tags: vec![4, 5], value: b"Ann" };
        let bytes = response.encode();
        assert_eq!(ValueResponse::decode(&bytes[1..]), Ok(response));
        assert!((1..bytes.len() - 3).all(|len| ValueResponse::decode(&bytes[1..len]).is_err()));
    }
}
