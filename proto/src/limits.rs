//! Protocol limits and timing constants, each with the reason for its value.
//!
//! The code that enforces a limit documents what happens when it is reached: wait, reject,
//! coalesce, evict (and repair later) or flush. Nothing is dropped silently.

use std::time::Duration;

/// Maximum length of a peer name, in bytes. Fits a Kubernetes pod name (63 bytes).
pub const PEER_NAME_BYTES_MAX: usize = 64;
/// Maximum length of a cluster name, in bytes. It appears in errors and metrics, but is never sent.
pub(crate) const CLUSTER_NAME_BYTES_MAX: usize = 64;
/// Maximum length of a namespace, in bytes. Each batch carries the names of its namespaces.
pub const NAMESPACE_BYTES_MAX: usize = 64;
/// Maximum length of a region or zone name, in bytes. Three maximum-size member records must fit in
/// [`PACKET_BYTES_LEAST`].
pub const LABEL_BYTES_MAX: usize = 27;
/// Maximum length of a key, in bytes. Allows URLs and serialised queries, and a batch with one such
/// key fits in [`BATCH_BYTES_MAX`].
pub const KEY_BYTES_MAX: usize = 64 * 1024;
/// Maximum size of a decompressed batch, in bytes: one maximum-size key with its columns and notes.
pub(crate) const BATCH_BYTES_MAX: usize = KEY_BYTES_MAX + 2048;
/// Maximum length of a tag, in bytes. Enough for an identifier, such as that of a user or an order.
pub const TAG_BYTES_MAX: usize = 256;
/// Maximum length of a key pattern, in bytes. Matching time is typically the sum of the key and
/// pattern lengths, and at worst their product.
pub const PATTERN_BYTES_MAX: usize = 256;
/// Maximum number of keys in an atomic group. Enough for a transaction, and still quick to apply.
pub const GROUP_KEYS_MAX: usize = 256;
/// Maximum total size of a group's keys, in bytes. A group and its overhead must fit in one batch.
pub const GROUP_BYTES_MAX: usize = 60 * 1024;
/// Maximum length of an invalidation's reason, in bytes. About one log line.
pub const REASON_BYTES_MAX: usize = 128;
/// Maximum number of peers and zones that an invalidation can target. Beyond it, all are targeted.
pub const TARGETS_MAX: usize = 32;

/// The UDP payload size that every path carries unfragmented, in bytes: IPv4's minimum of 576, less
/// headers, rounded down to a multiple of eight.
///
/// Everything except batches and probes fits in it, so discovery and loss detection work on any
/// usable path.
pub const PACKET_BYTES_LEAST: usize = 544;
/// The UDP payload size that every IPv6 path and nearly every IPv4 path carries, in bytes: 1,280
/// less headers, rounded as in QUIC. Batches use it until the path MTU is known.
pub const PACKET_BYTES_SAFE: usize = 1_200;
/// Maximum UDP payload size, in bytes: an Ethernet MTU of 1,500 less IPv4 and UDP headers.
pub const PACKET_BYTES_MAX: usize = 1_472;

/// Maximum size of a SWIM message, in bytes. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const SWIM_BYTES_MAX: usize = 464;

/// Maximum number of records in a batch. More than fit in a packet as hashes.
pub(crate) const BATCH_RECORDS_MAX: usize = 4_096;
/// Maximum number of namespaces in a batch. Their names must leave space for records.
pub(crate) const BATCH_NAMESPACES_MAX: usize = 16;
/// Minimum size of a batch fragment other than the last, in bytes. Fits on any path, and prevents a
/// sender from splitting a batch into thousands of fragments.
pub(crate) const FRAGMENT_BYTES_MIN: usize = 256;
/// Memory for partly received batches, in bytes. Holds a send window whose packets arrive in any
/// order. When it is full, the oldest batch is evicted and pulled again.
pub(crate) const REASSEMBLY_BYTES_MAX: usize = WINDOW_BYTES_MAX + WINDOW_BYTES_MAX / 8;

