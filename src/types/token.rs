//! Consistency tokens for read-your-writes across peers.
//!
//! The event loop assigns sequence numbers, so a token is requested after the write and costs one
//! loop iteration. Writes that need no token pay nothing.
//!
//! A token is a truncated version vector: the sequence number of its peer's latest record, plus the
//! positions of the streams that this peer applied most recently. A reader has reached the token
//! once it has applied all of those positions. Any value that it then finds was stored after the
//! write, because the invalidation removed the old entry and fenced loads in flight.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;
use weft_proto::id::{Boot, Label, Origin, PeerId, Seq};

/// The maximum number of positions in a token: the writer's own, and those of the most recently
/// active streams. This keeps its text well below HTTP header limits.
pub(crate) const TOKEN_POSITIONS_MAX: usize = 16;
/// A position that stands for omitted ones, and is reached when the reader's horizon passes the start
/// of its wait.
pub(crate) const OVERFLOW: (Origin, Seq) =
    (Origin { peer: PeerId(0), boot: Boot(0) }, Seq(u64::MAX));
/// The prefix of a token's text. The digit is the format version.
const PREFIX: &str = "w1-";
/// The hexadecimal digits per position: peer, generation and sequence number.
const POSITION_DIGITS: usize = 48;

/// An opaque token that provides read-your-writes consistency across peers.
///
/// Get a token after a write from [`Mesh::token`](crate::Mesh::token) or
/// [`Invalidate::token`](crate::Invalidate::token). On any peer,
/// [`Cache::get_at_least`](crate::Cache::get_at_least) then waits until that write has been applied
/// before it reads the cache.
///
/// A token converts to and from an ASCII string that fits in an HTTP header or a cookie. Do not
/// interpret the string or compare tokens to order writes.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # use std::time::Duration;
/// let mesh = weft::Mesh::standalone("shop").start().await?;
/// let users = mesh.cache::<String>("users")?;
/// users.write_through("ann", async || Ok::<_, std::io::Error>("Ann".to_owned())).await?;
/// let token = mesh.token().await?;
/// // On another peer, parse the token from the client's request.
/// let token: weft::ConsistencyToken = token.to_string().parse()?;
/// let ann = users.get_at_least("ann", &token, Duration::from_millis(50)).await?;
/// assert_eq!(ann.as_deref(), Some("Ann"));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(alias("read_your_writes", "session_token"))]
pub struct ConsistencyToken {
    marks: Vec<(Origin, Seq)>,
    /// The region that the streams belong to, if regions are separate.
    region: Option<Label>,
}

impl ConsistencyToken {
    /// Creates a token from the first [`TOKEN_POSITIONS_MAX`] positions.
    pub(crate) fn new(positions: impl IntoIterator<Item = (Origin, Seq)>) -> Self {
        Self { marks: positions.into_iter().take(TOKEN_POSITIONS_MAX).collect(), region: None }
    }

    /// Creates a token without truncating it, for sending to another peer. It may be too long for
    /// an HTTP header.
    pub(crate) const fn untruncated(positions: Vec<(Origin, Seq)>) -> Self {
        Self { marks: positions, region: None }
    }

    /// Returns the region that issued the token, if
    /// [regions are separate](crate::MeshBuilder::separate_regions).
    ///
    /// To use the token in another region, first wait for it with `Regions::arrived_here`.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        self.region.as_ref().map(Label::as_str)
    }

    /// Extends the token to cover a record, identified by the fields of
    /// [`Applied`](crate::watch::Applied).
    ///
    /// A token has positions for the peer that issued it and 15 other origins. If this adds
    /// another, the token becomes [exhaustive](Self::exhaustive).
    pub fn include(&mut self, peer: u64, boot: u64, seq: u64) {
        let (origin, seq) = (Origin { peer: PeerId(peer), boot: Boot(boot) }, Seq(seq));
        let index = self.marks.iter().position(|(other, _)| *other == origin);
        let seq = index.map_or(seq, |index| self.marks.remove(index).1.max(seq));
        // The first position belongs to the peer that issued the token, and stays first.
        let is_first = index == Some(0) || self.marks.is_empty();
        self.marks.insert(usize::from(!is_first), (origin, seq));
        if self.marks.len() > TOKEN_POSITIONS_MAX {
            *self = std::mem::take(self).exhaustive();
        }
    }

    /// Makes the token cover the recent writes of all peers that its issuer had seen, even if there
    /// were more than 15.
    ///
    /// In that case a reader waits for its next [horizon](crate::Mesh::horizon), which usually takes
    /// under a second, so give it a longer timeout.
    #[must_use]
    pub fn exhaustive(mut self) -> Self {
        if self.marks.len() >= TOKEN_POSITIONS_MAX {
            self.marks.truncate(TOKEN_POSITIONS_MAX - 1);
            self.marks.push(OVERFLOW);
        }
        self
    }

    /// Marks the token as issued in `region`.
    pub(crate) fn issued_in(self, region: Option<Label>) -> Self {
        Self { region, ..self }
    }

    /// Keeps only the positions of the issuing peer's own streams. `original_id` is the peer's ID
    /// at startup, since it may have been renamed.
    #[cfg(feature = "regions")]
    pub(crate) fn own_streams(mut self, original_id: PeerId) -> Self {
        let own = self.marks.first().map(|(origin, _)| origin.peer);
        self.marks.retain(|(origin, _)| origin.peer == original_id || Some(origin.peer) == own);
        self
    }

    /// Returns the stream positions that a reader must have applied.
    pub(crate) fn positions(&self) -> &[(Origin, Seq)] {
        &self.marks
    }
}

