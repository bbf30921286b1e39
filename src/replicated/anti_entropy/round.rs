//! One anti-entropy round: copies missing values from another replica and removes deleted ones.
//!
//! The requester fetches the other replica's causal context first and its values second, because
//! that replica keeps accepting writes. A value that is in the context but absent was deleted. A
//! requester that already has values compares leaf fingerprints and fetches only the leaves that
//! differ. It records completed hash ranges, so a retry after a lost response asks only for the
//! rest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use weft_proto::id::Origin;
use weft_proto::range_set::RangeSet;
use weft_proto::rng::mix;
use weft_proto::time::Instant;

use super::spans::SpanFetch;
use super::twigs::TwigFetch;
use crate::replicated::causal_context::{CausalContext, Dot};
use crate::replicated::context_message::ContextPage;
use crate::replicated::doubtful::Doubtful;
use crate::replicated::entry::{Entry, is_same_value};
use crate::replicated::expiry::after;
use crate::replicated::message::{
    FINGERPRINTS_PER_MESSAGE, HASH_RANGES_MAX, Message, ResponseHeader, take_entries,
};
use crate::replicated::storage::{LEAVES, Storage, leaf_of, leaf_range};

/// The initial response timeout, in addition to an allowance for the round-trip time. The timeout
/// doubles with each retry.
const TIMEOUT_MIN: Duration = Duration::from_millis(20);
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// The number of consecutive unanswered requests after which the round is abandoned, so that
/// another replica can be tried.
const ATTEMPTS_MAX: u32 = 12;
/// The memory limit for fragment reassembly is the larger of this and the namespace's size limit.
/// Beyond it, the buffers with the highest hashes are dropped and fetched again later.
const REASSEMBLY_BYTES_MIN: usize = 8 << 20;
/// How often differing fingerprints are compared again, in a round that expects no difference.
const RECHECKS_MAX: u32 = 3;
/// The number of requests whose send time is remembered. A response to an older one counts as late.
const SEND_TIMES_MAX: usize = 16;

/// The stage of a round, which determines the next request.
#[derive(Debug)]
enum Stage {
    /// Fetching the remote causal context.
    Context,
    /// Fetching the group fingerprints (`None`), and then the leaf fingerprints of the groups that
    /// differ (a bitmap of those still outstanding).
    Fingerprints(Option<u64>),
    /// Fetching the twig fingerprints of the leaves that differ.
    Twigs(TwigFetch),
    /// Fetching the entries in the lowest hash ranges that are not yet covered.
    Entries,
}

/// Reassembly buffer for the entries with one hash, if they do not fit in a packet.
#[derive(Debug)]
struct Reassembly {
    fingerprint: u64,
    bytes: Vec<u8>,
    /// The byte offsets that have arrived.
    received: RangeSet,
    /// The arrival time of the first fragment, which contains the remaining time to live.
    first_fragment_at: Instant,
}

/// The scope of a round that only verifies deadlines.
#[derive(Debug)]
pub(in crate::replicated) struct Verification {
    pub(in crate::replicated) responder: Origin,
    pub(in crate::replicated) writers: Vec<Origin>,
    pub(in crate::replicated) serial: u64,
    /// Whether the other replica reported one of the deadlines as unverified.
    pub(in crate::replicated) is_inconclusive: bool,
}

