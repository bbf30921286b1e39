//! Anti-entropy for replicated namespaces between regions.
//!
//! Compares a namespace with a remote gateway's replica and publishes the missing records locally.

use std::io;

use weft_proto::wire::record::RecordKind;

use super::frame::Frame;
use super::freshness::moment_of;
use super::gaps::{Compared, Gaps};
use super::import::{Importer, Neighbour, NotTaken};
use crate::ops::pass_on;
use crate::replicated::{Comparing, Failure, is_replicated};

/// A transport to the remote gateway's replica.
pub(crate) trait OtherSide: Send {
    /// Sends an anti-entropy request.
    fn ask(&mut self, question: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;
    /// Receives the next response message, or `None` if no more will arrive.
    fn next(&mut self) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

impl Importer {
    /// Records in `gaps` that the import continues from a cursor instead of starting with a flush.
    pub(crate) fn resume(&self, gaps: &Gaps) {
        gaps.resume(self.registry.time().now(), &self.carried.replicated(&self.spaces));
    }

    /// Records in `gaps` what a frame reveals about missing values.
    pub(super) fn note_gaps(&self, gaps: &Gaps, frame: &Frame<'_>) {
        let is_carried = |name: &&&str| self.carried.has(name);
        match frame {
            Frame::Lacks(names) => names.iter().filter(is_carried).for_each(|name| gaps.open(name)),
            Frame::Clear(names) => {
                names.iter().filter(is_carried).for_each(|name| self.note_flush(gaps, name));
            }
            Frame::Records(said)
                if said.kind == RecordKind::Value as u8 && self.carried.has(said.namespace) =>
            {
                gaps.values_arrived(said.namespace, is_replicated(&self.spaces, said.namespace));
            }
            &Frame::Fresh { said, age, region: None, .. } => {
                gaps.remote_caught_up(moment_of((said, age), self.registry.time().now()));
            }
            _ => {}
        }
    }

    /// Records that a flush has replaced records of a namespace, which may have included values.
    pub(super) fn note_flush(&self, gaps: &Gaps, name: &str) {
        if is_replicated(&self.spaces, name) {
            gaps.open(name);
        } else {
            // The round is retried, in case the application opens the namespace later.
            gaps.schedule(name);
        }
    }

    /// Runs an anti-entropy round for one namespace, and records its outcome in `gaps`.
    pub(crate) async fn compare(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        name: &str,
        other: &mut impl OtherSide,
    ) -> Result<Compared, NotTaken> {
        let began = gaps.begin_round();
        let outcome = self.run_round(from, name, other).await?;
        gaps.end_round(name, began, outcome);
        Ok(outcome)
    }

    async fn run_round(
        &self,
        from: &Neighbour,
        name: &str,
        other: &mut impl OtherSide,
    ) -> Result<Compared, NotTaken> {
        let Self { spaces, publisher, carried, .. } = self;
        let Some(mut comparing) =
            Comparing::begin(spaces, publisher, name, carried.version_max).await
        else {
            return Ok(Compared::NotHeld);
        };
        let mut count = 0;
        #[cfg(feature = "planted")]
        let early = self.planted.seen_early;
        #[cfg(not(feature = "planted"))]
        let early = false;
        while let Some(question) = comparing.ask() {
            if other.ask(question).await.is_err() {
                return Ok(Compared::InPart);
            }
            loop {
                let Some(answer) = other.next().await else { return Ok(Compared::InPart) };
                let (texts, is_last) = comparing.heard(&answer);
                count += texts.len();
                if early {
                    comparing.learn();
                }
                pass_on(&self.registry, &self.publisher, self.values(from, name, texts)).await?;
                if is_last {
                    break;
                }
            }
        }
        // Issuing a token waits until the recovered records are sequenced and applied locally. Only
        // then may the remote causal context be merged.
        self.registry.token_requests().issue().await?;
        if comparing.is_done() {
            comparing.learn();
            return Ok(Compared::Same(count));
        }
        Ok(match comparing.failure() {
            Some(Failure::NoReplica) => Compared::NotHeldRemotely,
            Some(Failure::Terms) => Compared::Disagree,
            Some(Failure::Refused) => Compared::Refused,
            None => Compared::InPart,
        })
    }
}
