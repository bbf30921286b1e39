//! Logs and metrics of the agent process.
//!
//! Metric values come from the mesh and the operating system. This module only selects and formats
//! them, and opens no port.

#[cfg(feature = "cli")]
pub(crate) mod journald;
#[cfg(feature = "cli")]
pub(crate) mod logs;
pub(crate) mod namespace_cap;
pub(crate) mod peer;
pub(crate) mod process;
pub(crate) mod prometheus;

use weft::status::{Family, MetricKind};

/// Returns a gauge with one sample and no labels.
fn gauge(name: &'static str, help: &'static str, value: f64) -> Family {
    let samples = vec![(Vec::new(), value)];
    Family { name, help, kind: MetricKind::Gauge, samples, times: Vec::new() }
}
