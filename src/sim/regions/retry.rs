//! Writes of the workloads that outlast a region's start.

use std::future::poll_fn;
use std::mem::replace;
use std::task::Poll;

use crate::replicated::{ReplicatedError, ReplicatedWrite};

/// Repeats a write at each poll while a new region refuses it, because it is copying from another.
pub(super) async fn write_until_accepted<'a>(
    write: impl Fn() -> ReplicatedWrite<'a>,
) -> Result<(), ReplicatedError> {
    loop {
        match write().await {
            Err(ReplicatedError::Unavailable(_)) => {
                let mut has_waited = false;
                poll_fn(|_| {
                    if replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending }
                })
                .await;
            }
            result => return result,
        }
    }
}
