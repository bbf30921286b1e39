//! The wait that follows an immediate write: for the peers of this region and for other regions.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use thiserror::Error;
use weft_proto::id::Label;

use super::strategy::Plan;
use crate::ops::{AckError, Acked};
use crate::registry::Registry;

/// An error returned when an [immediate](crate::Tier::Immediate) write was not confirmed in time.
///
/// **The source was changed.** Unless this peer has left the mesh, the local cache was updated too
/// and delivery continues, so do not repeat the write. Until it arrives, the peers and regions
/// listed here may return the old value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the source was changed, but other peers may still have the old value: {cause}")]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The peers of this region that did not acknowledge before the timeout.
    pub peers: Vec<String>,
    /// The other regions that had not applied the write before the timeout.
    pub regions: Vec<String>,
    /// A description of the failure. Both lists are empty if it was not a timeout.
    pub cause: String,
}

impl Unconfirmed {
    pub(crate) fn because(cause: impl ToString) -> Self {
        Self { peers: Vec::new(), regions: Vec::new(), cause: cause.to_string() }
    }
}

/// A wait that starts when it is first polled, and covers everything published until then.
pub(crate) type Confirmation = BoxFuture<'static, Result<(), Unconfirmed>>;

/// Creates the wait for other regions. The `region` module, which is a higher layer, supplies it.
pub(crate) type RegionWaiter = Box<dyn Fn(RegionWait) -> Confirmation + Send + Sync>;

/// The other regions that must apply a write.
#[cfg_attr(not(feature = "regions"), expect(dead_code, reason = "read by the `region` module"))]
pub(crate) struct RegionWait {
    pub(crate) namespace: String,
    /// The regions that receive the write, or `None` for all.
    pub(crate) scope: Option<Arc<[Label]>>,
    pub(crate) quorum: Option<usize>,
    pub(crate) timeout: Duration,
}

/// Returns a wait for the peers that `plan` requires and, concurrently, for `regions`.
pub(super) fn confirmation(
    registry: &Registry,
    plan: &Plan,
    timeout: Duration,
    regions: Option<Confirmation>,
) -> Confirmation {
    let quorum = plan.quorum;
    let acked: Acked<'static> = Acked::new(registry, quorum).total_timeout(timeout);
    let peers = async move {
        match acked.await {
            Ok(_) => Ok(()),
            // This is the only live peer of its region.
            Err(AckError::TooFewPeers { .. }) if quorum.is_none() => Ok(()),
            Err(error) => {
                let mut unconfirmed = Unconfirmed::because(&error);
                if let AckError::Unconfirmed { missing, .. } = error {
                    unconfirmed.peers = missing.into_iter().map(|missing| missing.peer).collect();
                }
                Err(unconfirmed)
            }
        }
    };
    let Some(regions) = regions else { return Box::pin(peers) };
    Box::pin(async move {
        match join(peers, regions).await {
            (Err(here), Err(there)) => Err(Unconfirmed {
                peers: here.peers,
                regions: there.regions,
                cause: format!("{}; {}", here.cause, there.cause),
            }),
            (here, there) => here.and(there),
        }
    })
}
