//! The admin interface: a small HTTP/1.1 server on loopback for operators and their tools.
//!
//! | path | answer |
//! | --- | --- |
//! | `GET /v1/status` | this peer: streams, queue, socket, warnings |
//! | `GET /v1/members` | everyone this peer knows |
//! | `POST /v1/invalidate` | publishes invalidations: `{"namespace", "keys", "tags", ...}` |
//! | `GET /v1/acks` | who has applied a record by now: `boot` and `seq` |
//! | `GET /v1/keys`, `POST /v1/keys/add`, `use`, `drop` | the keys, and changing them |
//! | `POST /v1/forget` | stops waiting for a peer that is gone for good: `{"peer"}` |
//! | `GET /v1/regions`, `POST /v1/regions/pause`, `resync` | the other regions; takes in nothing from one, or doubts what came |
//! | `/v1/operations`, `GET /v1/why` | how far a write has come there; where it would go |
//! | `POST /v1/lease`, `/v1/publish` | keeps a lease alive or ends it; tells those who watch a key something |
//! | `GET /v1/watch` | records as they are applied: lines of JSON, server-sent events, or a WebSocket |
//! | `GET /v1/values`, `/v1/values/dump`, `POST /v1/values/set`, `delete` | values that the agent holds |
//! | `GET /metrics` | Prometheus text |
//! | `GET /livez`, `GET /readyz` | 200 or 503, with the gates listed |
//!
//! JSON has its own structs ([`types`]), so that internals can change without changing what
//! scripts read. Requests pass [`guard`] first: nothing that a web page could have sent gets in.
//! Every wait and every size has a limit ([`limits`]). Changes always want a token, or a user who
//! could change the agent anyway ([`listen`]). It holds a [`Mesh`](weft::Mesh) handle and never
//! touches the loop behind it.

mod error;
mod forget;
mod guard;
mod hex;
#[cfg(feature = "cli")]
mod hostile;
mod invalidate;
mod keys;
mod limits;
mod listen;
mod metrics;
mod operations;
mod read;
mod records;
mod regions;
mod router;
mod serve;
mod stream;
mod timed;
mod token;
pub(crate) mod types;
mod values;
mod watch;
pub(crate) mod watch_line;

#[cfg(test)]
mod tests;

pub(crate) use self::hex::{from_hex, to_hex};
#[cfg(feature = "cli")]
pub(crate) use self::hostile::any_request;
pub(crate) use self::limits::{
    ACK_TIMEOUT_MAX, INVALIDATE_BODY_BYTES_MAX, INVALIDATE_KEYS_MAX, KEEPALIVE_EVERY,
};
pub(crate) use self::listen::{Listeners, socket_name};
pub(crate) use self::records::{LeaseRequest, MessageRequest};
pub(crate) use self::router::{Admin, router};
pub(crate) use self::serve::serve;
pub(crate) use self::token::BearerToken;
pub(crate) use self::values::Namespaces;
