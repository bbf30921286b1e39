//! Anti-entropy with a replica in another region, over a reliable connection.
//!
//! Differences are published in this region as records that add missing values and remove deleted
//! ones. Local replicas apply them like any write, and gateways forward them to other regions. Two
//! regions therefore converge even if records between them were lost.
//!
//! The exchange is the same [`round`](super::anti_entropy::round) that the replicas of one mesh
//! use, except that those apply the differences directly.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use weft_proto::id::{Boot, KeyHasher, Origin, PeerId};
use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::time::Instant;
use weft_proto::wire::value::{RecordRange, RecordRanges, Tags, ValueChange, ValueRecord};

use super::anti_entropy::round::Round;
use super::anti_entropy::serve;
use super::causal::{CausalWrite, clock_of};
use super::causal_context::{CausalContext, CausalState, Dot};
use super::crdt::{self, records_of};
use super::entry::{Entry, Stamp, field_of, writer_of};
use super::expiry::{NEVER, may_be_extended};
use super::floor::Floor;
use super::lifecycle::SyncState;
use super::message::{Announcement, Message, remaining_ttl_ms};
use super::namespace::{ReplicaShared, ReplicaTable};
use super::residency::Residency;
use super::write::LocalReplica;
use crate::publish::Publisher;

/// The size limits for the entries in one response, and for each of its messages. They are large
/// because every further request costs a round trip between regions.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// The most entries that an imported share removes, which keeps its record small. Further ones get
/// records of their own.
const SUPERSEDED_MAX: usize = 64;

/// Why a round with another region cannot complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoundFailure {
    /// The remote gateway has no synchronized replica.
    NoReplica,
    /// The remote replica uses a different codec or merge function.
    SchemaMismatch,
    /// A version exceeds the limit, or a value cannot be encoded as a record.
    Refused,
}

/// Returns whether this peer has a replica of a namespace.
pub(crate) fn is_replicated(table: &ReplicaTable, name: &str) -> bool {
    table.get(name).is_some()
}

/// Returns whether this peer has a replica that has checked its schema against the others of its
/// region, and copied their values.
pub(crate) fn is_synced(table: &ReplicaTable, name: &str) -> bool {
    table.get(name).is_some_and(|guard| guard.shared.is_synced())
}

/// Returns the regions to which this peer's replica is limited, if it has one that names any.
pub(crate) fn residency(table: &ReplicaTable, name: &str) -> Option<Residency> {
    table.get(name)?.shared.residency.clone()
}

/// Returns whether this peer's replica, if it has one, lets values go to `region`.
pub(crate) fn may_export_to(table: &ReplicaTable, name: &str, region: &str) -> bool {
    table.get(name).is_none_or(|guard| guard.shared.may_export_to(region))
}

/// Returns whether the replica in `region` had another schema at the last comparison.
pub(crate) fn is_incompatible(table: &ReplicaTable, name: &str, region: &str) -> bool {
    table.get(name).is_some_and(|guard| {
        let regions = guard.shared.incompatible_regions.lock();
        regions.unwrap_or_else(PoisonError::into_inner).contains(region)
    })
}

/// Returns whether values that are meant for `region` stay here, because this peer's replica has met
/// one with another list.
pub(crate) fn is_withheld_from(table: &ReplicaTable, name: &str, region: &str) -> bool {
    table.get(name).is_some_and(|guard| {
        guard.shared.is_sealed.load(Relaxed)
            && guard.shared.residency.as_ref().is_none_or(|it| it.contains(region))
    })
}

