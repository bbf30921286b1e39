//! Stages of a cross-region write, and the query that asks a remote region for them.

use std::fmt;
use std::str::FromStr;

use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum encoded size of a status request or response. Valid ones are never longer, so longer
/// ones are ignored.
pub(super) const QUERY_BYTES_MAX: usize = 4_096;
/// The maximum length of each list of peers in a [`Progress`].
pub(super) const LISTED_PEERS_MAX: usize = 16;

/// How far a write has propagated towards another region.
///
/// Stages are ordered, and each implies the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(clippy::exhaustive_enums, reason = "no stage can follow `Applied`")]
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

/// A query for the progress of a write in a remote region.
///
/// It is queued behind the write's records and follows the same route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StatusQuery {
    /// The regions that have forwarded the query, starting with the writer's.
    pub(super) path: Vec<String>,
    /// The target region.
    pub(super) region: String,
    /// The namespace of the write, if known.
    pub(super) namespace: Option<String>,
    /// The stage that the requester waits for. Later stages are not checked.
    pub(super) stage: Stage,
    pub(super) time_limit: std::time::Duration,
}

/// Runs `futures` concurrently and returns the first output that is `Some`.
pub(super) async fn first_some<A>(futures: Vec<impl Future<Output = Option<A>>>) -> Option<A> {
    let mut futures: stream::FuturesUnordered<_> = futures.into_iter().collect();
    loop {
        if let Some(output) = futures.next().await? {
            return Some(output);
        }
    }
}
