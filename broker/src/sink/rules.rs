//! The settings of a runner.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::bugs::Bug;
use super::target::SinkInfo;
use crate::BrokerError;

/// The response to a gap: a change whose keys are unknown, or that the sink cannot apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnGap {
    /// Reports the gap as a finding and continues. The target may keep stale entries.
    #[default]
    Alert,
    /// Deletes every key under the sink's prefix, which must not be empty.
    Clear,
}

impl FromStr for OnGap {
    type Err = BrokerError;

    fn from_str(text: &str) -> Result<Self, BrokerError> {
        match text {
            "alert" => Ok(Self::Alert),
            "clear" => Ok(Self::Clear),
            _ => Err(BrokerError::misconfigured(format_args!(
                "invalid `on_gap` {text:?}; use `alert` or `clear`"
            ))),
        }
    }
}

/// The validated settings of a runner.
#[derive(Clone, Debug)]
pub(super) struct Rules {
    pub(super) namespace: String,
    pub(super) sink: SinkInfo,
    pub(super) on_gap: OnGap,
    pub(super) second_delete: Option<Duration>,
    pub(super) directory: Option<PathBuf>,
    pub(super) bug: Option<Bug>,
}