/// Maximum number of tracked streams. Allows 1,000 peers to restart 16 times each.
///
/// At the limit, the stream whose origin has been gone longest is forgotten, with a flush if it was
/// incomplete. If all origins are live, new streams are rejected and counted.
pub const STREAMS_MAX: usize = 16_384;
/// How long a stream whose origin is gone must be quiet before it has ended. Allows several digest
/// rounds to recover its last records.
pub(crate) const ENDED_AFTER: Duration = Duration::from_secs(5);
/// Interval between checks and reports of ended streams.
pub(crate) const ENDINGS_EVERY: Duration = Duration::from_secs(2);
/// Maximum number of endings reported per round. The rest wait until these are forgotten.
pub(crate) const ENDINGS_PER_TURN: usize = 32;
/// Maximum number of endings in a section. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const ENDINGS_MAX: usize = 19;
/// Maximum number of streams for which a peer collects ending reports. Other streams wait.
pub(crate) const ENDINGS_COLLECTED_MAX: usize = 1_024;
/// Maximum number of advanced streams tracked between polls, which is more than advance in one
/// iteration in a large mesh. Beyond it, all streams are reported as advanced.
pub(crate) const ADVANCED_MAX: usize = 1_024;
/// Maximum number of forgotten streams whose final sequence number is kept. Without that number, a
/// late head looks new, and its records are pulled or flushed again.
pub(crate) const FORGOTTEN_MAX: usize = 16_384;
/// How long the final sequence number of a forgotten stream is kept.
pub(crate) const FORGOTTEN_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a down member prevents streams from being forgotten. It may return with its cache, and
/// must then be able to find what it missed.
pub(crate) const LOST_MEMBER_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a peer can be unreachable before it must flush everything, because other peers may have
/// forgotten streams. Half of [`LOST_MEMBER_AGE`], so it does not matter which side noticed first.
pub const AWAY_MAX: Duration = Duration::from_secs(12 * 60 * 60);
/// Maximum number of down members remembered for [`LOST_MEMBER_AGE`]. Equal to the member limit.
pub(crate) const LOST_MEMBERS_MAX: usize = 8_192;
/// Maximum number of entries in a departures section. It fits in [`PACKET_BYTES_LEAST`] together
/// with the end of a pull response.
pub(crate) const DEPARTURES_MAX: usize = 17;
/// How long an origin must be unreachable before its stream is retired without agreement. It is a
/// little less than a day, so that this precedes the expiry of [`FORGOTTEN_AGE`].
pub(crate) const PRESUMED_AFTER: Duration = Duration::from_secs(24 * 60 * 60 - 5 * 60);
/// Maximum number of streams that wait for [`PRESUMED_AFTER`]: half of [`LISTED_MAX`]. Beyond it,
/// the oldest are retired early, which is a health finding.
pub(crate) const UNRETIRED_MAX: usize = 1_024;
/// Number of retirements whose entries are kept, in at most 1 MiB. A peer that has missed more
/// flushes once, and a watcher is told that it lagged.
pub(crate) const RETIREMENTS_MAX: usize = 1_024;
/// Number of retired streams whose markers are kept: half of [`FORGOTTEN_MAX`].
pub(crate) const MARKERS_MAX: usize = 8_192;
/// Number of those markers that a joining peer copies, in 30 kB.
pub(crate) const MARKERS_COPIED_MAX: usize = 1_024;
/// Maximum number of gaps tracked per stream. A record that would open another gap is not applied,
/// and is pulled later.
pub(crate) const GAPS_MAX: usize = 1_024;
/// Default size of the log, in bytes. At 9 bytes per record it holds 7 million records: seconds at
/// peak throughput, or hours of ordinary traffic.
pub const LOG_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Minimum size of the log, in bytes. Holds a send window of records for the slowest receiver.
pub const LOG_BYTES_MIN: usize = 1024 * 1024;

/// Default retention of the log, equal to how long a down member is remembered. A partition of an
/// hour is repaired record by record, if the records fit in the log.
pub(crate) const LOG_AGE_DEFAULT: Duration = Duration::from_secs(60 * 60);
/// Memory for summaries of evicted records, in bytes. A summary of 1,000 records in one namespace
/// takes about 300 bytes, so 3 million records fit. Beyond that, adjacent summaries are merged.
pub const SUMMARY_BYTES_MAX: usize = 1024 * 1024;
/// How long a summary is kept. A peer that was unreachable for a day can still flush selectively.
pub(crate) const SUMMARY_AGE: Duration = Duration::from_secs(24 * 60 * 60);
/// Number of records in a summary before a new one is started.
pub(crate) const SUMMARY_RECORDS: u64 = 1_024;
/// Number of ranges in a summary before a new one is started. Repaired batches are evicted out of
/// order, so a summary can have several ranges.
pub(crate) const SUMMARY_RANGES_MAX: usize = 64;