/// Replaces the time to live in a record's text with what remains of it on this replica, because
/// the record may have waited in the log. Returns `None` if this replica cannot tell, so that the
/// value is left to anti-entropy.
pub(crate) fn with_remaining_ttl(
    table: &ReplicaTable,
    hasher: &KeyHasher,
    namespace: &str,
    text: Vec<u8>,
) -> Option<Vec<u8>> {
    let mut record = ValueRecord::read(&text)?;
    let (ttl_ms, field, writer) = match &mut record.change {
        ValueChange::Set { lives_ms: ttl_ms @ 1.., .. } => (ttl_ms, None, 0),
        ValueChange::Share { lives_ms: ttl_ms @ 1.., field, writer, .. } => {
            (ttl_ms, Some(*field), *writer)
        }
        _ => return Some(text),
    };
    let Some(guard) = table.get(namespace) else { return Some(text) };
    let name = field.unwrap_or_default();
    let bucket =
        guard.shared.storage.bucket(crdt::field_hash(hasher, hasher.hash(record.key).0, name));
    let mut parts =
        bucket.iter().filter(|entry| entry.key() == record.key && field_of(entry) == name);
    let now = table.registry().time().now().as_nanos();
    // The deadline of a concurrent sibling says nothing about this write.
    let is_related = |entry: &Entry| {
        !guard.shared.storage.is_causal()
            || clock_of(&[CausalWrite::of(entry)]).get(writer) >= record.version
    };
    match parts.clone().find(|entry| entry.is_live(now, 0) && is_related(entry)) {
        Some(live) if live.deadline == NEVER => return Some(text),
        Some(live) => *ttl_ms = remaining_ttl_ms(live, now).min(*ttl_ms),
        // The value has ended, but its record must still replace older values in the other region.
        None if field.is_none() && parts.any(|entry| entry.stamp.version >= record.version) => {
            *ttl_ms = 1
        }
        None => return None,
    }
    record.text()
}

/// Returns the instance ID, which distinguishes openings of the namespace. The causal context of
/// one instance is not valid for the values of another.
fn instance_of(shared: &ReplicaShared) -> u32 {
    // Truncation is fine: the number is random.
    shared.standalone_origin.peer.0 as u32
}

/// Returns this peer's replica of a namespace, if it is open.
fn local_replica(table: &ReplicaTable, publisher: &Publisher, name: &str) -> Option<LocalReplica> {
    let guard = table.get(name)?;
    Some(LocalReplica {
        guard,
        publisher: publisher.clone(),
        registry: Arc::clone(table.registry()),
    })
}

fn announcement(replica: &LocalReplica, wants_reply: bool) -> Message {
    let (schema, limit) = (replica.shared().schema.clone(), replica.shared().limit as u64);
    Message::IsReplica(Announcement {
        is_synced: true,
        wants_reply,
        limit,
        schema,
        ..Announcement::default()
    })
}

/// Returns the encoded responses to an anti-entropy request from `region`. Messages that are not
/// requests get no response.
pub(crate) async fn respond(
    table: &ReplicaTable,
    publisher: &Publisher,
    (region, request): (&str, &[u8]),
) -> Vec<Vec<u8>> {
    let now = table.registry().time().now().as_nanos();
    let Ok((name, message)) = Message::decode(request, now) else { return Vec::new() };
    if !message.is_request() {
        return Vec::new();
    }
    let replica =
        local_replica(table, publisher, name).filter(|replica| replica.shared().is_synced());
    let Some(replica) = replica else { return vec![Message::NotReplica.encode(name, now)] };
    let (shared, packet_bytes) = (replica.shared(), MESSAGE_BYTES_MAX);
    let responses = match message {
        Message::IsReplica(_) => vec![announcement(&replica, false)],
        _ if !shared.may_export_to(region) => vec![Message::NotReplica],
        Message::SpanRequest { round, instance: requested, .. }
        | Message::FingerprintRequest { round, instance: requested, .. }
        | Message::EntriesRequest { round, instance: requested, .. }
            if requested != instance_of(shared) =>
        {
            vec![Message::Reopened { round }]
        }
        Message::ContextRequest { .. } | Message::SpanRequest { .. } => {
            let Ok(CausalState { context, highest_version, .. }) = replica.causal_state().await
            else {
                return Vec::new();
            };
            // The remote gateway takes a completed round as proof that it lacks nothing.
            if matches!(message, Message::ContextRequest { .. })
                && shared.is_recovering.load(Relaxed)
            {
                return vec![Message::NotReplica.encode(name, now)];
            }
            let versions = (highest_version, shared.storage.cleared_version());
            let source = (&context, instance_of(shared));
            Vec::from_iter(serve::causal_context(source, &message, versions, packet_bytes))
        }
        Message::FingerprintRequest { round, groups, .. } => {
            serve::fingerprints(&shared.storage, round, groups)
        }
        Message::EntriesRequest { round, request_id, offset, hashes, .. } => {
            let (ids, limits) = ((round, request_id), (packet_bytes, RESPONSE_BYTES_MAX));
            serve::entries(shared, ids, (&hashes, offset), limits, now)
        }
        _ => Vec::new(),
    };
    responses.iter().map(|message| message.encode(name, now)).collect()
}

