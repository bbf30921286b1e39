//! A Redis-protocol server whose databases are replicated over a Weft mesh.
//!
//! An application points an ordinary Redis client at a [`Server`] on its own host. Every server
//! keeps all data in memory and answers reads locally. One server, the leader, executes all writes
//! and replicates them asynchronously. `weft agent --resp ADDR` runs this server; use the crate to
//! embed it in another program.
//!
//! # Example
//!
//! ```no_run
//! use futures_util::future::try_join_all;
//! use weft::{Mesh, Raw};
//! use weft_resp::{Config, DATABASES, Listener, Server};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let listener = Listener::bind(&"127.0.0.1:6380".parse()?)?;
//! let mesh = Mesh::builder("shop").seed("127.0.0.1:7947").start().await?;
//! let mut config = Config::default();
//! config.max_memory = Some(256 << 20);
//! let server = Server::start(&mesh, config, vec![listener])?;
//!
//! // Each namespace can take seconds to synchronise, so open them concurrently.
//! let open = |index| mesh.replicated(&format!("redis{index}"), Raw).open();
//! let databases = try_join_all((0..DATABASES).map(open)).await?;
//! server.open(databases.try_into().expect("one replica per database")).await;
//!
//! // Run the program here. At shutdown, the server leaves first.
//! server.leave().await;
//! mesh.leave().await;
//! # Ok(()) }
//! ```
//!
//! # Concepts
//!
//! - **Databases.** Each of the 16 databases is a [replicated namespace](weft::Replicated). A Redis
//!   string is the value of the same key there, so Rust peers can read and write it.
//! - **Leader.** Leadership follows from mesh membership, without a quorum. While nothing fails,
//!   writes are linearizable and a server's clients read their own writes. Reads on other servers
//!   may lag. In a partition each side has a leader, so a lock can have two owners and one side's
//!   writes can be lost.
//! - **Strong databases.** With the feature `strong`, the mesh's Raft group stores the
//!   [`Config::strong_databases`]. Their commands are linearizable, and fail without a majority.
//! - **Limits.** [`Config`] bounds clients, buffers, scripts and data. The server's writes bypass
//!   the size limits of the namespaces, so set [`Config::max_memory`] to no more than those.
//! - **Access.** [`Users`] defines passwords and permissions. Connections are not encrypted.
//!
//! The crate uses only the public API of [`weft`], and needs no async runtime.

mod acl;
mod bugs;
mod command;
mod config;
mod engine;
#[doc(hidden)]
pub mod hostile;
mod keyspace;
mod leader;
mod protocol;
mod rdb;
mod script;
mod server;

pub use acl::{Users, UsersError};
#[doc(hidden)]
pub use command::Estimator;
pub use config::{Config, DATABASES, Events, Eviction, ParseSettingError};
pub use engine::Stats;
pub use server::{BindError, InvalidListen, Listen, Listener, Server, StartError};
