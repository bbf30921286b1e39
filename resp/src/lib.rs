//! A Redis-protocol server whose databases are replicated over a Weft mesh.

mod acl;
mod config;
#[doc(hidden)]
pub mod hostile;
mod protocol;

pub use acl::{Users, UsersError};
pub use config::{Config, DATABASES, Events, Eviction, ParseSettingError};