/// The requester's state for an anti-entropy round with another region.
pub(crate) struct CrossRegionRound {
    replica: LocalReplica,
    round: Round,
    /// The local causal context at the start of the round.
    context: CausalContext,
    highest_version: u64,
    /// The highest version that may be imported.
    version_max: u64,
    /// Whether the remote replica has confirmed that it uses the same codec and merge function.
    is_compatible: bool,
    failure: Option<RoundFailure>,
    has_ended: bool,
    /// Imported writes that need fragments, and so do not take effect immediately.
    fragmented: BTreeSet<Dot>,
}

impl CrossRegionRound {
    /// Waits until the local replica is synchronized, and starts a round. Returns `None` if the
    /// namespace is not open, or the replica fails to synchronize.
    pub(crate) async fn start(
        table: &ReplicaTable,
        publisher: &Publisher,
        name: &str,
        version_max: u64,
    ) -> Option<Self> {
        let replica = local_replica(table, publisher, name)?;
        let mut sync_state = replica.shared().sync_state.subscribe();
        let state = sync_state.wait_for(|sync_state| *sync_state != SyncState::Syncing).await;
        drop(state.ok().filter(|sync_state| matches!(**sync_state, SyncState::Synced(_)))?);
        let CausalState { context, highest_version, .. } = replica.causal_state().await.ok()?;
        let responder = Origin { peer: PeerId(0), boot: Boot(0) };
        // Truncation is fine: any number that was not used recently will do.
        let number = replica.now() as u32;
        let round =
            Round::new(responder, number, Duration::ZERO, replica.shared().limit).with_rechecks();
        replica.shared().region_rounds.fetch_add(1, Relaxed);
        let (is_compatible, failure, has_ended, fragmented) = (false, None, false, BTreeSet::new());
        Some(Self {
            replica,
            round,
            context,
            highest_version,
            version_max,
            is_compatible,
            failure,
            has_ended,
            fragmented,
        })
    }

    /// Returns the regions to which the local replica is limited.
    pub(crate) fn residency(&self) -> Option<&Residency> {
        self.replica.shared().residency.as_ref()
    }

    /// Returns the next encoded request, or `None` if the round has ended.
    pub(crate) fn next_request(&mut self) -> Option<Vec<u8>> {
        let (name, now) = (self.replica.shared().name.as_str(), self.replica.now());
        let is_empty = self.replica.shared().storage.len() == 0;
        let message = if self.has_ended {
            return None;
        } else if self.is_compatible {
            self.round.next_request(Instant::from_nanos(now), is_empty).ok()?
        } else {
            announcement(&self.replica, true)
        };
        Some(message.encode(name, now))
    }

    /// Handles one message of a response. Returns the texts of the records to publish for it, and
    /// whether it was the last message of the response.
    pub(crate) fn handle_response(&mut self, response: &[u8]) -> (Vec<Vec<u8>>, bool) {
        let now = self.replica.now();
        let Ok((name, message)) = Message::decode(response, now) else {
            return (Vec::new(), false);
        };
        // The message may respond to a request of an abandoned round.
        let is_current = message.round().is_none_or(|round| round == self.round.number);
        if name != self.replica.shared().name.as_str() || !is_current {
            return (Vec::new(), false);
        }
        let shared = self.replica.shared();
        let mut repairs = Vec::new();
        let should_continue = match message {
            Message::NotReplica => self.fail(RoundFailure::NoReplica),
            Message::IsReplica(Announcement { schema, .. }) if schema != shared.schema => {
                self.fail(RoundFailure::SchemaMismatch)
            }
            Message::IsReplica(_) => {
                self.is_compatible = true;
                true
            }
            Message::ContextResponse { instance, .. } if !self.round.check_instance(instance) => {
                false
            }
            Message::ContextResponse { highest_version, cleared_version, .. }
                if highest_version.max(cleared_version) > self.version_max =>
            {
                self.fail(RoundFailure::Refused)
            }
            Message::ContextResponse { highest_version, cleared_version, page, .. } => {
                self.highest_version = self.highest_version.max(highest_version);
                let is_new = self.round.handle_context(page, &self.context);
                if self.round.has_context() && cleared_version > shared.storage.cleared_version() {
                    let (version, change) = (cleared_version, ValueChange::Clear);
                    repairs.extend(ValueRecord { version, key: &[], of: None, change }.text());
                }
                is_new
            }
            Message::FingerprintResponse { group, fingerprints, .. } => {
                self.round.handle_fingerprints(group, &fingerprints, &shared.storage)
            }
            Message::EntriesResponse { header, hashes, entries, .. }
                if self.round.accepts_entries() =>
            {
                self.compare(hashes, entries, &mut repairs);
                self.round.cover(hashes);
                self.round.should_continue(header)
            }
            Message::EntriesFragment {
                header, hash, fingerprint, offset, total_len, data, ..
            } => {
                let (transfer, position) =
                    ((hash, fingerprint), (offset as usize, total_len as usize));
                if let Some(entries) = self.round.handle_fragment(
                    transfer,
                    position,
                    (&data, shared.storage.is_causal()),
                    Instant::from_nanos(now),
                ) {
                    self.compare((hash, hash), entries, &mut repairs);
                    self.round.cover((hash, hash));
                }
                self.round.should_continue(header)
            }
            _ => false,
        };
        // Entries and fingerprint responses can consist of several messages.
        let is_last = match Message::decode(response, now) {
            Ok((
                _,
                Message::EntriesResponse { header, .. } | Message::EntriesFragment { header, .. },
            )) => header.is_last,
            Ok((_, Message::FingerprintResponse { .. })) => should_continue,
            _ => true,
        };
        self.has_ended |= is_last && !should_continue;
        (repairs, is_last)
    }

