//! The admin interface: a small HTTP/1.1 server for operators and their tools.
//!
//! [`routes`] has the route table and the handlers; `docs/reference/http-api.md` is the reference.
//! The JSON schema has its own structs ([`types`]), so library types can change without breaking
//! scripts. Every routed request first passes [`guard`], which rejects cross-origin requests and
//! checks authorisation. Changes need the bearer token or a trusted local user ([`listen`]). The
//! dashboard ([`assets`]) uses read-only [`sessions`]. All sizes and waits are bounded
//! ([`limits`]). Handlers use a [`Mesh`](weft::Mesh) handle ([`state`]) and never access the event
//! loop directly.

mod assets;
mod body;
mod browser_events;
mod causal;
mod client_caches;
mod commits;
mod confirmation;
mod consumers;
mod disconnect;
mod doctor;
mod error;
mod fleet;
#[cfg(feature = "cli")]
mod fuzz;
mod guard;
mod json_lists;
mod limits;
mod listen;
mod local_socket;
mod origin;
mod params;
mod replicas;
mod routes;
mod serve;
mod sessions;
mod state;
mod stream;
mod token;
pub(crate) mod types;
mod write_timeout;

#[cfg(test)]
mod tests;

pub use self::browser_events::Subject;
pub(crate) use self::browser_events::{EventStream, refusal};
pub(crate) use self::commits::announce_commit;
#[cfg(all(feature = "cli", feature = "postgres"))]
pub(crate) use self::consumers::may_use;
#[cfg(feature = "cli")]
pub(crate) use self::disconnect::COMMAND_USER_AGENT;
pub(crate) use self::error::abridge;
#[cfg(feature = "cli")]
pub(crate) use self::fuzz::request_target;
#[cfg(feature = "cli")]
pub(crate) use self::limits::CACHE_STREAM_DESCRIPTORS;
pub(crate) use self::limits::{
    ACK_TIMEOUT_MAX, BODY_BYTES_MAX, HEAD_BYTES_MAX, INVALIDATE_KEYS_MAX, KEEPALIVE_INTERVAL,
    URI_BYTES_MAX,
};
pub(crate) use self::listen::Listeners;
#[cfg(feature = "cli")]
pub(crate) use self::local_socket::LocalSocket;
pub(crate) use self::origin::Origin;
pub(crate) use self::params::check_key_length;
pub(crate) use self::replicas::announce_replicas;
pub(crate) use self::routes::records::{LeaseRequest, MessageRequest};
pub(crate) use self::routes::{mountable_router, router};
pub(crate) use self::serve::serve;
#[cfg(feature = "brokers")]
pub(crate) use self::state::RunningSink;
pub(crate) use self::state::{Admin, Conflicts, Control, NamespaceSpec, Namespaces, ReloadError};
pub(crate) use self::token::BearerToken;