/// The requester's state for one anti-entropy round.
#[derive(Debug)]
pub(in crate::replicated) struct Round {
    pub(in crate::replicated) responder: Origin,
    pub(in crate::replicated) number: u32,
    /// Whether this replica may have missed a write since the round began, so that another round
    /// must follow.
    pub(in crate::replicated) is_outdated: bool,
    /// The responder's instance, once known. Its causal context is not valid for a later instance.
    instance: Option<u32>,
    /// The causal context that the responder reported before listing its entries.
    pub(in crate::replicated) remote_context: CausalContext,
    spans: SpanFetch,
    pub(in crate::replicated) doubtful: Doubtful,
    stage: Stage,
    /// The hash ranges that are done, because their fingerprints matched or their entries were
    /// merged.
    covered: RangeSet,
    /// The hashes that a partial round fetches. A full round has none.
    scope: Option<RangeSet>,
    pub(in crate::replicated) verifying: Option<Verification>,
    /// The hash whose first fragment arrived late.
    pub(in crate::replicated) late_fragment: Option<u64>,
    /// The leaves that are fetched even if their fingerprints match, to check a snapshot.
    pub(in crate::replicated) checked_leaves: BTreeSet<usize>,
    /// Whether leaves that differ are narrowed down to twigs.
    pub(in crate::replicated) compares_twigs: bool,
    /// Fingerprint comparisons that may still be repeated.
    rechecks_left: u32,
    /// How many leaves were covered when the current comparison began, unless it is the first.
    covered_before: Option<u64>,
    /// The send times of the latest entries requests, newest first.
    send_times: VecDeque<Instant>,
    /// Incomplete fragmented transfers, by hash.
    reassemblies: BTreeMap<u64, Reassembly>,
    reassembly_bytes_max: usize,
    last_sent_at: Instant,
    timeout: Duration,
    /// The number of requests sent since the round last made progress.
    attempts: u32,
    /// The ID of the latest entries request.
    request_id: u32,
    /// Whether any new data has arrived since the latest entries request.
    has_progress: bool,
}

/// Returns the leaf fingerprints of `group`, or the group fingerprints if it is `None`, as sent on
/// the wire.
///
/// They are salted with the round number, so a collision hides a difference for one round only.
pub(in crate::replicated) fn wire_fingerprints(
    storage: &Storage,
    round: u32,
    group: Option<u8>,
) -> Vec<u32> {
    let group_fingerprint =
        |group| storage.leaf_fingerprints(group).into_iter().fold(0, |sum, leaf| mix(sum ^ leaf));
    let fingerprints = group.map_or_else(
        || std::array::from_fn(group_fingerprint),
        |group| storage.leaf_fingerprints(group.into()),
    );
    // Truncation is intended: 32 bits are enough.
    fingerprints.into_iter().map(|fingerprint| mix(fingerprint ^ u64::from(round)) as u32).collect()
}

const _: () = assert!(FINGERPRINTS_PER_MESSAGE * FINGERPRINTS_PER_MESSAGE == LEAVES);

impl Round {
    pub(in crate::replicated) fn new(
        responder: Origin,
        number: u32,
        rtt: Duration,
        limit: usize,
    ) -> Self {
        Self {
            responder,
            number,
            is_outdated: false,
            instance: None,
            remote_context: CausalContext::default(),
            spans: SpanFetch::new(),
            doubtful: Doubtful::default(),
            stage: Stage::Context,
            covered: RangeSet::new(),
            scope: None,
            verifying: None,
            late_fragment: None,
            checked_leaves: BTreeSet::new(),
            compares_twigs: false,
            rechecks_left: 0,
            covered_before: None,
            send_times: VecDeque::new(),
            reassemblies: BTreeMap::new(),
            reassembly_bytes_max: limit.max(REASSEMBLY_BYTES_MIN),
            last_sent_at: Instant::ZERO,
            timeout: TIMEOUT_MIN + 4 * rtt,
            attempts: 0,
            request_id: 0,
            has_progress: false,
        }
    }

    /// Restricts the round to these hashes, and fetches them without comparing fingerprints.
    pub(in crate::replicated) fn with_scope(
        self,
        scope: RangeSet,
        verifying: Verification,
    ) -> Self {
        Self { scope: Some(scope), verifying: Some(verifying), ..self }
    }

    /// Compares differing fingerprints again before fetching their leaves.
    ///
    /// A write in flight, or a value that expires between the two replicas' computations, makes a
    /// leaf differ for a moment. Fetching it would transfer all of its unrelated values.
    pub(in crate::replicated) fn with_rechecks(self) -> Self {
        Self { rechecks_left: RECHECKS_MAX, ..self }
    }