    /// Records why the round fails. Returns `false`, because no further request follows.
    const fn fail(&mut self, failure: RoundFailure) -> bool {
        self.failure = Some(failure);
        false
    }

    /// Compares the local and remote entries in a hash range. Appends records to `repairs` that
    /// remove the values that the other region has deleted, and add those that this region lacks.
    fn compare(&mut self, hashes: (u64, u64), mut remote: Vec<Entry>, repairs: &mut Vec<Vec<u8>>) {
        let (mut local, now) = (Vec::new(), self.replica.now());
        let (storage, Round { doubtful, remote_context, .. }) =
            (&self.replica.shared().storage, &mut self.round);
        let doubted =
            doubtful.screen((storage, &self.context), (&mut remote, remote_context), hashes, now);
        doubtful.keep(&doubted);
        storage.walk(hashes, now, |_, bucket| {
            local.extend_from_slice(bucket);
            true
        });
        let counterpart = |entries: &[Entry], entry: &Entry| {
            let index = entries.binary_search_by(|other| other.sort_key().cmp(&entry.sort_key()));
            index.ok().map(|index| (entries[index].dot(), entries[index].stamp))
        };
        let is_new = |dot| !self.context.contains(dot);
        let is_missing = |entry: &&Entry| {
            is_new(entry.dot())
                && counterpart(&local, entry).is_none_or(|(dot, _)| dot != entry.dot())
        };
        let shared = self.replica.shared();
        let may_be_extended = |share: &Entry| {
            let [start, end] = [false, true].map(|is_end| {
                local.partition_point(|entry| {
                    entry.hash < share.hash || is_end && entry.hash == share.hash
                })
            });
            shared.is_merged
                && may_be_extended(share, &local[start..end], &self.round.remote_context)
        };
        let is_deleted = |entry: &&Entry| {
            // A newer remote entry replaces this one when it is applied. A separate removal would
            // let readers see no value in between.
            let is_kept_or_replaced =
                |(dot, stamp)| dot == entry.dot() || stamp > entry.stamp && is_new(dot);
            self.round.remote_context.contains(entry.dot())
                && !counterpart(&remote, entry).is_some_and(is_kept_or_replaced)
                && !may_be_extended(entry)
        };
        let missing: Vec<&Entry> = remote.iter().filter(is_missing).collect();
        // For the same reason, a causal write removes the entries that it follows in its own record.
        let mut superseded = vec![Vec::new(); missing.len()];
        let is_causal = self.replica.shared().storage.is_causal();
        for deleted in local.iter().filter(is_deleted) {
            let successor = is_causal.then(|| find_successor(&missing, deleted)).flatten();
            if let Some(index) = successor.filter(|&at| superseded[at].len() < SUPERSEDED_MAX) {
                superseded[index].push(deleted.clone());
            } else {
                repairs.extend(removal_record(deleted));
            }
        }
        for (new, superseded) in missing.into_iter().zip(superseded) {
            let Some(text) = import_record(new, &superseded, now)
                .filter(|_| new.stamp.version <= self.version_max)
            else {
                self.failure = Some(RoundFailure::Refused);
                continue;
            };
            if text.len() > KEY_BYTES_MAX {
                self.fragmented.insert(new.dot());
            }
            repairs.push(text);
        }
    }

