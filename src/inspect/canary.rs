//! Answers `weft.canary`: publishes a record and reports which members acknowledge it.
//!
//! The record is a message, so it takes the path of an invalidation but removes nothing, and
//! earlier releases acknowledge it too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use weft_proto::limits::PACKET_BYTES_SAFE;
use weft_proto::rng::Rng;
use weft_proto::spread::PACKET_OVERHEAD_MAX;
use weft_proto::wire::note::{Note, Priority};
use weft_proto::wire::record::{RecordKind, message_text};

use super::source::Source;
use crate::ops::{AckError, Acked, Acks, Refusal};
use crate::publish::Outgoing;
use crate::tree::CollectTree as _;
use crate::types::PublishError;
use crate::watch::CANARY_NAMESPACE;

/// How long a peer waits for the acknowledgements of its canary.
pub const CANARY_TIMEOUT: Duration = Duration::from_secs(2);

/// The canary almost fills a normal packet. A path that has started to drop such packets loses it,
/// and the repair makes the sender probe the path MTU, which an idle mesh does only rarely.
const PADDING_BYTES: usize = PACKET_BYTES_SAFE - PACKET_OVERHEAD_MAX - 64;

/// The delivery of one canary, returned by [`Inspector::canary`](super::Inspector::canary).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Canary {
    /// For each member that the origin considered live, the time until its acknowledgement arrived
    /// in microseconds, or `None` if none arrived within [`CANARY_TIMEOUT`].
    pub round_trip_us: BTreeMap<String, Option<u64>>,
    /// The reason why the origin could not publish the canary, if it could not.
    pub error: Option<String>,
}

/// The request has no parameters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Request {}

pub(super) async fn answer(source: &Source, _: Request) -> Canary {
    if source.shared.is_none() {
        return Canary::default();
    }
    let publish = Box::pin(async { publish(source) });
    let acked = Acked::new(&source.registry, None)
        .with_publish(publish, Refusal::default(), None, Priority::High)
        .timeout(CANARY_TIMEOUT);
    // The timeout above starts only when flow control lets the record leave the queue.
    let failed = |error: String| Canary { error: Some(error), ..Canary::default() };
    match source.runtime().timeout(2 * CANARY_TIMEOUT, acked).await {
        Ok(Ok(acks)) => delivered(acks),
        Ok(Err(AckError::Unconfirmed { acks, missing })) => {
            let mut canary = delivered(acks);
            canary.round_trip_us.extend(missing.into_iter().map(|missing| (missing.peer, None)));
            canary
        }
        Ok(Err(AckError::TooFewPeers { .. })) => Canary::default(),
        Ok(Err(error)) => failed(error.to_string()),
        Err(_) => failed("the publish queue is stalled".to_owned()),
    }
}

/// Queues the record with high priority, so that a backlog is not mistaken for a broken link.
fn publish(source: &Source) -> Result<(), PublishError> {
    // Random bytes, because batches are compressed.
    let mut rng = Rng::new(source.runtime().random());
    let words = std::iter::repeat_with(|| rng.next().to_le_bytes());
    let padding: Vec<u8> = words.flatten().take(PADDING_BYTES).collect();
    let text = message_text(b"", &padding);
    let namespace = source.registry.namespace(CANARY_NAMESPACE)?;
    let record = namespace.broad_record(RecordKind::Message, text.as_deref());
    let note = Note { urgent: true, priority: Priority::High, ..Note::default() };
    if let Some(mut slots) = source.publisher.try_reserve(1, Priority::High)? {
        slots.push(Outgoing { note: Some(Arc::new(note)), ..record });
    }
    Ok(())
}

fn delivered(acks: Acks) -> Canary {
    let micros = |after: Duration| u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
    let round_trip_us = acks.by.into_iter().map(|ack| (ack.peer, Some(micros(ack.after))));
    Canary { round_trip_us: round_trip_us.collect_tree(), error: None }
}
