//! Tests of the PostgreSQL source, with real agents, a real server and caches without expiry.
//!
//! `scripts/test-full.sh sources` runs them. `POSTGRES_BIN` selects another version of PostgreSQL.

#[expect(dead_code, reason = "shared with the target `process`")]
#[path = "../process/agents.rs"]
mod agents;
#[cfg(target_os = "linux")]
#[expect(dead_code, reason = "only `agents` needs it")]
#[path = "../process/netns/mod.rs"]
mod netns;
#[expect(dead_code, reason = "shared with the target `process`")]
#[path = "../process/support.rs"]
mod support;

mod harness;

mod check;
mod convergence;
mod faults;
mod flushes;
mod followers;
mod harm;
mod log_decoding;
mod log_delays;
mod log_requirements;
mod migrations;
mod passwords;
mod queue;
mod released;
mod rows;
mod script;
mod standbys;
mod tls;
mod urls;
