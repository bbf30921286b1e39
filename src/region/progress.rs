//! Stages of a cross-region write, and the check for peers that have not applied it.
//!
//! The importing gateway asks each peer whether it has reached a consistency token.
//! Acknowledgements would not be enough: they cover only this gateway's stream, and the write may
//! be in the stream of an earlier importer.

use std::fmt;
use std::str::FromStr;

use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// No honest question or answer is longer. Others are passed over.
pub(super) const INQUIRY_BYTES_MAX: usize = 4_096;
/// Peers that an answer names, of each kind.
pub(super) const NAMED_MAX: usize = 16;

/// How far a write has propagated towards another region.
///
/// Stages are ordered, and each implies the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(clippy::exhaustive_enums, reason = "there is nothing after the last")]
pub enum Stage {
    /// The writer has published the write in its own region.
    Sent,
    /// A gateway in the writer's region has received the write.
    Exported,
    /// A gateway in the remote region has republished the write there. If replicated values were
    /// lost on the way, anti-entropy has recovered them.
    Imported,
    /// Every peer that the remote gateway considers live has applied the write, or has flushed the
    /// cache entries it could affect. Replicas have the written value, or one that wins over it.
    Applied,
}

/// The error returned when a string is not the name of a [`Stage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid stage: expected sent, exported, imported or applied")]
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

/// The progress of a write in one remote region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Progress {
    /// The latest stage the write is known to have reached.
    pub stage: Stage,
    /// Live peers in that region that were asked and have not confirmed the write (at most 16).
    ///
    /// Under the strict horizon policy, this includes seeds that have never answered the gateway.
    pub laggards: Vec<String>,
    /// Peers in that region that are considered down and are not waited for (at most 16).
    ///
    /// A peer that is only partitioned applies the write when it reconnects. Under the available
    /// horizon policy, this includes seeds that have never answered the gateway.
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

/// The first answer of several who are asked at once.
pub(super) async fn first<A>(asked: Vec<impl Future<Output = Option<A>>>) -> Option<A> {
    let mut asked: stream::FuturesUnordered<_> = asked.into_iter().collect();
    loop {
        if let Some(answer) = asked.next().await? {
            return Some(answer);
        }
    }
}
