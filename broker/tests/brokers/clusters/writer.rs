//! A steady flow of invalidations, and the check that each one arrives.
//!
//! Each key is invalidated once, so that a later invalidation cannot hide a lost one.

use std::cell::Cell;
use std::time::Duration;

use weft::Cache;

use super::poll;

const INTERVAL: Duration = Duration::from_millis(50);
/// Lasts longer than the time limit of a test.
const KEYS_MAX: usize = 5_000;
/// The number of further invalidations that count as progress.
const STEP: usize = 30;

pub(super) struct Writer {
    /// All keys, in the order of their invalidation. None is a prefix of another.
    pub(super) keys: Vec<String>,
    /// The number of keys whose invalidation has started.
    started: Cell<usize>,
}

impl Writer {
    pub(super) fn new() -> Self {
        let keys = (0..KEYS_MAX).map(|index| format!("key-{index:04}")).collect();
        Self { keys, started: Cell::new(0) }
    }

    /// Runs `test` while `caches` take turns to invalidate a key, or sometimes a prefix.
    pub(super) async fn during(&self, caches: &[Cache<u8>], test: impl Future<Output = ()>) {
        let write = async {
            for (index, (key, cache)) in self.keys.iter().zip(caches.iter().cycle()).enumerate() {
                self.started.set(index + 1);
                let invalidation = if index % 10 == 0 {
                    cache.invalidate_prefix(key)
                } else {
                    cache.invalidate(key)
                };
                invalidation.await.expect("publishing continues");
                tokio::time::sleep(INTERVAL).await;
            }
        };
        tokio::select! {
            () = write => panic!("the test has used up its keys"),
            () = test => {}
        }
    }

    /// Waits until every invalidation so far, and some more, are applied at the same time.
    /// The remaining keys must be unaffected, so a flush does not pass.
    ///
    /// `observe` returns a test of whether a key's invalidation is applied, or `None` while the
    /// target cannot be read.
    pub(super) async fn advance<F: Fn(&str) -> bool>(
        &self,
        mut observe: impl AsyncFnMut() -> Option<F>,
    ) {
        let goal = self.started.get() + STEP;
        poll("every invalidation is applied", async || {
            let Some(is_applied) = observe().await else { return false };
            let is_done = self.keys[..goal].iter().all(|key| is_applied(key));
            if is_done {
                let other = self.keys[self.started.get()..].iter().find(|key| is_applied(key));
                assert_eq!(other, None, "a key is affected before its invalidation");
            }
            is_done
        })
        .await;
    }
}
