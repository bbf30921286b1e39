//! quick_cache with keys that its single-flight calls accept, and a driver for those calls.

use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use quick_cache::UnitWeighter;
use quick_cache::sync::{Cache, DefaultLifecycle};

use super::super::hash::BuildWeftHasher;
use super::super::types::{Text, Value};
use super::{BuildResult, Capacity, Contender};

/// Runs a load that nothing else waits for, without the cost of an executor.
#[inline]
pub(super) fn drive<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
    }
}

/// A load copies its key with `ToOwned`, which turns a slice into a `Vec`.
struct Quick<V>(Cache<Vec<u8>, V, UnitWeighter, BuildWeftHasher>);

pub(super) fn quick_cache<V: Value>(Capacity { entries, .. }: Capacity) -> BuildResult<Text, V> {
    let (hasher, lifecycle) = (BuildWeftHasher::new(), DefaultLifecycle::default());
    Ok(Box::new(Quick(Cache::with(entries, entries as u64, UnitWeighter, hasher, lifecycle))))
}

impl<V: Value> Contender<Text, V> for Quick<V> {
    #[inline]
    fn borrow(&self, key: &Text) -> Option<u8> {
        self.cloned(key).map(|value| value.touch())
    }

    #[inline]
    fn cloned(&self, key: &Text) -> Option<V> {
        self.0.get(&key[..])
    }

    #[inline]
    fn load(&self, key: &Text, value: V) -> V {
        let load = async move { Ok::<_, Infallible>(value) };
        let Ok(value) = drive(self.0.get_or_insert_async(&key[..], load));
        value
    }

    #[inline]
    fn fill(&self, key: &Text, value: &V) {
        self.0.insert(key.to_vec(), value.clone());
    }

    #[inline]
    fn overwrite(&self, key: &Text, value: &V) {
        self.fill(key, value);
    }

    #[inline]
    fn remove(&self, key: &Text) {
        self.0.remove(&key[..]);
    }

    fn resident(&self, _keys: &[Text]) -> usize {
        self.0.len()
    }
}
