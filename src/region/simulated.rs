//! The simulator's access to frames, their import and the election.

use tokio_util::codec::Decoder as _;

use super::frame::{Frame, Frames, codec};
use super::gaps::Gaps;
use super::import::{ImportError, Importer, Neighbour};
use super::progress::StatusQuery;
use super::{CarriedNamespaces, GatewayBuilder, Stage};
use crate::bugs::Bug;

/// Bugs that can be injected into the election of an importer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ElectionBug {
    /// Every gateway imports.
    ElectsAll,
    /// No gateway imports while a member is down.
    WaitsForDown,
}

impl GatewayBuilder {
    #[doc(hidden)]
    pub fn with_bug(mut self, bug: Option<ElectionBug>) -> Self {
        self.bugs.add(Bug::ElectsAll, bug == Some(ElectionBug::ElectsAll));
        self.bugs.add(Bug::WaitsForDown, bug == Some(ElectionBug::WaitsForDown));
        self
    }
}

/// Splits a buffer into individual frames, without their length prefixes.
pub(crate) fn split_frames(mut frames: Frames) -> impl Iterator<Item = Vec<u8>> {
    let mut codec = codec();
    std::iter::from_fn(move || codec.decode(&mut frames.0).ok().flatten().map(Vec::from))
}

/// Encodes a [`Frame::Freshness`] for the simulator.
pub(crate) fn freshness_frame(
    carried: &CarriedNamespaces,
    (echo_ns, age_ns): (u64, u64),
    region: Option<&str>,
) -> Frames {
    Frames::single(&Frame::Freshness {
        echo_ns,
        age_ns,
        region,
        fingerprint: carried.fingerprint(),
    })
    .expect("invariant: frame is within the size limit")
}

/// Encodes a [`Frame::StatusRequest`] for the simulator, which asks whether all preceding records
/// are applied.
pub(crate) fn status_request_frame() -> Frames {
    let (path, region, namespace, time_limit) = Default::default();
    let query = StatusQuery { path, region, namespace, stage: Stage::Applied, time_limit };
    Frames::single(&Frame::StatusRequest { id: 0, fingerprint: 0, query })
        .expect("invariant: frame is within the size limit")
}

/// Returns `true` if `frame` decodes as a [`Frame::StatusRequest`].
pub(crate) fn is_status_request(frame: &[u8]) -> bool {
    matches!(postcard::from_bytes(frame), Ok(Frame::StatusRequest { .. }))
}

impl Importer {
    /// Like [`import`](Self::import), but takes an encoded frame.
    pub(crate) async fn import_bytes(
        &self,
        from: &Neighbour,
        gaps: &Gaps,
        frame: &[u8],
    ) -> Result<usize, ImportError> {
        let frame = postcard::from_bytes(frame).expect("invariant: exporter produces valid frames");
        self.import(from, gaps, &frame).await
    }
}