    /// Returns whether the round is comparing differing fingerprints again.
    pub(in crate::replicated) const fn is_rechecking(&self) -> bool {
        matches!(self.stage, Stage::Fingerprints(_)) && self.covered_before.is_some()
    }

    /// Returns how long ago the entries request that `header` refers to was sent.
    ///
    /// The timeout follows twice that time. Otherwise a busy replica would be asked for every
    /// range several times, and become busier still.
    pub(in crate::replicated) fn measure_latency(
        &mut self,
        header: ResponseHeader,
        now: Instant,
    ) -> Duration {
        let sent_at = self.send_times.get(self.request_id.wrapping_sub(header.request_id) as usize);
        let elapsed = sent_at.map_or(Duration::MAX, |&sent_at| now.saturating_since(sent_at));
        let decayed = (self.timeout * 15 / 16).max(TIMEOUT_MIN);
        self.timeout = decayed.max(elapsed.saturating_mul(2).min(TIMEOUT_MAX));
        elapsed
    }

    /// Returns whether this round has already merged the effect of record `dot` on `hash`.
    pub(in crate::replicated) fn reflects(&self, hash: u64, dot: Dot) -> bool {
        self.covered.contains(hash) && self.remote_context.contains(dot)
    }

    /// Returns when the current request times out.
    pub(in crate::replicated) fn deadline(&self) -> Instant {
        let timeout = self.timeout * 2_u32.saturating_pow(self.attempts.saturating_sub(1).min(8));
        self.last_sent_at + timeout.min(TIMEOUT_MAX)
    }

    /// Returns the next request.
    ///
    /// Returns `Err(true)` if the round is complete, and `Err(false)` if the responder has stopped
    /// responding.
    pub(in crate::replicated) fn next_request(
        &mut self,
        now: Instant,
        is_empty: bool,
    ) -> Result<Message, bool> {
        if self.attempts >= ATTEMPTS_MAX {
            return Err(false);
        }
        self.attempts += 1;
        self.last_sent_at = now;
        let (round, instance) = (self.number, self.instance.unwrap_or_default());
        if self.compares_twigs && matches!(self.stage, Stage::Fingerprints(Some(0))) {
            self.stage = Stage::Twigs(TwigFetch::new(&self.covered, &self.checked_leaves));
        }
        if matches!(&self.stage, Stage::Twigs(twigs) if twigs.is_done())
            || matches!(self.stage, Stage::Fingerprints(groups) if groups == Some(0) || is_empty)
            || matches!(self.stage, Stage::Fingerprints(_)) && self.scope.is_some()
        {
            self.stage = Stage::Entries;
        }
        match &mut self.stage {
            Stage::Context => Ok(match self.spans.query(self.attempts > 1) {
                Some(query) => Message::SpanRequest { round, instance, query },
                None => Message::ContextRequest { round },
            }),
            Stage::Fingerprints(groups) => Ok(Message::FingerprintRequest {
                round,
                instance,
                groups: groups.unwrap_or_default(),
            }),
            Stage::Twigs(twigs) => {
                Ok(Message::TwigRequest { round, instance, leaves: twigs.request() })
            }
            Stage::Entries => {
                let hashes: Vec<_> = match &self.scope {
                    None => self.covered.gaps(0, u64::MAX).take(HASH_RANGES_MAX).collect(),
                    Some(scope) => {
                        let gaps = scope.iter().flat_map(|(lo, hi)| self.covered.gaps(lo, hi));
                        gaps.take(HASH_RANGES_MAX).collect()
                    }
                };
                if hashes.is_empty() {
                    return Err(true);
                }
                (self.request_id, self.has_progress) = (self.request_id + 1, false);
                self.send_times.truncate(SEND_TIMES_MAX - 1);
                self.send_times.push_front(now);
                let (request_id, small_packets) = (self.request_id, self.attempts > 1);
                let buffer = self.reassemblies.get(&hashes[0].0);
                let missing = buffer.and_then(|buffer| buffer.received.gaps(0, u64::MAX).next());
                // The cast is lossless, because a transfer is far smaller than 4 GiB.
                let offset = missing.map_or(0, |(first, _)| first as u32);
                Ok(Message::EntriesRequest {
                    round,
                    instance,
                    request_id,
                    small_packets,
                    offset,
                    hashes,
                })
            }
        }
    }

