//! Size, concurrency and time limits of the admin interface, with the reason for each value.

use std::time::Duration;

use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::wire::value::{VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX};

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

/// The longest wait for other regions, in addition to [`REQUEST_TIMEOUT`]. Clients that need longer
/// repeat the request.
pub(super) const WAIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Request line and headers together: the longest URI and cursor, and room for ordinary headers.
pub(crate) const HEAD_BYTES_MAX: usize = 96 * 1024;
const _: () = assert!(HEAD_BYTES_MAX >= URI_BYTES_MAX + CURSOR_BYTES_MAX + 4 * 1024);

/// A connection's read buffer, which grows on demand and must hold the request head.
pub(super) const READ_BUFFER_BYTES_MAX: usize = 104 * 1024;
const _: () = assert!(READ_BUFFER_BYTES_MAX > HEAD_BYTES_MAX);

/// Path and query: the longest key in hexadecimal, and the other parameters. The `http` crate
/// limits a whole URL, including its host, to 65,534 bytes.
pub(crate) const URI_BYTES_MAX: usize = 65_200;
const _: () = assert!(URI_BYTES_MAX >= 2 * VALUE_KEY_BYTES_MAX + 1024);

/// Headers in a request; browsers send about 20.
pub(super) const HEADERS_MAX: usize = 64;

/// A request body. The longest key fits even if every byte is escaped as `\u00XX`, and so does the
/// largest value in hexadecimal.
pub(crate) const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
const _: () = assert!(BODY_BYTES_MAX > 6 * KEY_BYTES_MAX + 2 * VALUE_BYTES_MAX + 1024);

/// The part of a rejected body that is read, without being stored, so that the client receives the
/// error. Covers bodies that exceed the limit by mistake; a larger one closes the connection.
pub(super) const DISCARDED_BYTES_MAX: u64 = 4 * BODY_BYTES_MAX as u64;

/// Longer error messages are abridged, because they can quote the request.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 * 1024;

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
