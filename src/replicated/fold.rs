//! Computes a write to a namespace that merges values with an application's function.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::additions::Rebuild;
use super::causal_context::Dot;
use super::crdt::{OwnShares, ShareUpdate};
use super::entry::Entry;
use super::error::ReplicatedError;
use super::handle::Inner;
use super::merge::Merge;
use super::write::{Operation, ReplicatedWrite, ShareWrite};
use crate::log;
use crate::publish::Addition;

impl<V: Clone + Send + Sync + 'static> Inner<V> {
    /// Returns the write that merges `value` into the value of `key`. Without a value, it only
    /// rebuilds a [stale](super::additions) share.
    pub(super) fn merging_write(&self, key: &[u8], value: Option<V>) -> ReplicatedWrite<'_> {
        let compute =
            move |current: &[Entry], own: &OwnShares| self.merge_into(current, own, value.as_ref());
        self.write(key, Ok(Operation::Shares(ShareWrite::new(compute))))
    }

    fn merge_into(
        &self,
        current: &[Entry],
        own_shares: &OwnShares,
        new: Option<&V>,
    ) -> Result<ShareUpdate, ReplicatedError> {
        let is_fold = matches!(self.merge, Merge::Fold(..));
        // A fold builds on this writer's shares only, so that no contribution counts twice.
        let absorbed = current.iter().filter(|entry| !is_fold || own_shares.contains(entry));
        let replaced: Vec<Entry> = absorbed.cloned().collect();
        let base = replaced.iter().max_by_key(|entry| entry.stamp).filter(|_| is_fold);
        let remaining =
            base.and_then(|base| self.replica.shared().additions().remaining(base.dot()));
        let old = match &remaining {
            Some((values, _)) => {
                let values = values.iter().map(|value| self.codec.decode(value));
                values.collect::<Result<_, _>>().map_err(ReplicatedError::Decode)?
            }
            None if new.is_none() => return Ok(ShareUpdate::new(None, Vec::new())),
            None => Vec::from_iter(self.decode(&replaced)?),
        };
        let encode = |value: &V| self.codec.encode(value).map_err(ReplicatedError::Encode);
        let merged = self.merge.reduce(old.into_iter().chain(new.cloned()))?;
        let addition = Addition {
            value: new.filter(|_| is_fold).map(encode).transpose()?.map(Vec::into_boxed_slice),
            base: base.map(|base| (base.stamp.origin, base.seq, base.stamp.version)),
            rebuilt_at: remaining.map(|(_, removals)| removals),
        };
        let update = ShareUpdate::new(merged.as_ref().map(encode).transpose()?, replaced);
        Ok(ShareUpdate { is_merged: true, addition: is_fold.then_some(addition), ..update })
    }
}

impl<V: Clone + Send + Sync + 'static> Rebuild for Inner<V> {
    fn rebuild(self: Arc<Self>, key: Vec<u8>, removed: Option<Dot>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let write = removed.map_or_else(
                || self.merging_write(&key, None),
                |dot| {
                    let update = move || ShareUpdate {
                        absent: vec![dot],
                        ..ShareUpdate::new(None, Vec::new())
                    };
                    self.write(
                        &key,
                        Ok(Operation::Shares(ShareWrite::new(move |_, _| Ok(update())))),
                    )
                },
            );
            match write.await {
                Ok(()) | Err(ReplicatedError::Over) => {}
                Err(error) => {
                    let (namespace, error) =
                        (self.replica.shared().name.to_string(), error.to_string());
                    log::warn!(
                        namespace,
                        error,
                        "cannot finish a reset that was concurrent with an addition; reset the value again"
                    );
                }
            }
        })
    }
}
