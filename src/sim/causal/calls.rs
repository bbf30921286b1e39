//! The calls that the causal workload makes, as futures that are polled only when woken.

use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::replica::{Replica, key_name};
use crate::VectorClock;
use crate::replicated::{ReplicatedError, ReplicatedWrite};
use crate::sim::checker::causal::OpId;
use crate::sim::wake_flag::WakeFlag;

/// A call on a replica.
pub(super) enum Request {
    Set {
        key: usize,
        value: Vec<u8>,
        ttl: Option<Duration>,
        after: Option<VectorClock>,
    },
    Delete {
        key: usize,
        after: Option<VectorClock>,
    },
    /// Calls `update`, which deletes the key if there is no value.
    Update {
        key: usize,
        value: Option<Vec<u8>>,
    },
    Clear,
    Snapshot(PathBuf),
}

/// A call in flight.
pub(super) struct Call {
    pub(super) replica: Replica,
    /// The call's operation on each key that it affects.
    pub(super) ops: Vec<(usize, OpId)>,
    future: Pin<Box<dyn Future<Output = Result<(), ReplicatedError>>>>,
    woken: Arc<WakeFlag>,
    waker: Waker,
}

impl Call {
    pub(super) fn new(replica: &Replica, ops: Vec<(usize, OpId)>, request: Request) -> Self {
        let handle = replica.handle.clone();
        let future = Box::pin(async move {
            match request {
                Request::Set { key, value, ttl, after } => {
                    let write = handle.set(key_name(key), &value);
                    let write = ttl.into_iter().fold(write, ReplicatedWrite::ttl);
                    after.iter().fold(write, ReplicatedWrite::after).await
                }
                Request::Delete { key, after } => {
                    after.iter().fold(handle.delete(key_name(key)), ReplicatedWrite::after).await
                }
                Request::Update { key, value } => {
                    handle.update(key_name(key), |_| value.clone()).await.map(drop)
                }
                Request::Clear => handle.clear().await,
                Request::Snapshot(path) => {
                    handle.snapshot().await?.write_to(path).expect("the snapshot is written");
                    Ok(())
                }
            }
        });
        let (woken, waker) = WakeFlag::new();
        Self { replica: replica.clone(), ops, future, woken, waker }
    }

    /// Returns whether a poll can make progress. The checker treats every poll as an attempt, so
    /// needless polls would blur which siblings the call saw.
    pub(super) fn is_woken(&self) -> bool {
        self.woken.is_set()
    }

    pub(super) fn poll(&mut self) -> Poll<Result<(), ReplicatedError>> {
        self.woken.clear();
        self.future.as_mut().poll(&mut Context::from_waker(&self.waker))
    }
}
