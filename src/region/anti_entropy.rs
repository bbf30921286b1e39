//! Anti-entropy for replicated namespaces between regions.
//!
//! Compares a namespace with a remote gateway's replica and publishes the missing records locally.

use std::io;

use weft_proto::wire::record::RecordKind;

use super::frame::Frame;
use super::freshness::watermark_from_echo;
use super::gaps::{Gaps, RoundOutcome};
use super::import::{ImportError, Importer, Neighbour};
use crate::bugs::Bug;
use crate::ops::forward;
use crate::replicated::{CrossRegionRound, RoundFailure, is_replicated};

/// A transport to the remote gateway's replica.
pub(crate) trait RemoteReplica: Send {
    /// Sends an anti-entropy request.
    fn send(&mut self, request: Vec<u8>) -> impl Future<Output = io::Result<()>> + Send;
    /// Receives the next response message, or `None` if no more will arrive.
    fn recv(&mut self) -> impl Future<Output = Option<Vec<u8>>> + Send;
}

impl Importer {
    /// Records in `gaps` that the import continues from a cursor instead of starting with a flush.
    pub(crate) fn resume(&self, gaps: &Gaps) {
        gaps.resume(self.registry.time().now(), &self.carried.replicated(&self.replicas));
    }

    /// Records in `gaps` what a frame reveals about missing values.
    pub(super) fn track_gaps(&self, gaps: &Gaps, frame: &Frame<'_>) {
        let is_carried = |name: &&&str| self.carried.contains(name);
        match frame {
            Frame::ValuesMissing(names) => {
                names.iter().filter(is_carried).for_each(|name| gaps.open(name))
            }
            Frame::Flush(names) => {
                names.iter().filter(is_carried).for_each(|name| self.track_flush(gaps, name));
            }
            Frame::Records(records)
                if records.record_kind() == Some(RecordKind::Value)
                    && self.carried.contains(records.namespace) =>
            {
                gaps.values_arrived(
                    records.namespace,
                    is_replicated(&self.replicas, records.namespace),
                );
            }
            &Frame::Freshness { echo_ns, age_ns, region: None, .. } => {
                gaps.remote_caught_up(watermark_from_echo(
                    (echo_ns, age_ns),
                    self.registry.time().now(),
                ));
            }
            _ => {}
        }
    }

    /// Records that a flush has replaced records of a namespace, which may have included values.
    pub(super) fn track_flush(&self, gaps: &Gaps, name: &str) {
        if is_replicated(&self.replicas, name) {
            gaps.open(name);
        } else {
            // The round is retried, in case the application opens the namespace later.
            gaps.schedule(name);
        }
    }

    /// Runs an anti-entropy round for one namespace, and records its outcome in `gaps`.
    pub(crate) async fn run_anti_entropy(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        name: &str,
        remote: &mut impl RemoteReplica,
    ) -> Result<RoundOutcome, ImportError> {
        let start = gaps.begin_round();
        let outcome = self.run_round(from, name, remote).await?;
        gaps.end_round(name, start, outcome);
        Ok(outcome)
    }

    async fn run_round(
        &self,
        from: &Neighbour,
        name: &str,
        remote: &mut impl RemoteReplica,
    ) -> Result<RoundOutcome, ImportError> {
        let Self { replicas, publisher, carried, .. } = self;
        let Some(mut round) =
            CrossRegionRound::start(replicas, publisher, name, carried.version_max).await
        else {
            return Ok(RoundOutcome::NoLocalReplica);
        };
        if round.residency().is_some_and(|regions| !regions.contains(from.region.as_str())) {
            return Ok(RoundOutcome::Reconciled(0)); // That region has no values to contribute.
        }
        let mut count = 0;
        while let Some(request) = round.next_request() {
            if remote.send(request).await.is_err() {
                return Ok(RoundOutcome::Interrupted);
            }
            loop {
                let Some(response) = remote.recv().await else {
                    return Ok(RoundOutcome::Interrupted);
                };
                let (texts, is_last) = round.handle_response(&response);
                round.record_compatibility(from.region.as_str());
                count += texts.len();
                if Bug::SeenEarly.is(self.bugs) {
                    round.merge_remote_context();
                }
                let records = self.recovered_records(from, (name, round.residency()), texts);
                forward(&self.registry, &self.publisher, records).await?;
                if is_last {
                    break;
                }
            }
        }
        // Issuing a token waits until the recovered records are sequenced and applied locally. Only
        // then may the remote causal context be merged.
        self.registry.mailbox().issue().await?;
        if round.is_done() {
            round.report_doubtful(from.region.as_str());
            round.merge_remote_context();
            return Ok(RoundOutcome::Reconciled(count));
        }
        Ok(match round.failure() {
            Some(RoundFailure::NoReplica) => RoundOutcome::NoRemoteReplica,
            Some(RoundFailure::SchemaMismatch) => RoundOutcome::Incompatible,
            Some(RoundFailure::Refused) => RoundOutcome::Refused,
            None => RoundOutcome::Interrupted,
        })
    }
}
