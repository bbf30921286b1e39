//! Publishes a follower's invalidations within a deadline.

use std::time::Duration;

use tokio::time::timeout;
use weft::{AckError, Invalidate, Mesh, PublishError};

use super::election::Invalidation;

/// The deadline for capacity in the publish queue, and separately for an acknowledgement.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Publisher<'a> {
    pub(super) mesh: &'a Mesh,
    pub(super) namespace: &'a str,
}

impl Publisher<'_> {
    /// Publishes `invalidation`, and returns whether another peer has acknowledged it.
    ///
    /// An unacknowledged invalidation is still delivered, unless this process exits first.
    pub(super) async fn publish(self, invalidation: &Invalidation) -> Result<bool, PublishError> {
        let Self { mesh, namespace } = self;
        match invalidation {
            Invalidation::CatchUp => self.confirm(|| mesh.invalidate_all(namespace).soft()).await,
            Invalidation::All => self.confirm(|| mesh.invalidate_all(namespace)).await,
            Invalidation::Keys(keys) => {
                self.confirm(|| mesh.invalidate_keys(namespace, keys)).await
            }
        }
    }

    /// Publishes `invalidation` without waiting, even if the publish queue is full.
    pub(super) fn publish_now(self, invalidation: &Invalidation) {
        let Self { mesh, namespace } = self;
        // A dropped invalidation takes effect. It uses the queue's reserve if necessary, and
        // beyond that invalidates the whole namespace.
        match invalidation {
            Invalidation::CatchUp => drop(mesh.invalidate_all(namespace).soft()),
            Invalidation::All => drop(mesh.invalidate_all(namespace)),
            Invalidation::Keys(keys) => drop(mesh.invalidate_keys(namespace, keys)),
        }
    }

    async fn confirm<'a, K: AsRef<[u8]> + Send + 'a>(
        self,
        invalidate: impl Fn() -> Invalidate<'a, K>,
    ) -> Result<bool, PublishError> {
        match invalidate().acked(1).timeout(PUBLISH_TIMEOUT).await {
            Ok(_) => return Ok(true),
            Err(AckError::Unconfirmed { .. }) => return Ok(false),
            // There is no other peer, or the queue is full. The call below repeats other errors.
            Err(_) => {}
        }
        // The timeout drops the invalidation, which then takes effect as in `publish_now`.
        if let Ok(published) = timeout(PUBLISH_TIMEOUT, invalidate().into_future()).await {
            published?;
        } else {
            tracing::warn!(
                namespace = self.namespace,
                "the publish queue is full: database changes reach other peers late, and may \
                 invalidate the whole namespace"
            );
        }
        Ok(false)
    }
}
