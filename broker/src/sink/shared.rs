//! The state that the candidates of a sink share.
//!
//! | Key in `weft.sinks` | Value |
//! | --- | --- |
//! | `candidate SINK PEER NAMESPACE` | The peer's generation in decimal |
//! | `cursor SINK NAMESPACE` | The cursor |
//! | `aside SINK NAMESPACE ID` | An item that is set aside, with the reason, or `null` once skipped |
//! | `sink_gap SINK NAMESPACE`, `sink_refused SINK NAMESPACE` | That finding, until it expires |
//! | `target SINK NAMESPACE` | The address and prefix to which the last elected candidate delivered |
//! | `route SINK NAMESPACE` | That target, and a digest of its HTTP path |
//! | `server SINK NAMESPACE` | The server that received the last minute's deliveries |
//! | `history SINK NAMESPACE` | A random ID, which shows a candidate that this state has survived |
//! | `earlier SINK NAMESPACE` | The history that a roster remembers from before this state was lost |
//! | `retired SINK NAMESPACE` | `null`, which tells a roster that was down to forget the sink |
//!
//! All values but the first start with the format version `1` and a space. Those after the cursor
//! continue as JSON, and earlier releases replicate them without reading them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use weft::invalidation::KeyRequest;
use weft::replicated::{ReplicatedError, ReplicatedWrite};
use weft::status::Member;
use weft::watch::RecordKind;
use weft::{Cursor, Mesh, Raw, Replicated, WatchEvent, WatchFilter};

use super::change::Gap;
use super::set_aside::Saved;
use super::status::Monitor;

/// The replicated namespace with the state of all sinks.
pub(super) const STATE_NAMESPACE: &str = "weft.sinks";
/// Bounds the time for which a search of the repair log delays delivery.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
const SEARCH_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Bounds the wait for space in the publish queue. Every write is repeated later.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// A candidate that was down for longer restores the keys that were skipped in the meantime.
const SKIP_RETENTION: Duration = Duration::from_secs(7 * 86_400);

/// The name and namespace of a sink.
pub(super) type SinkId = (String, String);

/// One sink's part of the shared state.
pub(super) struct SharedState<'a> {
    mesh: &'a Mesh,
    monitor: &'a Monitor,
    values: Replicated<Vec<u8>>,
}

/// A write that has failed and been reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteFailed;

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    format!("1 {}", serde_json::json!(value)).into_bytes()
}

pub(super) fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    serde_json::from_slice(value.strip_prefix(b"1 ")?).ok()
}

fn candidate_key(sink: &str, namespace: &str, peer: &str) -> String {
    format!("candidate {sink} {peer} {namespace}")
}

/// Tells the rosters of all peers that the mesh has sinks, until after the result is dropped.
pub(super) fn announce(mesh: &Mesh) -> Option<KeyRequest> {
    mesh.request_keys(STATE_NAMESPACE).ok()
}

/// Returns the sink and namespace to which an entry belongs, unless it is a candidate's.
pub(super) fn owner(key: &[u8]) -> Option<SinkId> {
    let mut words = str::from_utf8(key).ok()?.split(' ');
    words.next().filter(|field| *field != "candidate")?;
    Some((words.next()?.to_owned(), words.next()?.to_owned()))
}

pub(super) fn is_registered(
    values: &Replicated<Vec<u8>>,
    sink: &str,
    namespace: &str,
    member: &Member,
) -> bool {
    let boot = values.get(candidate_key(sink, namespace, &member.name)).ok().flatten();
    boot == Some(member.boot.to_string().into_bytes())
}

impl<'a> SharedState<'a> {
    /// Waits until this peer has copied the state from the other candidates.
    pub(super) async fn open(
        mesh: &'a Mesh,
        monitor: &'a Monitor,
    ) -> Result<Self, ReplicatedError> {
        Ok(Self { mesh, monitor, values: mesh.replicated(STATE_NAMESPACE, Raw).open().await? })
    }

    fn key(&self, field: &str) -> String {
        format!("{field} {} {}", self.monitor.name, self.monitor.rules.namespace)
    }

    fn item_key(&self, id: u64) -> String {
        format!("{} {id}", self.key("aside"))
    }

    fn candidate_key(&self, peer: &str) -> String {
        candidate_key(&self.monitor.name, &self.monitor.rules.namespace, peer)
    }

    /// Returns the saved cursor, or `None` if the peer has left the mesh.
    pub(super) async fn cursor(&self) -> Option<Result<Cursor, Gap>> {
        let saved = match self.values.get(self.key("cursor")) {
            Ok(None) => self.logged_cursor().await,
            Ok(saved) => saved,
            Err(ReplicatedError::Over) => return None,
            Err(_) => return Some(Err(Gap::InvalidCursor)),
        };
        let parse = |saved| String::from_utf8(saved).ok()?.strip_prefix("1 ")?.parse().ok();
        let cursor = saved.map(|saved| parse(saved).ok_or(Gap::InvalidCursor));
        self.mesh.is_running().then_some(cursor.unwrap_or(Err(Gap::NoCursor)))
    }

