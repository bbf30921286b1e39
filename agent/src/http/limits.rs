//! Size, concurrency and time limits of the admin interface, with the reason for each value.

use std::time::Duration;

use weft_proto::limits::KEY_BYTES_MAX;

/// Connections served at once; for one more, the one that was served longest ago is closed.
/// Operators' tools open a few, and each costs tens of kilobytes.
pub(super) const CONNECTIONS_MAX: usize = 128;

/// Requests under way for those who have shown a secret; more get 503. Their connections are not
/// closed for others, so that some places have to be left for strangers: for health checks.
pub(super) const KNOWN_REQUESTS_MAX: usize = 96;

/// Watch streams open at once; more get 503. Below [`KNOWN_REQUESTS_MAX`], so that watchers can't
/// lock an operator out.
pub(super) const WATCHES_MAX: usize = 32;
const _: () = assert!(WATCHES_MAX < KNOWN_REQUESTS_MAX);

/// Requests that wait for other regions at once; more get 503. With the watchers they can't lock an operator out.
pub(super) const WAITS_MAX: usize = 48;
const _: () = assert!(WAITS_MAX + WATCHES_MAX < KNOWN_REQUESTS_MAX);

/// They have this long beside [`REQUEST_TIMEOUT`]; who needs more asks again.
pub(super) const WAIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Request line and headers together: the longest address and as much again.
pub(super) const HEAD_BYTES_MAX: usize = 56 * 1024;
const _: () = assert!(HEAD_BYTES_MAX >= 2 * URI_BYTES_MAX);

/// What a connection reads ahead; has to hold the head.
pub(super) const READ_BUFFER_BYTES_MAX: usize = 64 * 1024;
const _: () = assert!(READ_BUFFER_BYTES_MAX > HEAD_BYTES_MAX);

/// Path and query. A watch may filter by a key, which is percent-encoded here.
pub(super) const URI_BYTES_MAX: usize = 28 * 1024;

/// Headers in a request; browsers send about 20.
pub(super) const HEADERS_MAX: usize = 64;

/// Body of `POST /v1/invalidate`: a key of the greatest length fits even when each of its bytes
/// is escaped as `\u00XX`.
pub(crate) const INVALIDATE_BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
const _: () = assert!(INVALIDATE_BODY_BYTES_MAX > 6 * KEY_BYTES_MAX + 1024);

/// What is read of the body of a request that is refused for its head: most bodies are shorter, and
/// strangers can't have more memory than this each.
pub(super) const REFUSED_BODY_BYTES_MAX: usize = 16 * 1024;

/// Keys in one request; the client splits longer lists.
pub(crate) const INVALIDATE_KEYS_MAX: usize = 10_000;

/// A client has this long to send its headers, and an idle connection stays open this long.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// A request's body has to be there, and its answer found, within this.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The mesh's loop turns thousands of times a second; one that takes so long is stuck.
pub(super) const LOOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Health is told from what is younger than this: anybody may ask, as often as they like, and each view
/// of a large mesh costs its loop a good part of a millisecond.
pub(super) const HEALTH_AGE_MAX: Duration = Duration::from_millis(50);

/// A publish waits this long for room in the queue before it answers 503: shorter than
/// [`REQUEST_TIMEOUT`], so that the answer can say how much was done.
pub(super) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(PUBLISH_TIMEOUT.as_millis() < REQUEST_TIMEOUT.as_millis());

/// A client that wants to know who has applied an invalidation waits this long at most for room in the queue,
/// and as long for the others: with [`PUBLISH_TIMEOUT`], shorter than [`REQUEST_TIMEOUT`].
pub(crate) const ACK_TIMEOUT_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(
    PUBLISH_TIMEOUT.as_millis() + 2 * ACK_TIMEOUT_MAX.as_millis() < REQUEST_TIMEOUT.as_millis()
);

/// A client that reads nothing for this long while we have something for it is cut off.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// A silent watch stream says that it lives this often.
pub(crate) const KEEPALIVE_EVERY: Duration = Duration::from_secs(15);

/// A longer cursor is not told: it has to fit into [`HEAD_BYTES_MAX`], and there are some 1,000 streams then.
/// Readers that come back begin anew.
pub(super) const CURSOR_BYTES_MAX: usize = 24 * 1024;
const _: () = assert!(CURSOR_BYTES_MAX < URI_BYTES_MAX);

/// Bytes in a message of a WebSocket's client, which has nothing to say.
pub(super) const SOCKET_MESSAGE_BYTES_MAX: usize = 4 * 1024;

/// Bytes of events sent at once. Larger chunks would only delay the first event in them.
pub(super) const WATCH_CHUNK_BYTES: usize = 16 * 1024;

/// After a failed accept (no file descriptors left, say) the listener rests this long.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