    /// Returns whether all hashes are covered.
    #[cfg(feature = "regions")]
    pub(in crate::replicated) fn is_done(&self) -> bool {
        self.accepts_entries() && self.covered.gaps(0, u64::MAX).next().is_none()
    }

    /// Returns whether `instance` matches the first response, or records it if this is the first.
    pub(in crate::replicated) fn check_instance(&mut self, instance: u32) -> bool {
        *self.instance.get_or_insert(instance) == instance
    }

    /// Handles a causal context response. Returns whether to send the next request.
    pub(in crate::replicated) fn handle_context(
        &mut self,
        page: ContextPage,
        local: &CausalContext,
    ) -> bool {
        if self.has_context() {
            return false;
        }
        // The responder may prune between two responses.
        self.remote_context.floor.merge(page.floor);
        let contexts = (local, &mut self.remote_context);
        match self.spans.handle((self.number, page.step), page.content, contexts) {
            Some(true) => self.stage = Stage::Fingerprints(None),
            Some(false) => {}
            None => return false, // a duplicate response
        }
        self.attempts = 0;
        true
    }

    /// Returns whether the remote causal context is complete.
    pub(in crate::replicated) const fn has_context(&self) -> bool {
        !matches!(self.stage, Stage::Context)
    }

    /// Handles a fingerprint response. Returns whether to send the next request, which is the case
    /// once all requested fingerprints have arrived.
    pub(in crate::replicated) fn handle_fingerprints(
        &mut self,
        group: Option<u8>,
        remote: &[u32],
        storage: &Storage,
    ) -> bool {
        let Stage::Fingerprints(groups) = &mut self.stage else { return false };
        let is_wanted = match (group, &groups) {
            (None, None) => true,
            (Some(group), Some(groups)) => *groups & 1 << group != 0,
            _ => false,
        };
        if !is_wanted {
            return false;
        }
        let outstanding = groups.get_or_insert(0);
        group.iter().for_each(|group| *outstanding &= !(1 << group));
        let local = wire_fingerprints(storage, self.number, group);
        for (index, fingerprint) in local.iter().enumerate() {
            let (first, last) = match group {
                Some(group) => (
                    usize::from(group) * FINGERPRINTS_PER_MESSAGE + index,
                    usize::from(group) * FINGERPRINTS_PER_MESSAGE + index,
                ),
                None => {
                    (index * FINGERPRINTS_PER_MESSAGE, (index + 1) * FINGERPRINTS_PER_MESSAGE - 1)
                }
            };
            let is_checked = self.checked_leaves.range(first..=last).next().is_some();
            if remote.get(index) == Some(fingerprint) && !is_checked {
                self.covered.insert(leaf_range(first).0, leaf_range(last).1);
            } else if group.is_none() {
                *outstanding |= 1 << index;
            }
        }
        self.attempts = 0;
        let is_complete = *outstanding == 0;
        if is_complete && group.is_some() {
            self.recheck();
        }
        group.is_none() || is_complete
    }

    /// Handles both replicas' twig fingerprints of a leaf. Returns whether to send the next request.
    pub(in crate::replicated) fn handle_twigs(
        &mut self,
        leaf: u16,
        fingerprints: [&[u32]; 2],
    ) -> bool {
        let Stage::Twigs(twigs) = &mut self.stage else { return false };
        let Some(is_last) = twigs.handle(leaf, fingerprints, &mut self.covered) else {
            return false;
        };
        self.attempts = 0;
        is_last
    }