/// Maximum number of receivers that an origin sends to directly. Beyond it, the relay tree is used.
///
/// Up to this number, sending one ciphertext with batched system calls is cheap.
pub const DIRECT_RECEIVERS_MAX: usize = 64;
/// Fan-out of the relay tree.
pub(crate) const TREE_WAYS: usize = 32;
/// Maximum depth of the relay tree. 32^4 exceeds the size of any mesh.
pub(crate) const TREE_LEVELS_MAX: u8 = 4;
/// Maximum number of batches waiting to be relayed. At the limit, the oldest is dropped and its
/// receivers pull it.
pub(crate) const RELAY_QUEUE_MAX: usize = 4_096;

/// Initial send window, in bytes.
pub(crate) const WINDOW_BYTES_START: usize = 512 * 1024;
/// Minimum send window, in bytes. At a few thousand unbatched records per second, it lasts until a
/// silent receiver is marked as lagging, so a crash does not block publishers.
pub(crate) const WINDOW_BYTES_MIN: usize = 256 * 1024;
/// Maximum send window, in bytes. A larger window only adds latency.
pub(crate) const WINDOW_BYTES_MAX: usize = 4 * 1024 * 1024;
/// How long a receiver can make no progress before the send window stops waiting for it.
pub(crate) const LAGGING_AFTER: Duration = Duration::from_secs(1);

/// Maximum bytes of a stream received before an acknowledgement is sent.
pub(crate) const ACK_BYTES: usize = 32 * 1024;
/// Maximum delay before received records are acknowledged. A sender that is waiting asks sooner.
pub(crate) const ACK_DELAY: Duration = Duration::from_millis(100);

/// Delays after which an idle sender repeats its head, so that receivers detect tail loss.
///
/// The first, plus the wait for reordered packets, must stay within 25 ms: the time allowed for
/// repairing a loss, besides two round trips.
pub(crate) const BEACON_DELAYS: [Duration; 3] =
    [Duration::from_millis(15), Duration::from_millis(35), Duration::from_millis(125)];

/// Maximum number of ranges in a pull. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const PULL_RANGES_MAX: usize = 14;
/// Maximum bytes requested by one pull. Fits in Linux's default socket buffers.
pub(crate) const PULL_BYTES_MAX: usize = 128 * 1024;
/// Minimum time before a gap is treated as loss rather than reordering.
pub(crate) const REORDER_MIN: Duration = Duration::from_millis(1);
/// Maximum time before a gap is treated as loss, so that a slow peer cannot delay repair further.
pub(crate) const REORDER_MAX: Duration = Duration::from_millis(10);
/// Minimum timeout before a pull is retried. After [`PULLS_LOST_BY_CHANCE`] unanswered pulls, it
/// doubles with each attempt, up to [`PULL_TIMEOUT_MAX`].
pub(crate) const PULL_TIMEOUT_MIN: Duration = Duration::from_millis(5);
/// Number of consecutive unanswered pulls before backoff begins.
///
/// At 20% packet loss, one pull in three fails, and six fail in a row about one time in 400.
/// Records lost in the meantime wait for the same response.
pub(crate) const PULLS_LOST_BY_CHANCE: u32 = 6;
/// Maximum interval between pulls for one gap.
pub(crate) const PULL_TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// Number of peers that must report a range as evicted before it is flushed, or all live peers if
/// there are fewer.
pub(crate) const GONE_WITNESSES: usize = 3;
/// Maximum number of evicted ranges, and of absent ranges, in a pull response. Later ranges are
/// requested again.
pub(crate) const PULLED_RANGES_MAX: usize = 2;
/// Space for a summary's namespaces in a packet of [`PACKET_BYTES_LEAST`] with
/// [`PULLED_RANGES_MAX`] ranges of each kind, in bytes. Fits 6 or 7 namespaces with their shards,
/// or about 20 without.
pub(crate) const SUMMARY_WIRE_BYTES_LEAST: usize = 280;
/// Space for a summary's namespaces in a packet of [`PACKET_BYTES_SAFE`], in bytes. Fits 20 to 27
/// namespaces with their shards, or as many as a summary holds without.
pub(crate) const SUMMARY_WIRE_BYTES_MAX: usize = 936;
/// Period over which the parts of a flush are spread in random order, to avoid a cache stampede.
pub(crate) const FLUSH_SPREAD: Duration = Duration::from_millis(250);
/// Number of parts in a full flush.
pub(crate) const FLUSH_PARTS: usize = 16;

