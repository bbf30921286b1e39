//! The wait until another peer has the intent of a write or guard.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use thiserror::Error;
use tokio::task::unconstrained;
use weft_cache::sync::woken;

use super::acks::{AckError, Acks, Missing};
use crate::bugs::StalenessBug;
use crate::log;
use crate::mailbox::Intent;
use crate::registry::Registry;

/// An error returned by [`Write::announce`](crate::Write::announce). The write stays open.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum AnnounceError {
    /// No peer acknowledged the write's intent. If the caller commits anyway and dies before the
    /// write ends, other peers may keep the old value.
    #[error("no peer acknowledged the announcement of a write: {0}")]
    Unacknowledged(AckError),
}

/// Whether a call waits although no peer has responded since an earlier wait timed out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum SilentPeers {
    Skip,
    Await,
}

/// Starts to wait for one acknowledgement of `intent`, for a second at most. A peer that knows no
/// other succeeds at once. Failures are counted and logged.
pub(crate) fn acknowledged(
    registry: &Arc<Registry>,
    intent: Option<&Intent>,
    silent_peers: SilentPeers,
) -> impl Future<Output = Result<(), AnnounceError>> + Send + Sync + use<> {
    let mailbox = registry.mailbox();
    let members = mailbox.members.load();
    let too_few = AckError::TooFewPeers { wanted: 1, live: 0 };
    let wait = if members.iter().all(|member| member.is_own) {
        // A peer that has never met another may be the first, or may be cut off from its seeds.
        let discovered = registry.discovered.load();
        if discovered.last_met_at.is_none() && !discovered.silent_seeds.is_empty() {
            count_failure(registry, &too_few);
        }
        Ok(None)
    } else if !members.iter().any(|member| member.can_ack) {
        Err(too_few)
    } else if silent_peers == SilentPeers::Skip && mailbox.intents.is_unanswered.load(Relaxed) {
        Err(AckError::Unconfirmed { acks: Acks::default(), missing: Vec::new() })
    } else if StalenessBug::AnnouncesWithoutAck.is_injected() {
        Ok(None)
    } else {
        intent.map(|intent| Some(intent.wait())).ok_or(AckError::Interrupted)
    };
    let registry = Arc::clone(registry);
    async move {
        let error = match wait {
            Ok(None) => return Ok(()),
            // A blocking call in a Tokio task never yields, so a spent budget would not be renewed.
            Ok(Some(outcome)) => match woken(unconstrained(outcome)).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(silent)) => {
                    let missing = |peer| Missing { peer, is_live: true, is_link_cut: false };
                    let missing = silent.into_iter().map(missing).collect();
                    AckError::Unconfirmed { acks: Acks::default(), missing }
                }
                Err(_) => AckError::Interrupted,
            },
            Err(error) => error,
        };
        count_failure(&registry, &error);
        Err(AnnounceError::Unacknowledged(error))
    }
}

fn count_failure(registry: &Registry, error: &AckError) {
    let failures = registry.mailbox().intents.failures.fetch_add(1, Relaxed) + 1;
    if failures.is_power_of_two() {
        let error = error.clone();
        log::warn!(
            %error,
            failures,
            "no peer acknowledged the intent of a write; if this process dies during such a write, \
             other caches may keep the old value until it expires"
        );
    }
}