    /// Starts another comparison of the leaves that differ, while that reduces their number.
    fn recheck(&mut self) {
        let covered =
            self.covered.iter().map(|(lo, hi)| (leaf_of(hi) - leaf_of(lo) + 1) as u64).sum();
        if self.rechecks_left == 0 || self.covered_before.replace(covered) == Some(covered) {
            self.covered_before = None;
            return;
        }
        self.rechecks_left -= 1;
        let group_of = |hash| leaf_of(hash) / FINGERPRINTS_PER_MESSAGE;
        let differing =
            self.covered.gaps(0, u64::MAX).flat_map(|(lo, hi)| group_of(lo)..=group_of(hi));
        self.stage =
            Stage::Fingerprints(Some(differing.fold(0, |groups, group| groups | 1 << group)));
    }

    /// Returns whether remote entries can be merged, which requires the complete remote causal
    /// context.
    pub(in crate::replicated) const fn accepts_entries(&self) -> bool {
        matches!(self.stage, Stage::Entries)
    }

    /// Marks a hash range as done.
    pub(in crate::replicated) fn cover(&mut self, (lo, hi): (u64, u64)) {
        self.covered.insert(lo, hi);
        (self.attempts, self.has_progress) = (0, true);
    }

    /// Returns whether to send the next request immediately. After a response that brought nothing
    /// new or belongs to an earlier request, the round waits for the timeout instead.
    pub(in crate::replicated) const fn should_continue(&self, header: ResponseHeader) -> bool {
        header.is_last && header.request_id == self.request_id && self.has_progress
    }

    /// Handles a fragment of the entries with one hash. Returns the entries once all fragments have
    /// arrived.
    pub(in crate::replicated) fn handle_fragment(
        &mut self,
        (hash, fingerprint): (u64, u64),
        (offset, total_len): (usize, usize),
        (bytes, is_causal): (&[u8], bool),
        now: Instant,
    ) -> Option<Vec<Entry>> {
        let end = offset.checked_add(bytes.len()).filter(|&end| end <= total_len)?;
        if total_len > self.reassembly_bytes_max || bytes.is_empty() || !self.accepts_entries() {
            return None;
        }
        let matches = |buffer: &Reassembly| {
            (buffer.fingerprint, buffer.bytes.len()) == (fingerprint, total_len)
        };
        if !self.reassemblies.get(&hash).is_some_and(matches) {
            let (bytes, received) = (vec![0; total_len], RangeSet::new());
            self.reassemblies
                .insert(hash, Reassembly { fingerprint, bytes, received, first_fragment_at: now });
            let total_bytes = |buffers: &BTreeMap<u64, Reassembly>| -> usize {
                buffers.values().map(|buffer| buffer.bytes.len()).sum()
            };
            while total_bytes(&self.reassemblies) > self.reassembly_bytes_max {
                self.reassemblies.pop_last();
            }
        }
        let buffer = self.reassemblies.get_mut(&hash)?;
        buffer.bytes[offset..end].copy_from_slice(bytes);
        if offset == 0 {
            buffer.first_fragment_at = now;
        }
        let before = buffer.received.count();
        buffer.received.insert(offset as u64, end as u64 - 1);
        if buffer.received.count() > before {
            (self.attempts, self.has_progress) = (0, true);
        }
        if buffer.received.count() < total_len as u64 {
            return None;
        }
        let buffer = self.reassemblies.remove(&hash)?;
        let mut entries = take_entries(&buffer.bytes, buffer.first_fragment_at.as_nanos()).ok()?;
        // The times to live of later entries were computed for later fragments.
        if let Some((first, rest)) = entries.split_first_mut() {
            let elapsed = now.saturating_since(buffer.first_fragment_at);
            for share in rest.iter_mut().filter(|entry| is_same_value(entry, first)) {
                share.deadline =
                    if is_causal { after(share.deadline, elapsed) } else { first.deadline };
            }
        }
        entries.iter().all(|entry| entry.hash == hash).then_some(entries)
    }
}
