//! Size, concurrency and time limits of the admin interface, with the reason for each value.

use std::time::Duration;

use weft_proto::limits::KEY_BYTES_MAX;
use weft_proto::wire::value::{VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX};

/// Maximum number of open connections. A further connection evicts the least recently served one.
/// Operators' tools open only a few, and each costs tens of kilobytes.
pub(super) const CONNECTIONS_MAX: usize = 128;

/// A connection's socket is duplicated, to detect that its client has given up.
pub(super) const DESCRIPTORS_PER_CONNECTION: usize = 2;

/// Maximum number of streams of client caches, one for each worker process of a large host; further
/// requests get 503. They count neither as connections nor as requests in flight.
pub(super) const CACHE_STREAMS_MAX: usize = 512;

/// The open files that those streams need.
#[cfg(feature = "cli")]
pub(crate) const CACHE_STREAM_DESCRIPTORS: usize = CACHE_STREAMS_MAX * DESCRIPTORS_PER_CONNECTION;

/// The memory for the intents of all client processes: about 45,000 writes of one key, or one of
/// 100,000 short keys. A further write is put in doubt at once.
pub(super) const INTENT_BYTES_MAX: usize = 64 << 20;

/// Maximum length of the ID that a client process chooses. Fits a UUID.
pub(super) const CLIENT_ID_BYTES_MAX: usize = 64;

/// Maximum number of authenticated requests in flight; further requests get 503. Their connections
/// cannot be evicted, so some slots must remain for unauthenticated clients such as health checks.
pub(super) const AUTHENTICATED_REQUESTS_MAX: usize = 96;

/// Maximum number of requests in flight of all dashboard sessions together; further requests get
/// 503. They have their own slots, so that they cannot lock an operator out.
pub(super) const SESSION_REQUESTS_MAX: usize = 24;

/// Maximum number of event streams of sessions, and separately of anonymous clients; further
/// requests get 503. Each visible dashboard has one, and needs a free slot for its other requests.
pub(super) const VIEWER_STREAMS_MAX: usize = 16;
const _: () = assert!(VIEWER_STREAMS_MAX < SESSION_REQUESTS_MAX);

/// Lifetime of a sign-in code: enough to open a link, which is then useless to later readers.
pub(super) const CODE_LIFETIME: Duration = Duration::from_secs(60);

/// Maximum number of unused sign-in codes. A further code replaces the oldest.
pub(super) const CODES_MAX: usize = 16;

/// Lifetime of a dashboard session, which covers a shift.
pub(super) const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3_600);

/// Maximum number of dashboard sessions. A further one ends the oldest, which is usually that of a
/// closed tab.
pub(super) const SESSIONS_MAX: usize = 64;

/// Maximum size of a request body on a public route, so that anonymous clients cannot make the
/// agent buffer megabytes on each connection.
pub(super) const PUBLIC_BODY_BYTES_MAX: usize = 1024;

/// Maximum number of open watch streams; further requests get 503. Lower than
/// [`AUTHENTICATED_REQUESTS_MAX`], so that watchers cannot lock an operator out.
pub(super) const WATCHES_MAX: usize = 32;
const _: () = assert!(WATCHES_MAX < AUTHENTICATED_REQUESTS_MAX);

/// Maximum number of requests waiting for locks, other regions or consistency tokens; further
/// requests get 503. Even together with watch streams, they cannot lock an operator out.
pub(super) const WAITS_MAX: usize = 48;
const _: () = assert!(WAITS_MAX + WATCHES_MAX < AUTHENTICATED_REQUESTS_MAX);

/// Maximum number of open fleet streams; further requests get 503. Half of them remain for
/// operators when sessions and anonymous clients have reached their limits.
pub(super) const FLEET_STREAMS_MAX: usize = 4 * VIEWER_STREAMS_MAX;

/// Maximum number of concurrent samples of invalidated keys, each of which decodes every batch.
/// Separate from [`WATCHES_MAX`], so that dashboard sessions cannot displace watchers.
pub(super) const SAMPLES_MAX: usize = 4;

/// How long a request for the fleet document waits for every member to be asked. This is enough
/// for about 150 members.
pub(super) const FLEET_SETTLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest wait for a lock or other regions, in addition to [`REQUEST_TIMEOUT`]. Clients that
/// need longer repeat the request.
pub(super) const WAIT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Maximum size of the request line and headers. Fits the longest URI, the longest cursor and
/// ordinary headers.
pub(crate) const HEAD_BYTES_MAX: usize = 96 * 1024;
const _: () = assert!(HEAD_BYTES_MAX >= URI_BYTES_MAX + CURSOR_BYTES_MAX + 4 * 1024);

