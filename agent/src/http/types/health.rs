//! JSON types of the health checks.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft::Health;
use weft::status::Finding;

/// The response to `GET /health`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct VerdictDocument {
    pub(crate) schema: u32,
    #[cfg_attr(test, schemars(with = "super::library::Health"))]
    pub(crate) status: Health,
    /// The codes of the findings.
    pub(crate) codes: BTreeSet<String>,
    /// Omitted for a client that may not read the status. The most severe first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "Option<Vec<super::library::Finding>>"))]
    pub(crate) findings: Option<Vec<Finding>>,
}

/// The response to `GET /livez` and `GET /readyz`.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct HealthDocument {
    pub(crate) schema: u32,
    pub(crate) ok: bool,
    pub(crate) gates: Vec<Gate>,
    /// Problems that do not affect readiness: isolation and unsaved data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
}

/// The result of one health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(crate) struct Gate {
    pub(crate) name: String,
    pub(crate) open: bool,
    /// The reason, if the check fails.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub(crate) reason: Option<String>,
}

impl From<weft::mesh::Gate> for Gate {
    fn from(gate: weft::mesh::Gate) -> Self {
        Self { name: gate.name.to_owned(), open: gate.open, reason: gate.reason }
    }
}

impl Gate {
    pub(crate) fn new(name: &str, open: bool, reason: &str) -> Self {
        Self { name: name.to_owned(), open, reason: (!open).then(|| reason.to_owned()) }
    }
}
