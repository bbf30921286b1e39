//! A Redis-protocol server whose databases are replicated over a Weft mesh.

mod acl;
mod command;
mod config;
mod engine;
#[doc(hidden)]
pub mod hostile;
mod keyspace;
mod leader;
mod protocol;
mod script;

pub use acl::{Users, UsersError};
pub use config::{Config, DATABASES, Events, Eviction, ParseSettingError};
pub use engine::Stats;