/// Maximum size of a connection's read buffer, which grows on demand and must hold the request
/// head.
pub(super) const READ_BUFFER_BYTES_MAX: usize = 104 * 1024;
const _: () = assert!(READ_BUFFER_BYTES_MAX > HEAD_BYTES_MAX);

/// Maximum length of the path and query. Fits the longest key in hexadecimal and the other
/// parameters. The `http` crate limits a whole URL, including its host, to 65,534 bytes.
pub(crate) const URI_BYTES_MAX: usize = 65_200;
const _: () = assert!(URI_BYTES_MAX >= 2 * VALUE_KEY_BYTES_MAX + 1024);

/// Maximum number of headers in a request. Browsers send about 20.
pub(super) const HEADERS_MAX: usize = 64;

/// Maximum size of a request body. The longest key fits even if every byte is escaped as `\u00XX`,
/// and so does the largest value in hexadecimal.
pub(crate) const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;
const _: () = assert!(BODY_BYTES_MAX > 6 * KEY_BYTES_MAX + 2 * VALUE_BYTES_MAX + 1024);

/// The part of a rejected body that is read, without being stored, so that the client receives the
/// error. Covers bodies that exceed the limit by mistake; a larger one closes the connection.
pub(super) const DISCARDED_BYTES_MAX: u64 = 4 * BODY_BYTES_MAX as u64;

/// Longer error messages are abridged, because they can quote the request.
pub(super) const MESSAGE_BYTES_MAX: usize = 2 * 1024;

/// Maximum number of keys in one request. The command-line client splits longer lists.
pub(crate) const INVALIDATE_KEYS_MAX: usize = 10_000;

/// Maximum length of any list or object in a request body. Routes have lower limits of their own.
pub(super) const LIST_ITEMS_MAX: usize = 65_536;
const _: () = assert!(LIST_ITEMS_MAX > INVALIDATE_KEYS_MAX);

/// Maximum length of a list of objects. Only strong transactions and intents have such lists.
pub(super) const LIST_OBJECTS_MAX: usize = 128;
#[cfg(feature = "strong")]
const _: () = assert!(LIST_OBJECTS_MAX == weft::strong::limits::TXN_OPS_MAX);

/// Timeout for receiving the request head, which is also the idle timeout of a connection.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for receiving the request body and starting the response.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a response from the mesh event loop. The loop runs thousands of iterations per
/// second, so one that takes this long is stuck.
pub(super) const LOOP_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum age of the cached state that health checks report. They are public and not rate-limited,
/// and each refresh of a large mesh costs the event loop a sizeable fraction of a millisecond.
pub(super) const HEALTH_AGE_MAX: Duration = Duration::from_millis(50);

/// How long a publish waits for queue capacity before it fails with 503. Shorter than
/// [`REQUEST_TIMEOUT`], so that the response can report how much was published.
pub(super) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(3);
const _: () = assert!(PUBLISH_TIMEOUT.as_millis() < REQUEST_TIMEOUT.as_millis());

/// How long an acknowledged invalidation may wait for queue capacity, and then again for
/// acknowledgements. Both waits plus [`PUBLISH_TIMEOUT`] are shorter than [`REQUEST_TIMEOUT`].
pub(crate) const ACK_TIMEOUT_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(
    PUBLISH_TIMEOUT.as_millis() + 2 * ACK_TIMEOUT_MAX.as_millis() < REQUEST_TIMEOUT.as_millis()
);

/// A client is disconnected if a write to it makes no progress for this long.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request waits for this peer to reach a consistency token, which may be forged. A lost
/// record is normally repaired well within this time.
pub(super) const TOKEN_TIMEOUT: Duration = Duration::from_secs(2);

/// A peer with an older horizon may be missing invalidations, so browsers and client caches must not
/// rely on it. This is well above the time that it takes to detect a crashed member.
pub(super) const HORIZON_AGE_MAX: Duration = Duration::from_secs(30);

/// Interval between keepalive events on an idle watch stream.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Maximum length of a watch cursor, reached at about 1,000 streams. A longer one is omitted
/// because it must fit into [`HEAD_BYTES_MAX`]; a client that reconnects then starts over.
pub(super) const CURSOR_BYTES_MAX: usize = 24 * 1024;
const _: () = assert!(CURSOR_BYTES_MAX < URI_BYTES_MAX);

/// Maximum size of a message from a WebSocket client. Such messages are ignored.
pub(super) const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 4 * 1024;

/// Target size of a chunk of events. Larger chunks would only delay their first event.
pub(super) const WATCH_CHUNK_BYTES: usize = 16 * 1024;

/// Delay after a failed `accept`, for example when file descriptors are exhausted.
pub(super) const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
