//! Logs and metrics of the agent process.
//!
//! Metric values come from the mesh and from `/proc`. This module only formats them: it keeps no
//! state and opens no port.

#[cfg(feature = "cli")]
pub(crate) mod logs;
pub(crate) mod process;
pub(crate) mod prometheus;
