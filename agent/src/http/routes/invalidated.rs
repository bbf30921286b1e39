//! `GET /v1/fleet/invalidated`: samples the most frequently invalidated keys.
//!
//! Every peer applies every record of its region, so the serving peer's own feed is enough.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};
use weft::watch::{AppliedBatch, RecordKind, WatchBatch};
use weft_proto::id::{ClusterName, KeyHasher, Namespace};
use weft_proto::wire::push::PushRecord;
use weft_proto::wire::value::{ValueChange, ValueRecord};

use crate::http::error::ApiError;
use crate::http::params::text_or_hex;
use crate::http::state::Admin;
use crate::http::types::SCHEMA;
use crate::http::types::trace::{InvalidatedDocument, InvalidatedRow};

const SAMPLE_TIME: Duration = Duration::from_secs(1);
/// The number of keys counted at a time. A count is too low by at most 1/1,025 of all records.
const COUNTERS_MAX: usize = 1_024;
const ROWS_MAX: usize = 20;
/// Longer keys are cut, which keeps the counters below a megabyte.
const KEY_BYTES_MAX: usize = 256;

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct InvalidatedQuery {
    /// Selects one namespace instead of all.
    namespace: Option<String>,
}

pub(super) async fn invalidated(
    State(admin): State<Admin>,
    query: Result<Query<InvalidatedQuery>, QueryRejection>,
) -> Result<Json<InvalidatedDocument>, ApiError> {
    let Query(query) = query.map_err(|error| ApiError::bad_request(error.body_text()))?;
    let namespace = query.namespace.filter(|name| !name.is_empty());
    if let Some(name) = &namespace {
        Namespace::new(name).map_err(|error| ApiError::bad_request(error.to_string()))?;
    }
    let _permit = admin.samples.try_acquire().map_err(|_| {
        ApiError::unavailable("too many samples are being taken; retry in a second")
    })?;
    // With one mesh per region, a space and the region follow the name. They do not affect hashes.
    let cluster = admin.mesh.status().cluster;
    let cluster = ClusterName::new(cluster.split_once(' ').map_or(&*cluster, |(name, _)| name));
    let hasher = cluster.expect("invariant: the mesh validated its cluster name").key_hasher();
    let (mut batches, start) = (admin.mesh.watch_batches(), Instant::now());
    let (mut sample, end) = (Sample::default(), start + SAMPLE_TIME);
    // A timeout does not end a wait that is ready at once.
    while Instant::now() < end
        && let Ok(Some(batch)) = timeout_at(end, batches.next()).await
    {
        match batch {
            WatchBatch::Applied(batch) => sample.add_batch(&batch, namespace.as_deref(), &hasher),
            WatchBatch::Lagged(batches) => sample.batches_missed += batches,
            _ => {}
        }
        tokio::task::coop::consume_budget().await;
    }
    Ok(Json(sample.into_document(start.elapsed())))
}

/// A namespace, the label of a kind of record, and the hash of a key or other subject.
type Subject = (Arc<str>, &'static str, u64);

/// The most frequent subjects of a stream, found with the Misra-Gries algorithm.
#[derive(Default)]
struct Sample {
    /// Each subject's count, and its text if a record has carried that.
    counters: HashMap<Subject, (u64, Option<Vec<u8>>)>,
    /// The number of times that all counters were decremented.
    decrements: u64,
    records: u64,
    batches_missed: u64,
}

impl Sample {
    fn add_batch(&mut self, batch: &AppliedBatch, namespace: Option<&str>, hasher: &KeyHasher) {
        let is_selected =
            |name: &str| namespace.map_or_else(|| !name.starts_with("weft."), |only| only == name);
        let runs =
            batch.runs.iter().filter(|run| !run.is_in_transit() && is_selected(&run.namespace));
        for run in runs {
            for index in run.records.clone() {
                let payload = batch.keys.as_ref().and_then(|keys| keys[index].as_deref());
                if let Some((kind, text)) = subject_of(run.kind, payload) {
                    let hash = match (kind, text) {
                        (RecordKind::Namespace, _) => 0,
                        (_, Some(text)) => hasher.hash(text).0,
                        (_, None) => batch.hashes[index],
                    };
                    self.add((Arc::clone(&run.namespace), kind.label(), hash), text);
                }
            }
        }
    }

    fn add(&mut self, subject: Subject, text: Option<&[u8]>) {
        self.records += 1;
        if self.counters.len() == COUNTERS_MAX && !self.counters.contains_key(&subject) {
            self.decrements += 1;
            return self.counters.retain(|_, (count, _)| {
                *count -= 1;
                *count > 0
            });
        }
        let (count, known) = self.counters.entry(subject).or_default();
        *count += 1;
        if known.is_none() {
            *known = text.map(|text| text[..text.len().min(KEY_BYTES_MAX)].to_vec());
        }
    }

    fn into_document(self, elapsed: Duration) -> InvalidatedDocument {
        let mut counters: Vec<_> = self.counters.into_iter().collect();
        counters.sort_by(|(a, (a_count, _)), (b, (b_count, _))| (b_count, a).cmp(&(a_count, b)));
        let rows = counters.into_iter().take(ROWS_MAX).map(|(subject, (count, text))| {
            let (namespace, kind, hash) = subject;
            let (key, key_hex) = text.map(text_or_hex).unwrap_or_default();
            let hash = (kind == RecordKind::Key.label()).then(|| format!("{hash:016x}"));
            let (namespace, kind) = (namespace.to_string(), kind.to_owned());
            InvalidatedRow { namespace, kind, hash, key, key_hex, count }
        });
        InvalidatedDocument {
            schema: SCHEMA,
            sampled_ms: u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX),
            records: self.records,
            batches_missed: self.batches_missed,
            error: self.decrements,
            keys: rows.collect(),
        }
    }
}

/// Returns the kind and text under which a record is counted. A write counts as an invalidation of
/// its key, and its value is dropped here.
fn subject_of(kind: RecordKind, payload: Option<&[u8]>) -> Option<(RecordKind, Option<&[u8]>)> {
    match kind {
        RecordKind::Key | RecordKind::Cascade => Some((RecordKind::Key, payload)),
        RecordKind::Tag | RecordKind::Prefix | RecordKind::Pattern => Some((kind, payload)),
        RecordKind::Namespace => Some((kind, None)),
        RecordKind::Push => Some((RecordKind::Key, Some(PushRecord::read(payload?)?.key))),
        RecordKind::Value => {
            let value = ValueRecord::read(payload.filter(|text| ValueRecord::ends_write(text))?)?;
            Some(match value.change {
                ValueChange::Clear => (RecordKind::Namespace, None),
                _ => (RecordKind::Key, Some(value.key)),
            })
        }
        RecordKind::Lease | RecordKind::Message => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sample_finds_a_frequent_key_among_many_in_bounded_memory() {
        let (mut sample, users) = (Sample::default(), Arc::<str>::from("users"));
        for hash in 1..=50_000 {
            sample.add((Arc::clone(&users), "key", hash), None);
            if hash % 100 == 0 {
                sample.add((Arc::clone(&users), "key", 0), Some(&[b'k'; 1_000]));
            }
            assert!(sample.counters.len() <= COUNTERS_MAX);
        }
        let document = sample.into_document(SAMPLE_TIME);
        let top = &document.keys[0];
        assert_eq!((document.records, document.keys.len()), (50_500, ROWS_MAX));
        assert_eq!(top.key, Some("k".repeat(KEY_BYTES_MAX)));
        assert!((1..50).contains(&document.error), "{}", document.error);
        assert!((top.count..=top.count + document.error).contains(&500), "{top:?}");
    }
}