/// Maximum number of recently requested batches tracked to suppress duplicate retransmissions.
/// Beyond it, each requester is served separately.
pub(crate) const SUPPRESSION_BATCHES_MAX: usize = 1_024;

/// Maximum number of batches and messages waiting for the driver.
///
/// At the limit, new batches are left to be pulled later and other messages are rejected, so a slow
/// driver neither blocks the socket nor loses records.
pub(crate) const OUTPUTS_MAX: usize = 16_384;
/// Maximum size of the outputs waiting for the driver, in bytes. Enforced like [`OUTPUTS_MAX`],
/// which alone would allow 24 MiB of packet-size batches but 1 GiB of maximum-size ones.
pub(crate) const OUTPUT_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Capacity that an empty queue retains. Memory that a burst used beyond it is released.
pub const QUEUE_KEPT: usize = 256;
/// How long a joining peer's first record waits for members to acknowledge its stream. A member
/// that takes longer is about to be declared down, or will discover the stream from its heads.
pub(crate) const INTRODUCTION_PATIENCE: Duration = Duration::from_secs(2);

/// Maximum number of heads in a section. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const HEADS_MAX: usize = 14;
/// Number of buckets in a digest. With 1,000 origins, each differing bucket needs only a few
/// packets of heads.
pub(crate) const DIGEST_BUCKETS: usize = 16;
/// Interval between digest requests to a random peer while records are being published.
pub(crate) const DIGEST_BUSY: Duration = Duration::from_millis(200);
/// Interval between digest requests while the mesh is idle.
pub(crate) const DIGEST_IDLE: Duration = Duration::from_secs(1);

/// The lifetime of a request for full keys. At least half of it remains when its consumer stops,
/// which is as long as the repair log keeps records for that consumer's return.
pub const KEY_REQUEST_LIFETIME: Duration = Duration::from_secs(2 * 60 * 60);
/// Maximum number of namespaces with a request for full keys. A joining peer copies all of them.
pub const KEY_REQUESTS_MAX: usize = 256;

/// Maximum number of parts into which streams are divided for freshness proofs. With 1,000 peers,
/// listing one differing part takes four packets.
pub(crate) const PROOF_PARTS_MAX: usize = 16;
/// Maximum number of streams in a listing. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const LISTING_ENTRIES_MAX: usize = 19;
/// Maximum number of streams listed with one reply. At 24 bytes each, a response is at most 50 KiB.
/// Parts that do not fit are listed in a later response.
pub(crate) const LISTED_MAX: usize = 2_048;
/// Maximum number of outstanding freshness queries. At the limit, the oldest is dropped. An
/// aggregator sends about 80 per second with 1,000 peers, and over 500 at once in the largest mesh.
pub(crate) const QUERIES_MAX: usize = 1_024;
/// Maximum number of listed streams buffered for all outstanding queries. Beyond it, listings are
/// discarded and the query is repeated.
pub(crate) const LISTED_HELD_MAX: usize = 4 * 16_384;
/// Maximum number of proofs per stream that wait for their head to be applied.
pub(crate) const PROOFS_WAITING_MAX: usize = 4;

/// Maximum number of queued responses and control sections. At the limit, requests are rejected and
/// counted, and the requester retries.
pub(crate) const CONTROL_QUEUE_MAX: usize = 8_192;
/// Maximum size of a directory section, in bytes. Fits in [`PACKET_BYTES_LEAST`].
pub(crate) const DIRECTORY_BYTES_MAX: usize = 464;

/// Size of a service message that any path carries, in bytes. Fits in [`PACKET_BYTES_LEAST`].
pub const SERVICE_BYTES_MIN: usize = 464;