    /// Remembers for [`is_incompatible`] what this round has found out about `region`.
    pub(crate) fn record_compatibility(&self, region: &str) {
        let regions = self.replica.shared().incompatible_regions.lock();
        let mut regions = regions.unwrap_or_else(PoisonError::into_inner);
        if self.is_compatible {
            regions.remove(region);
        } else if self.failure == Some(RoundFailure::SchemaMismatch) {
            regions.insert(region.to_owned());
        }
    }

    /// Reports the doubtful values that a complete round with `region` has found.
    pub(crate) fn report_doubtful(&self, region: &str) {
        let (shared, found) = (self.replica.shared(), &self.round.doubtful);
        let mut regions = shared.doubtful_by_region.lock().unwrap_or_else(PoisonError::into_inner);
        if regions.insert(region.to_owned(), found.clone()).as_ref() != Some(found) {
            drop(regions);
            found.log_keys(shared.name.as_str());
        }
    }

    /// Returns why the round cannot complete, if the reason is known.
    pub(crate) const fn failure(&self) -> Option<RoundFailure> {
        self.failure
    }

    /// Returns whether every remote value was compared, and returned as a record if it was missing.
    pub(crate) fn is_done(&self) -> bool {
        self.failure.is_none() && self.round.is_done()
    }

    /// Merges the remote causal context into the local one, except for fragmented writes.
    ///
    /// Call this only after the round is done and all of its records were applied locally.
    pub(crate) fn merge_remote_context(&self) {
        let mut context = self.round.remote_context.clone();
        self.fragmented.iter().for_each(|&dot| context.exclude(dot));
        if !self.fragmented.is_empty() {
            // Those writes would arrive below the floor. The next round merges it.
            context.floor = Floor::default();
        }
        self.replica.import_causal_state(CausalState {
            context,
            highest_version: self.highest_version,
            partial_above: None,
        });
    }
}

impl Drop for CrossRegionRound {
    fn drop(&mut self) {
        self.replica.shared().region_rounds.fetch_sub(1, Relaxed);
    }
}

/// Returns the index of a causal write that follows `entry`, among `writes` sorted by hash.
fn find_successor(writes: &[&Entry], entry: &Entry) -> Option<usize> {
    let first = writes.partition_point(|write| write.hash < entry.hash);
    let follows = |write: &&Entry| {
        // Only the record of a share can list the entries that it replaces.
        write.key() == entry.key()
            && writer_of(write).is_some()
            && CausalWrite::of(entry).is_covered_by(&clock_of(&[CausalWrite::of(write)]))
    };
    let mut bucket = writes[first..].iter().take_while(|write| write.hash == entry.hash);
    bucket.position(follows).map(|offset| first + offset)
}

/// Returns the text of a record that removes `entry`.
fn removal_record(entry: &Entry) -> Option<Vec<u8>> {
    let Dot { origin, seq } = entry.dot();
    let replaced = RecordRanges::bytes(&[(origin, seq, seq)]);
    let replaced = RecordRanges::read(&replaced).unwrap_or_default();
    // Naming the field spares the replicas a scan of all fields of the key.
    let change = ValueChange::Remove { field: Some(field_of(entry)), replaced };
    ValueRecord { version: 1, key: entry.key(), of: None, change }.text()
}

/// Returns the text of a record that imports `entry` from another region. If it is a share, the
/// record also removes `superseded`.
fn import_record(entry: &Entry, superseded: &[Entry], now: u64) -> Option<Vec<u8>> {
    let replaced = RecordRanges::bytes(&records_of(superseded, &[]));
    let content = entry.content();
    let (tags, value) = (Tags::read(content.tags)?, content.value);
    let ttl_ms = remaining_ttl_ms(entry, now);
    let change = if content.share_id.is_empty() {
        ValueChange::Set { lives_ms: ttl_ms, tags, value }
    } else {
        let (field, writer) = (field_of(entry), writer_of(entry)?);
        let (keeps_time, replaced) = (false, RecordRanges::read(&replaced)?);
        ValueChange::Share { lives_ms: ttl_ms, tags, keeps_time, writer, field, value, replaced }
    };
    let Stamp { version, origin } = entry.stamp;
    let ids: Option<RecordRange> = Some((origin, entry.seq, entry.seq));
    ValueRecord { version, key: content.key, of: ids, change }.text()
}