    /// Returns whether every candidate stopped before one could save a cursor, whose age would
    /// otherwise reveal the downtime.
    pub(super) fn has_stopped_without_cursor(&self) -> bool {
        self.get::<String>("target").is_some()
            && matches!(self.values.get(self.key("cursor")), Ok(None))
            && !self.mesh.members().iter().any(|it| it.state.is_live() && self.is_registered(it))
    }

    /// Searches the repair log for the last save, which outlives the replicas by up to an hour.
    /// Finding an older save or none only causes duplicates.
    async fn logged_cursor(&self) -> Option<Vec<u8>> {
        let (key, mut newest) = (self.key("cursor"), None);
        let search = async {
            self.mesh.wait_for(|status| status.streams.iter().all(|at| at.missing == 0)).await;
            let filter = WatchFilter::namespace(STATE_NAMESPACE).key(&key);
            let mut watch = self.mesh.watch(filter.after(Cursor::default())).await;
            loop {
                match self.mesh.runtime().timeout(SEARCH_POLL_INTERVAL, watch.next()).await {
                    Ok(Some(WatchEvent::Applied(record))) if record.kind == RecordKind::Value => {
                        let saved = record.message.map(|value| (record.version, record.seq, value));
                        newest = newest.take().max(saved);
                    }
                    Ok(Some(_)) => {}
                    Err(_) if watch.is_behind() => {}
                    Ok(None) | Err(_) => return,
                }
            }
        };
        let _ = self.mesh.runtime().timeout(SEARCH_TIMEOUT, search).await;
        newest.map(|(.., value)| value)
    }

    pub(super) async fn save_cursor(&self, cursor: &Cursor) -> Result<(), WriteFailed> {
        let value = format!("1 {cursor}").into_bytes();
        self.write(self.values.set(self.key("cursor"), &value)).await?;
        self.monitor.record_checkpoint();
        Ok(())
    }

    pub(super) fn get<T: DeserializeOwned>(&self, field: &str) -> Option<T> {
        decode(&self.values.get(self.key(field)).ok()??)
    }

    /// Returns the time that a field has left.
    pub(super) fn lifetime(&self, field: &str) -> Option<Duration> {
        self.values.meta(self.key(field)).ok()??.ends_in
    }

    pub(super) async fn set(
        &self,
        field: &str,
        value: &(impl Serialize + Sync),
        ttl: Option<Duration>,
    ) -> Result<(), WriteFailed> {
        let set = self.values.set(self.key(field), &encode(value));
        self.write(ttl.into_iter().fold(set, ReplicatedWrite::ttl)).await
    }

    pub(super) async fn remove(&self, field: &str) -> Result<(), WriteFailed> {
        self.write(self.values.delete(self.key(field))).await
    }

    /// Returns the number of entries of all sinks.
    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    /// Returns the items that are set aside by their IDs, or `None` if the replica is unavailable.
    pub(super) fn items(&self) -> Option<BTreeMap<u64, Saved>> {
        let (prefix, mut items) = (self.key("aside") + " ", BTreeMap::new());
        for (key, value) in self.values.scan(&prefix) {
            let id =
                str::from_utf8(&key[prefix.len()..]).ok().and_then(|id| id.parse::<u64>().ok());
            items.extend(id.zip(decode(&value.ok()?)));
        }
        Some(items)
    }

    /// Saves or deletes an item that is set aside.
    pub(super) async fn save_item(&self, id: u64, item: Option<&Saved>) -> Result<(), WriteFailed> {
        let key = self.item_key(id);
        self.write(match item {
            Some(item) => self.values.set(key, &encode(item)),
            None => self.values.delete(key),
        })
        .await
    }

    /// Replaces an item with a mark, so that no candidate restores it from its file.
    pub(super) async fn skip_item(&self, id: u64) -> Result<(), WriteFailed> {
        self.write(self.values.set(self.item_key(id), &encode(&())).ttl(SKIP_RETENTION)).await
    }

    /// Returns whether an item is still set aside under `id`, or was skipped.
    pub(super) fn knows_item(&self, id: u64) -> bool {
        matches!(self.values.get(self.item_key(id)), Ok(Some(_)))
    }

    pub(super) fn is_registered(&self, member: &Member) -> bool {
        is_registered(&self.values, &self.monitor.name, &self.monitor.rules.namespace, member)
    }

    pub(super) async fn register(&self, own: &Member, ttl: Duration) -> Result<(), WriteFailed> {
        let boot = own.boot.to_string().into_bytes();
        self.write(self.values.set(self.candidate_key(&own.name), &boot).ttl(ttl)).await
    }

    pub(super) async fn withdraw(&self, peer: &str) -> Result<(), WriteFailed> {
        self.write(self.values.delete(self.candidate_key(peer))).await
    }

    async fn write(&self, write: ReplicatedWrite<'_>) -> Result<(), WriteFailed> {
        let result = match self.mesh.runtime().timeout(WRITE_TIMEOUT, write).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("the publish queue is full".to_owned()),
        };
        self.monitor.record_write(&result);
        result.map_err(|_| WriteFailed)
    }
}