/// Maximum number of keys in a keyring: the current key, the next, and two older ones.
pub(crate) const KEYS_MAX: usize = 4;
/// Maximum number of verified senders: the member limit, or 1,000 peers restarting eight times in
/// an hour.
///
/// At the limit, the sender that has been silent longest becomes unverified. With a 1 KiB replay
/// bitmap per busy sender and 1 KiB of cipher state per key, this takes at most 40 MiB.
pub(crate) const SENDERS_MAX: usize = 8_192;
/// Maximum number of source addresses per sender, for hosts with several interfaces.
pub(crate) const SENDER_ADDRESSES_MAX: usize = 4;
/// Maximum number of unverified senders whose ciphers are cached. At the limit, the oldest is
/// evicted, and its next packet costs a key derivation.
pub(crate) const STRANGERS_MAX: usize = 256;

/// Interval between probes of a path for [`PACKET_BYTES_MAX`].
pub(crate) const MTU_PROBE_EVERY: Duration = Duration::from_secs(600);
/// Number of other live members above which each path is probed only once, and packets are limited
/// to [`PACKET_BYTES_SAFE`].
///
/// At this size, a peer sends and answers one probe every 1.2 s. That is 1.3 kB/s, half as much as
/// its other idle traffic. The cost grows with the mesh, and saves only one packet in five under
/// load.
pub(crate) const MTU_PROBED_MEMBERS_MAX: usize = 512;
/// Interval between the first probes of different paths. A mesh of 512 is probed in five seconds.
pub(crate) const MTU_PROBE_SPACING: Duration = Duration::from_millis(10);
/// Interval between attempts in one round of probes. With [`MTU_PROBE_TRIES`], a round outlasts a
/// trip around the world, and detects a small MTU in a third of a second.
pub(crate) const MTU_PROBE_RETRY: Duration = Duration::from_millis(50);
/// Number of attempts before the largest acknowledged size is taken as the path MTU. At 20% packet
/// loss, one round in 500 underestimates it.
pub(crate) const MTU_PROBE_TRIES: u8 = 6;
/// Initial delay after a round in which normal-size packets failed, since the receiver may have
/// been silent or the path may recover. It doubles each time, up to [`MTU_PROBE_EVERY`].
pub(crate) const MTU_REST_MIN: Duration = Duration::from_secs(1);
/// Maximum delay between rounds while even [`PACKET_BYTES_LEAST`] fails and records are waiting.
pub(crate) const MTU_REST_BLOCKED_MAX: Duration = Duration::from_secs(8);
/// How long suspected MTU problems are ignored after a round. A lossy path raises them constantly,
/// and this limits its probes to 6 kB/s.
pub(crate) const MTU_DOUBT_PAUSE: Duration = Duration::from_millis(250);
/// Size of the smallest probe, in bytes. Any path that carries membership traffic carries it.
pub(crate) const PROBE_BYTES_LEAST: usize = 80;

const _: () =
    assert!(WINDOW_BYTES_MIN < WINDOW_BYTES_START && WINDOW_BYTES_START < WINDOW_BYTES_MAX);
const _: () = assert!(AWAY_MAX.as_secs() * 2 <= LOST_MEMBER_AGE.as_secs());
const _: () = assert!(PRESUMED_AFTER.as_secs() < FORGOTTEN_AGE.as_secs());
const _: () = assert!(MARKERS_COPIED_MAX <= MARKERS_MAX && MARKERS_MAX < FORGOTTEN_MAX);
const _: () = assert!(LOG_BYTES_MIN >= 2 * WINDOW_BYTES_START);
const _: () = assert!(BATCH_BYTES_MAX > KEY_BYTES_MAX);
const _: () = assert!(BATCH_BYTES_MAX >= GROUP_BYTES_MAX + 8 * GROUP_KEYS_MAX + 512);
const _: () = assert!(BATCH_RECORDS_MAX >= GROUP_KEYS_MAX);
const _: () = assert!(PACKET_BYTES_LEAST.is_multiple_of(8) && PACKET_BYTES_LEAST + 28 <= 576);
const _: () = assert!(PULL_BYTES_MAX > BATCH_BYTES_MAX);
