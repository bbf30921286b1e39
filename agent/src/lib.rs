//! The `weft` command and the admin HTTP interface for [`weft`] meshes.
//!
//! Weft keeps in-process caches coherent across a cluster. This crate provides:
//!
//! - The `weft` binary. `weft agent` runs a standalone peer; subcommands such as `weft status` and
//!   `weft invalidate` are clients of a peer's admin interface. Install it from a checkout with
//!   `cargo install --locked --path agent`.
//! - [`admin::router`] and [`admin::AdminInterface`], which serve the same interface from a service
//!   that embeds a mesh: the dashboard, status, Prometheus metrics, health checks, invalidation and
//!   watching.
//! - [`events::router`], which streams invalidations from a service to its users' browsers.
//!
//! The crate uses only the public API of [`weft`].
//!
//! # Example
//!
//! Serve the admin interface next to an embedded mesh:
//!
//! ```
//! use weft_agent::admin::AdminInterface;
//!
//! #[tokio::main(flavor = "current_thread")]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mesh = weft::Mesh::standalone("shop").start().await?;
//!
//!     // Port 0 picks a free port. The command-line clients default to 7980.
//!     let admin = AdminInterface::bind(&mesh, ([127, 0, 0, 1], 0), None).await?;
//!     println!("try: weft status --agent http://{}", admin.addr());
//!     tokio::spawn(admin.serve());
//!
//!     // Run the service here.
//!
//!     mesh.leave().await;
//!     Ok(())
//! }
//! ```
//!
//! See `docs/operations/deployment.md` for running agents and `docs/reference/http-api.md` for the
//! routes.
//!
//! # Feature flags
//!
//! - `cli` (default): the `weft` binary. A service that needs only [`admin`] or [`events`] should
//!   set `default-features = false`.
//! - `brokers` (default): Redis, NATS and Kafka as transports, and sinks.
//! - `strong` (default): the voter settings, the `/v1/strong` routes and their commands.

#![deny(unsafe_code)]

pub mod admin;
// Public only for the `weft` binary.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod cli;
#[cfg(feature = "cli")]
mod config;
pub mod events;
// Public only for the fuzzers and their tests.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod hostile;
#[cfg_attr(
    not(feature = "cli"),
    expect(dead_code, unused_imports, reason = "its clients are left out")
)]
mod http;
#[cfg(test)]
mod reference;
mod telemetry;
