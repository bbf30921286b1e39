//! How far a write has come in another region, and how a gateway finds out who has applied it.
//!
//! In: the peers of a region. Out: those that lack something that was imported. Each is asked for a token: acknowledgements would tell
//! of this gateway's stream alone, and the write may be in that of a gateway before it.

use std::fmt;
use std::str::FromStr;

use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_proto::id::PeerId;

use super::import::Importer;
use crate::coherence::{PublishError, has_reached};

/// Peers that are asked at a time: their answers fit into any socket buffer.
const ASKED_AT_ONCE: usize = 128;
/// No honest question or answer is longer. Others are passed over.
pub(super) const INQUIRY_BYTES_MAX: usize = 4_096;
/// Peers that an answer names, of each kind.
pub(super) const NAMED_MAX: usize = 16;

/// How far a write has come on its way to another region. Each stage includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(clippy::exhaustive_enums, reason = "there is nothing after the last")]
pub enum Stage {
    /// It is published in its own region.
    Sent,
    /// A gateway of its own region has it.
    Exported,
    /// A gateway of the other region has published it there.
    Imported,
    /// Each peer that this gateway takes for live has applied it, or dropped what it may have touched.
    Applied,
}

/// The text is no [`Stage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("a stage is sent, exported, imported or applied")]
pub struct InvalidStage;

impl fmt::Display for Stage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sent => "sent",
            Self::Exported => "exported",
            Self::Imported => "imported",
            Self::Applied => "applied",
        })
    }
}

impl FromStr for Stage {
    type Err = InvalidStage;

    fn from_str(text: &str) -> Result<Self, InvalidStage> {
        let all = [Self::Sent, Self::Exported, Self::Imported, Self::Applied];
        all.into_iter().find(|stage| stage.to_string() == text).ok_or(InvalidStage)
    }
}

/// What is known of a write in one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// It has come so far at least.
    pub stage: Stage,
    /// Live peers there that were asked, and have not said that they have applied it; 16 at most.
    pub laggards: Vec<String>,
    /// Peers that count as down there, for which nobody waits; 16 at most. One that is only cut off applies it when it is back.
    pub down: Vec<String>,
}

impl Progress {
    pub(super) const fn at(stage: Stage) -> Self {
        Self { stage, laggards: Vec::new(), down: Vec::new() }
    }
}

/// A question for the region at the end of a way, which travels behind the records that it is about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inquiry {
    /// The regions that it has left, first that of the write.
    pub(super) passed: Vec<String>,
    /// The one that is asked.
    pub(super) region: String,
    /// That of the write, if it is known.
    pub(super) namespace: Option<String>,
    /// Nothing beyond this is looked into.
    pub(super) stage: Stage,
    pub(super) patience: std::time::Duration,
}

impl Importer {
    /// Those of these peers that don't say, within a second or so, that they have all that is imported by now.
    pub(crate) async fn laggards(&self, peers: Vec<PeerId>) -> Result<Vec<PeerId>, PublishError> {
        let token = self.number_all().await?;
        #[cfg(feature = "planted")]
        let token = if self.planted.unasked { Default::default() } else { token };
        let token = &token;
        let lags =
            |peer| async move { (!has_reached(&self.registry, peer, token).await).then_some(peer) };
        let answers = stream::iter(peers).map(lags).buffer_unordered(ASKED_AT_ONCE);
        Ok(answers.filter_map(std::future::ready).collect().await)
    }
}

/// The first answer of several who are asked at once.
pub(super) async fn first<A>(asked: Vec<impl Future<Output = Option<A>>>) -> Option<A> {
    let mut asked: stream::FuturesUnordered<_> = asked.into_iter().collect();
    loop {
        if let Some(answer) = asked.next().await? {
            return Some(answer);
        }
    }
}
