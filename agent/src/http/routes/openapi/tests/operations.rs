//! The description, types and example of every operation.
//!
//! A test sends the examples in this order, so a write precedes the read of its value.

use serde_json::{Map, Value};

use super::document::{Operation, get, post};
use crate::http::routes::operations::RulesQuery;
use crate::http::routes::records::{LeaseRequest, MessageRequest};
use crate::http::routes::{
    cache_events, consumers, doctor, events, invalidate, invalidated, regions, strong, values,
    watch,
};
use crate::http::types::strong::{
    AcquireRequest, GetResponse, GroupStatus, LockResponse, LockStateResponse, OwnerRequest,
    TxnRequest, TxnResponse, VotersRequest, VotersResponse,
};
use crate::http::types::trace::{InvalidatedDocument, TraceDocument, TraceRequest};
use crate::http::types::{
    self, AcksResponse, AddKeyRequest, AuditDocument, AuditRequest, CanaryDocument, CodeResponse,
    DeleteRequest, DoctorDocument, EmptyRequest, FleetDocument, ForgetRequest, ForgetResponse,
    HealthDocument, InvalidateRequest, InvalidateResponse, KeyIdRequest, KeysDocument,
    LeaveResponse, LinksDocument, LogLevelRequest, LogLevelResponse, Members, OperationRequest,
    OperationResponse, OperationsDocument, PauseRequest, RegionsDocument, ReloadResponse,
    ResyncRequest, RunRequest, SessionRequest, SessionResponse, SetAsideDocument, SetRequest,
    SiblingsResponse, SinkRequest, SinkResponse, SkipRequest, StatusDocument, ValueLine,
    ValueResponse, VerdictDocument, WatchLineWithCursor, WhyResponse, WriteResponse,
};

const EMBEDDED: &str = "The peer is embedded in a service, which controls its own process.";
const KEY_REFUSED: &str = "The change was refused. The error names any peers it would cut off.";
const NOT_REPLICATED: &str = "The peer does not replicate the namespace, or is not an agent.";
const NO_SINK: &str = "This agent does not have the sink.";
const SINK_NOT_RUNNING: &str = "The sink is not running on this agent, or the agent is busy.";