impl fmt::Display for ConsistencyToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(PREFIX)?;
        for (origin, seq) in &self.marks {
            write!(f, "{:016x}{:016x}{:016x}", origin.peer.0, origin.boot.0, seq.0)?;
        }
        self.region.iter().try_for_each(|region| write!(f, "-{region}"))
    }
}

/// An error returned when a string cannot be parsed as a [`ConsistencyToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid consistency token: it is malformed or from an incompatible version of Weft")]
pub struct InvalidToken;

impl FromStr for ConsistencyToken {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let text = text.strip_prefix(PREFIX).ok_or(InvalidToken)?;
        let (digits, region) = match text.split_once('-') {
            None => (text, None),
            Some((digits, region)) => (digits, Some(Label::new(region).map_err(|_| InvalidToken)?)),
        };
        if region.as_ref().is_some_and(|region| region.as_str().is_empty()) {
            return Err(InvalidToken);
        }
        let is_well_formed = digits.len() <= POSITION_DIGITS * TOKEN_POSITIONS_MAX
            && digits.len().is_multiple_of(POSITION_DIGITS)
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_well_formed {
            return Err(InvalidToken);
        }
        let number =
            |at: usize| u64::from_str_radix(&digits[at..at + 16], 16).map_err(|_| InvalidToken);
        let position = |at: usize| {
            let origin = Origin { peer: PeerId(number(at)?), boot: Boot(number(at + 16)?) };
            Ok((origin, Seq(number(at + 32)?)))
        };
        let positions =
            (0..digits.len()).step_by(POSITION_DIGITS).map(position).collect::<Result<_, _>>()?;
        Ok(Self { marks: positions, region })
    }
}

/// An error returned when this peer did not catch up with a [`ConsistencyToken`] in time.
///
/// The cached value may be older than the token's write, so read from the source instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("this peer has not caught up with the consistency token; read from the source instead")]
pub struct Behind;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn included_positions_never_decrease_and_overflow_is_marked() {
        let origin = |peer| Origin { peer: PeerId(peer), boot: Boot(1) };
        let mut token = ConsistencyToken::new((0..16).map(|peer| (origin(peer), Seq(5))));
        for (peer, seq) in [(15, 3), (0, 9), (99, 1)] {
            token.include(peer, 1, seq);
        }
        let expected = [(0, 9), (99, 1), (15, 5)].into_iter().chain((1..13).map(|peer| (peer, 5)));
        let expected: Vec<_> =
            expected.map(|(peer, seq)| (origin(peer), Seq(seq))).chain([OVERFLOW]).collect();
        assert_eq!(token.positions(), expected);
        assert!(token.to_string().ends_with("00000000000000000000000000000000ffffffffffffffff"));
    }

    proptest! {
        #[test]
        fn token_round_trips_through_text(marks in prop::collection::vec(any::<[u64; 3]>(), 0..30), region in "[a-z0-9][a-z0-9-]{0,20}|") {
            let mark = |[peer, boot, seq]: [u64; 3]| {
                (Origin { peer: PeerId(peer), boot: Boot(boot) }, Seq(seq))
            };
            let region = (!region.is_empty()).then(|| Label::new(region).expect("valid region name"));
            let token = ConsistencyToken { region, ..ConsistencyToken::new(marks.into_iter().map(mark)) };
            prop_assert!(token.marks.len() <= TOKEN_POSITIONS_MAX);
            let text = token.to_string();
            prop_assert!(text.len() < 1_000 && text.is_ascii());
            prop_assert_eq!(text.parse::<ConsistencyToken>(), Ok(token));
        }

        #[test]
        fn malformed_text_is_rejected(text in "\\PC{0,100}", digits in "[0-9a-f]{0,2000}") {
            prop_assert!(text.parse::<ConsistencyToken>().is_err() || text == "w1-");
            let marks = format!("{PREFIX}{digits}");
            let whole = digits.len() % POSITION_DIGITS == 0 && digits.len() <= POSITION_DIGITS * TOKEN_POSITIONS_MAX;
            prop_assert_eq!(marks.parse::<ConsistencyToken>().is_ok(), whole);
        }
    }
}