/// Lists the operations of one tag, each with its doc comment and operation ID.
macro_rules! describe {
    ($tag:literal; $($(#[doc = $line:literal])+ $id:ident: $operation:expr;)+) => {
        vec![$($operation.describe(stringify!($id), $tag, &[$($line),+])),+]
    };
}

pub(super) fn operations() -> Vec<Operation> {
    let groups = [
        invalidation(),
        replicated_values(),
        strong_mode(),
        raft_group(),
        monitoring(),
        diagnostics(),
        other_regions(),
        sinks(),
        cluster_keys(),
        administration(),
    ];
    groups.into_iter().flatten().collect()
}

fn invalidation() -> Vec<Operation> {
    describe! {
        "Invalidation";

        /// Invalidate cache entries.
        ///
        /// Give `namespace`, and either `all` or 1 to 10,000 keys, tags, prefixes and patterns. A
        /// request with `begin` or `end` needs neither, and the texts of its intents count towards
        /// that limit. The whole request is validated before anything is published, and retrying it
        /// is safe. A 503 means that the queue stayed full for 3 s. With `confirm`, it also means that
        /// the agent is cut off, or that no peer acknowledged within a second.
        ///
        /// If `acked` or `wait` fails because too few peers, zones or regions are live, or too many
        /// callers are waiting, the invalidations are still published. The error then has `published`.
        invalidate: post("/v1/invalidate")
            .body::<InvalidateRequest>(r#"{"namespace": "users", "keys": ["42"]}"#)
            .confirms::<InvalidateResponse>();

        /// List the acknowledgements of a record.
        ///
        /// The record must have been published by this agent. `missing` lists the live members that
        /// have not applied it, and `enough` is true if there are none.
        get_acks: get("/v1/acks")
            .query::<invalidate::AcksQuery>("boot=17&seq=5")
            .returns::<AcksResponse>()
            .error(503, "The record predates the agent's last restart, or the agent is busy.");

        /// Check whether a namespace is unused.
        ///
        /// The agent asks the members, for at most 250 ms. `unused` is false if one does not
        /// respond, or if a gateway, a sink, a browser or a watcher of this agent may consume the
        /// namespace. The agent remembers that result for 10 s.
        get_consumers: get("/v1/consumers")
            .query::<consumers::ConsumersQuery>("namespace=users")
            .returns::<types::ConsumersResponse>();

        /// Grant, renew or revoke a lease.
        ///
        /// Cache entries attached to a lease expire with it. Renew it after a third of its
        /// lifetime.
        set_lease: post("/v1/lease")
            .body::<LeaseRequest>(r#"{"namespace": "users", "name": "a", "lifetime_ms": 30000}"#)
            .returns::<InvalidateResponse>();

        /// Send a message to the watchers of a key.
        ///
        /// Give exactly one of `message` and `message_hex`. The key and the message together can
        /// have 65,534 bytes.
        publish: post("/v1/publish")
            .body::<MessageRequest>(r#"{"namespace": "orders", "key": "42", "message": "shipped"}"#)
            .returns::<InvalidateResponse>();

        /// Stream records as this peer applies them.
        ///
        /// Records arrive in sequence order for each origin, as lines of JSON, as server-sent
        /// events or, after a WebSocket upgrade, as text messages.
        ///
        /// Give at most one of `key`, `prefix` and `pattern`. These filters pass every record that
        /// might affect a matching key, including tag and cascade invalidations. With a
        /// `namespace`, `prefix` and `pattern` ask its writers to send full keys, but they cannot
        /// exclude a record that has only a hash.
        watch: get("/v1/watch")
            .query::<watch::WatchQuery>("namespace=users&key=42&after=0")
            .header("Last-Event-ID", "A cursor, which takes precedence over `after`.")
            .lines::<WatchLineWithCursor>()
            .media("text/event-stream");

        /// Stream invalidations to the caches of a client process.
        ///
        /// `docs/reference/client-protocol.md` defines the events. An agent serves 512 of these
        /// streams, or fewer if its limit on open files is below 1,536.
        stream_cache_events: get("/v1/caches/events")
            .query::<cache_events::CacheEventsQuery>("namespaces=users")
            .header("Last-Event-ID", "The ID of the event after which to resume.")
            .header("Weft-Client", "An ID of up to 64 bytes, whose intents the stream keeps open.")
            .media("text/event-stream");

        /// Stream invalidations to relay to browsers.
        ///
        /// `docs/guide/browser.md` defines the events. The stream names the keys of all users, so a
        /// backend must filter it before it reaches a browser. It counts as a watch.
        stream_events: get("/v1/events")
            .query::<events::EventsQuery>("namespace=users")
            .header("Last-Event-ID", "The ID of the event after which to resume.")
            .header("Weft-Token", "A consistency token, sent when resuming a stream.")
            .media("text/event-stream");
    }
}

fn replicated_values() -> Vec<Operation> {
    describe! {
        "Replicated values";

        /// Write a replicated value.
        ///
        /// A key and a value are required. A write does not begin after its request has timed out,
        /// but it may have begun just before. If its client disconnects, it is withdrawn once it has
        /// waited for about half a second.
        set_value: post("/v1/values/set")
            .body::<SetRequest>(r#"{"namespace": "carts", "key": "ann", "value": "3 apples"}"#)
            .confirms::<WriteResponse>()
            .error(404, NOT_REPLICATED)
            .error(409, "This agent has added 32 siblings. Read the key and use its new clock.")
            .error(507, "The namespace is full.");

        /// Read a value from the local replica.
        ///
        /// A missing key returns 200 with `"found": false`. In a causal namespace, the value is
        /// that of the newest sibling.
        get_value: get("/v1/values")
            .query::<values::GetQuery>("namespace=carts&key=ann")
            .returns::<ValueResponse>()
            .error(404, NOT_REPLICATED)
            .error(409, "The key has siblings that only the applications' resolver can merge.");

        /// List the concurrent values of a key.
        ///
        /// To resolve a conflict, merge the values and write the result with the response's `clock`
        /// as `after`. A namespace that is not causal gives 400.
        list_siblings: get("/v1/values/siblings")
            .query::<values::GetQuery>("namespace=carts&key=ann")
            .returns::<SiblingsResponse>()
            .error(404, NOT_REPLICATED);

        /// Stream the values of a namespace.
        dump_values: get("/v1/values/dump")
            .query::<values::DumpQuery>("namespace=carts")
            .lines::<ValueLine>()
            .error(404, NOT_REPLICATED);

        /// Delete replicated values.
        ///
        /// Give either keys (in `keys`, `keys_hex` or both), or `tag`, or `all`.
        delete_values: post("/v1/values/delete")
            .body::<DeleteRequest>(r#"{"namespace": "carts", "keys": ["ann"]}"#)
            .returns::<WriteResponse>()
            .error(404, NOT_REPLICATED);
    }
}

fn strong_mode() -> Vec<Operation> {
    describe! {
        "Strong mode";

        /// Run a transaction.
        ///
        /// Runs the operations in `then` if all comparisons in `when` hold, and otherwise those in
        /// `else`, as one strictly serializable transaction. An operation sees the effects of those
        /// before it.
        ///
        /// Each list has up to 128 elements, and a key has up to 1 KiB. Keys and values together,
        /// with the namespace counted for each key, have up to 512 KiB, and so do the results.
        run_transaction: post("/v1/strong/txn")
            .body::<TxnRequest>(r#"{"namespace": "config", "when": [{"key": "mode", "revision": 0}],
                "then": [{"op": "put", "key": "mode", "value": "fast"}]}"#)
            .returns::<TxnResponse>()
            .status::<TxnResponse>(409, "A comparison failed, and the `else` branch ran.");

        /// Read a linearizable value.
        get_strong_value: get("/v1/strong/values")
            .query::<strong::values::GetQuery>("namespace=config&key=mode")
            .returns::<GetResponse>();

        /// Open a session for exactly-once retries.
        ///
        /// Add `session` and `seq` to each transaction. After a 504 or a broken connection, repeat
        /// it unchanged on any agent until it has a result. Reuse sessions, because a group has at
        /// most 4,096.
        open_strong_session: post("/v1/strong/sessions")
            .body::<types::strong::SessionRequest>("{}")
            .returns::<types::strong::SessionResponse>();

        /// Take a lock or join its queue.
        ///
        /// An election is a lock whose `value` identifies the candidate. At the limit on waits, the
        /// response is sent without waiting. After a 504, repeat the request or release the owner.
        /// A request that applies later still expires with its time to live.
        acquire_lock: post("/v1/strong/locks/acquire")
            .body::<AcquireRequest>(r#"{"name": "backup", "wait_ms": 3000,
                "owner": "7c9e6679742540de944be07fc1f90ae7"}"#)
            .returns::<LockStateResponse>();

        /// Renew a holder or waiter.
        ///
        /// Restarts the time to live, then waits up to `wait_ms` for the grant. At the limit on
        /// waits, the response is sent without waiting.
        renew_lock: post("/v1/strong/locks/renew")
            .body::<OwnerRequest>(r#"{"owner": "7c9e6679742540de944be07fc1f90ae7"}"#)
            .returns::<LockStateResponse>();

        /// Wait for a lock without renewing.
        ///
        /// Requires a `wait_ms` of at least 1, and writes nothing. At the limit on waits, the
        /// status is 503.
        wait_for_lock: post("/v1/strong/locks/wait")
            .body::<OwnerRequest>(r#"{"wait_ms": 3000,
                "owner": "7c9e6679742540de944be07fc1f90ae7"}"#)
            .returns::<LockStateResponse>();

        /// Read or observe a lock.
        ///
        /// An observer can miss a holder that comes and goes between two requests.
        observe_lock: get("/v1/strong/locks")
            .query::<strong::locks::ObserveQuery>("name=backup")
            .returns::<LockResponse>();

        /// Release a lock or leave its queue.
        ///
        /// Takes no `wait_ms`, and returns the state before the release.
        release_lock: post("/v1/strong/locks/release")
            .body::<OwnerRequest>(r#"{"owner": "7c9e6679742540de944be07fc1f90ae7"}"#)
            .returns::<LockStateResponse>();
    }
}

fn raft_group() -> Vec<Operation> {
    describe! {
        "Strong mode";

        /// Get the state of the Raft group.
        ///
        /// Asks all voters, which takes a second if one is silent. The revision and the counts are
        /// those of the most advanced voter.
        get_group_status: get("/v1/strong/status").returns::<GroupStatus>();

        /// Download a backup.
        ///
        /// Returns a consistent, unencrypted copy of the group's state for `weft strong recover`.
        /// An agent holds it in memory and serves one download at a time, so a second request gets
        /// 503.
        download_backup: get("/v1/strong/backup")
            .query::<strong::group::BackupQuery>("")
            .media("application/octet-stream");

        /// Add, remove or replace a voter.
        ///
        /// A majority must be running before and after the change. After a 504, check the group's
        /// status.
        change_voters: post("/v1/strong/voters")
            .body::<VotersRequest>(r#"{"add": "a"}"#)
            .returns::<VotersResponse>()
            .error(409, "The voters cannot be changed in this way.");
    }
}

fn monitoring() -> Vec<Operation> {
    describe! {
        "Monitoring";

        /// Check liveness.
        ///
        /// The result may be up to 50 ms old.
        check_liveness: get("/livez")
            .returns::<HealthDocument>()
            .status::<HealthDocument>(503, "The event loop has failed, or was silent for 1 s.");

        /// Check readiness.
        ///
        /// The result may be up to 50 ms old. `docs/operations/deployment.md` explains the gates.
        check_readiness: get("/readyz")
            .returns::<HealthDocument>()
            .status::<HealthDocument>(503, "A readiness gate fails.");

        /// Get the health verdict.
        check_health: get("/health")
            .status::<VerdictDocument>(200, "The peer is healthy or degraded.")
            .status::<VerdictDocument>(503, "The peer is unhealthy.");

        /// Get Prometheus metrics.
        ///
        /// `docs/reference/metrics.md` lists them.
        get_metrics: get("/metrics").media("text/plain");

        /// Get the state of this peer.
        get_status: get("/v1/status").returns::<StatusDocument>();

        /// List the members.
        list_members: get("/v1/members").returns::<Members>();

        /// Get the state of all peers in this region.
        ///
        /// The first request takes just over a second, to measure rates. The agent asks each live
        /// member once a second, up to 60 members per second, and stops three seconds after the
        /// last request or stream. `null` means unknown. Times ending in `at_ms` are Unix
        /// milliseconds on this agent's clock.
        ///
        /// With `Accept: text/event-stream`, the response is a stream of `fleet` events with the
        /// same document, once a second and whenever a member's state changes. At most 64 streams
        /// can be open, of which viewers can use 32.
        get_fleet: get("/v1/fleet").returns::<FleetDocument>().media("text/event-stream");
    }
}

fn diagnostics() -> Vec<Operation> {
    describe! {
        "Diagnostics";

        /// Get one peer's view of the others.
        ///
        /// Concurrent requests share one run. Runs start at least 250 ms apart and take at most 9
        /// s.
        get_links: get("/v1/fleet/links")
            .query::<doctor::LinksQuery>("peer=a")
            .returns::<LinksDocument>()
            .error(404, "No member has this name.");

        /// Test delivery between peers.
        ///
        /// Each peer publishes a canary and waits 2 s for acknowledgements. Above 64 peers, only a
        /// sample publishes. Members that have left or been forgotten are omitted. Concurrent
        /// requests share one run. Runs start at least 250 ms apart and take at most 9 s.
        run_canary: post("/v1/fleet/canary").body::<RunRequest>("{}").returns::<CanaryDocument>();

        /// Sample the most-invalidated keys.
        ///
        /// Counts the records that this peer publishes or applies during the next second. Writes
        /// count as invalidations of their keys. Counts are exact for up to 1,024 different keys.
        /// An agent takes at most four samples at a time.
        sample_invalidations: get("/v1/fleet/invalidated")
            .query::<invalidated::InvalidatedQuery>("namespace=users")
            .returns::<InvalidatedDocument>();

        /// Run the checks of `weft doctor`.
        ///
        /// The status is 200 even if a check fails. Concurrent requests share one run. Runs start
        /// at least 250 ms apart and take at most 9 s.
        run_doctor: post("/v1/doctor")
            .body::<RunRequest>("{}")
            .returns::<DoctorDocument>()
            .error(503, "The agent is too overloaded to examine itself.");

        /// Trace one key on every peer.
        ///
        /// Installs or renews a filter on every peer of the region, and returns each peer's new
        /// events. Repeat the request to follow the key. A peer has at most 16 filters, each with
        /// the newest 256 events, and clients that trace the same key share one. A peer that does
        /// not answer within 2 s is reported as `silent`.
        trace_key: post("/v1/trace")
            .body::<TraceRequest>(r#"{"namespace": "users", "key": "42"}"#)
            .returns::<TraceDocument>();

        /// Start to compare the peers' values.
        ///
        /// The fields have the defaults and limits of `weft audit`.
        start_audit: post("/v1/audit")
            .body::<AuditRequest>(r#"{"namespaces": ["carts"], "sample": 1000}"#)
            .status::<AuditDocument>(202, "The audit has started.")
            .error(409, "This agent is already running an audit.");

        /// Get the latest audit.
        ///
        /// The response contains keys, but neither values nor digests.
        get_audit: get("/v1/audit").returns::<AuditDocument>();
    }
}

fn other_regions() -> Vec<Operation> {
    describe! {
        "Regions";

        /// List the other regions.
        list_regions: get("/v1/regions").returns::<RegionsDocument>();

        /// Explain which regions receive a key.
        explain_key: get("/v1/why")
            .query::<regions::WhyQuery>("namespace=users&key=42")
            .returns::<WhyResponse>();

        /// Track a write across regions.
        track_operation: post("/v1/operations")
            .body::<OperationRequest>(r#"{"wait": {"stage": "imported", "regions": ["us"]}}"#)
            .confirms::<OperationResponse>();

        /// Get statistics of cross-region waits.
        ///
        /// Covers this peer's waits since it started. The parameters override the configured health
        /// thresholds, which `GET /health` applies to the last five minutes only.
        get_operation_stats: get("/v1/operations")
            .query::<RulesQuery>("success_rate=0.95&pending=1000&latency_ms=5000")
            .returns::<OperationsDocument>();

        /// Resynchronise with a region.
        ///
        /// Flushes all forwarded namespaces in this region, and starts anti-entropy for replicated
        /// values in the background. Weft repairs known gaps without this call. A link that is down
        /// or paused gives 503.
        resync_region: post("/v1/regions/resync")
            .body::<ResyncRequest>(r#"{"region": "us"}"#)
            .returns::<RegionsDocument>();

        /// Pause or resume imports from a region.
        ///
        /// Imports resume where they stopped. A region without a link gives 400.
        pause_region: post("/v1/regions/pause")
            .body::<PauseRequest>(r#"{"region": "us", "paused": true}"#)
            .returns::<RegionsDocument>();
    }
}

fn sinks() -> Vec<Operation> {
    describe! {
        "Sinks";

        /// List the keys that a sink has set aside.
        list_sink_keys: post("/v1/sinks/list")
            .body::<SinkRequest>(r#"{"sink": "cdn"}"#)
            .returns::<SetAsideDocument>()
            .error(404, NO_SINK)
            .error(503, SINK_NOT_RUNNING);

        /// Retry a sink's set-aside keys.
        retry_sink_keys: post("/v1/sinks/retry")
            .body::<SinkRequest>(r#"{"sink": "cdn"}"#)
            .returns::<SinkResponse>()
            .error(404, NO_SINK)
            .error(503, SINK_NOT_RUNNING);

        /// Skip a sink's set-aside keys.
        ///
        /// Give either keys (in `keys`, `keys_hex` or both), or `all`.
        skip_sink_keys: post("/v1/sinks/skip")
            .body::<SkipRequest>(r#"{"sink": "cdn", "all": true}"#)
            .returns::<SinkResponse>()
            .error(404, NO_SINK)
            .error(503, SINK_NOT_RUNNING);

        /// Dismiss a sink's gaps and refusals.
        ///
        /// Ends the sink's `sink_gap` and `sink_refused` findings. If no peer runs the sink, any
        /// agent instead retires it, which deletes its saved state and ends `sink_no_candidate`.
        dismiss_sink_findings: post("/v1/sinks/dismiss")
            .body::<SinkRequest>(r#"{"sink": "cdn"}"#)
            .returns::<SinkResponse>()
            .error(404, NO_SINK)
            .error(503, SINK_NOT_RUNNING);
    }
}

fn cluster_keys() -> Vec<Operation> {
    describe! {
        "Cluster keys";

        /// List the IDs of the cluster keys.
        list_keys: get("/v1/keys").returns::<KeysDocument>();

        /// Accept another cluster key.
        ///
        /// The keyring holds up to four keys. The change affects only this peer, until it exits.
        add_key: post("/v1/keys/add")
            .body::<AddKeyRequest>(r#"{"key": "64 hexadecimal digits"}"#)
            .returns::<KeysDocument>()
            .error(409, "The change was refused, for example because the key is already present.");

        /// Encrypt with a cluster key.
        ///
        /// The change affects only this peer, until it exits.
        use_key: post("/v1/keys/use")
            .body::<KeyIdRequest>(r#"{"id": "127547f7"}"#)
            .returns::<KeysDocument>()
            .error(409, KEY_REFUSED);

        /// Stop accepting a cluster key.
        ///
        /// The change affects only this peer, until it exits.
        drop_key: post("/v1/keys/drop")
            .body::<KeyIdRequest>(r#"{"id": "127547f7"}"#)
            .returns::<KeysDocument>()
            .error(409, KEY_REFUSED);
    }
}

fn administration() -> Vec<Operation> {
    describe! {
        "Administration";

        /// Declare a failed peer permanently gone.
        ///
        /// The horizon of every peer stops waiting for it.
        forget_peer: post("/v1/forget")
            .body::<ForgetRequest>(r#"{"peer": "worker-7"}"#)
            .returns::<ForgetResponse>();

        /// Reload the configuration.
        reload: post("/v1/reload")
            .body::<EmptyRequest>("{}")
            .returns::<ReloadResponse>()
            .error(409, EMBEDDED)
            .error(422, "The configuration or the request is invalid. Nothing was changed.")
            .error(503, "The files could not be read within 4 s. Nothing was changed.");

        /// Get the log filter.
        get_log_level: get("/v1/log-level").returns::<LogLevelResponse>().error(409, EMBEDDED);

        /// Set the log filter.
        set_log_level: post("/v1/log-level")
            .body::<LogLevelRequest>(r#"{"filter": "debug"}"#)
            .returns::<LogLevelResponse>()
            .error(409, EMBEDDED);

        /// Leave the mesh and exit.
        ///
        /// Responds when the shutdown has ended, after at most 9 s. The shutdown continues if the
        /// client disconnects.
        leave: post("/v1/leave")
            .body::<EmptyRequest>("{}")
            .returns::<LeaveResponse>()
            .error(409, EMBEDDED);

        /// Create a dashboard sign-in code.
        ///
        /// The code works once, within 60 s.
        create_sign_in_code: post("/v1/sessions/codes").returns::<CodeResponse>();

        /// Exchange a code for a dashboard session.
        ///
        /// The session is valid on this agent, for 12 hours or until the agent restarts.
        open_session: post("/v1/sessions")
            .body::<SessionRequest>(r#"{"code": "5f0c8e1d9a7b4c3e8d2f6a1b0c9e7d44"}"#)
            .returns::<SessionResponse>()
            .error(401, "The code is unknown, used or expired.");

        /// Get the OpenAPI document.
        get_openapi: get("/v1/openapi.json").returns::<Map<String, Value>>();
    }
}
