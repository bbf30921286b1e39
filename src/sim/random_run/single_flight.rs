//! Workload of cluster-wide single-flight loads.
//!
//! A peer that misses a key requests it from another peer, and serves such requests in turn. Both
//! run as ordinary [`Call`]s.

use std::convert::Infallible;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Run;
use super::calls::{Call, Does, Reading};
use super::items::{Item, Items};
use super::workload::{Act, Begun, LOAD, Pending};
use crate::cache::{Answer, Cache};
use crate::loading::{FetchError, Others};
use crate::rpc::Listener;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::PeerAt;
use crate::types::LoadError;

/// Source reads that have started but are not scheduled yet, with their peer and key.
#[derive(Default)]
pub(super) struct Readings(Mutex<Vec<(PeerAt, u32, Arc<Reading>)>>);

impl Readings {
    fn lock(&self) -> MutexGuard<'_, Vec<(PeerAt, u32, Arc<Reading>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The single-flight state of one process.
pub(super) struct Once {
    others: Arc<Others<Item>>,
    asked: Listener,
}

/// The handles that a load needs from its process.
#[derive(Clone)]
struct Loads {
    at: PeerAt,
    cache: Arc<Cache<Item>>,
    others: Arc<Others<Item>>,
    readings: Arc<Readings>,
}

impl Loads {
    /// Returns a key's value from the local cache, from another peer, or from a delayed source
    /// read.
    async fn load(self, key: u32, text: String) -> Result<Item, LoadError<Infallible>> {
        let (Self { at, cache, others, readings }, of) = (self, text.clone());
        let asking = Arc::clone(&cache);
        let load = async move |_| {
            if let Some(answer) = asking.ask_others(&others, of.as_bytes()).await {
                return Ok(answer);
            }
            let reading = Arc::<Reading>::default();
            readings.lock().push((at, key, Arc::clone(&reading)));
            Ok(Answer::from(reading.found().await))
        };
        cache.get_or_load_with(text, load).await
    }
}

/// Parses the number out of a cache key.
fn key_of(text: &[u8]) -> u32 {
    let text = str::from_utf8(text).expect("key is UTF-8");
    let (_, number) = text.split_once('-').expect("key contains a hyphen");
    number.parse().expect("key ends with a number")
}

impl Run {
    /// Sets up single-flight loading for a new process, if the plan enables it.
    pub(super) fn begin_once(&mut self, at: PeerAt) {
        let once = self.plan.loads_once.then(|| {
            let codec = Items(Arc::clone(&self.sim.processes[at.0].clock));
            let bound = (!self.plan.keeps_stale).then_some(self.plan.max_staleness);
            let mut others = Others::new(Box::new(codec), bound, Duration::MAX);
            others.is_hasty = self.plan.plant == Some(Plant::AnswersHasty);
            Once { others: Arc::new(others), asked: self.caches[at.0].questions() }
        });
        self.once.push(once);
    }

    fn loads_of(&self, at: PeerAt) -> Option<Loads> {
        let others = Arc::clone(&self.once[at.0].as_ref()?.others);
        let (cache, readings) = (Arc::clone(&self.caches[at.0]), Arc::clone(&self.readings));
        Some(Loads { at, cache, others, readings })
    }

    /// Handles a cache miss with a single-flight load. Returns false if the plan does not enable
    /// them.
    pub(super) fn load_once(&mut self, at: PeerAt, key: u32) -> bool {
        let Some(loads) = self.loads_of(at) else { return false };
        let floors = vec![self.judge.floor(&self.sim, at, key)];
        let answer = Box::pin(loads.load(key, self.spelt[key as usize].clone()));
        self.call(Call { at, does: Does::Load { key, floors, answer } });
        true
    }

    /// Serves the load requests that have arrived, and schedules the source reads that have
    /// started.
    pub(super) fn go_on_with_questions(&mut self) {
        for at in (0..self.once.len()).map(PeerAt) {
            if !self.sim.is_alive(at) || self.sim.is_paused(at) {
                continue;
            }
            while let Some(question) =
                self.once[at.0].as_mut().and_then(|once| once.asked.try_recv().ok())
            {
                let Some(loads) = self.loads_of(at) else { return };
                let key = key_of(&Cache::<Item>::asked_for(&question));
                let answer = async move {
                    let (cache, others) = (Arc::clone(&loads.cache), Arc::clone(&loads.others));
                    let load = move |text: Box<[u8]>, _| {
                        let text = String::from_utf8_lossy(&text).into_owned();
                        let loaded = loads.clone().load(key, text);
                        async move { loaded.await.map_err(|error| FetchError::Source(Arc::new(error))) }
                    };
                    cache.answer_other(&others, question, load).await;
                };
                self.call(Call { at, does: Does::Answer { key, answer: Box::pin(answer) } });
            }
        }
        let begun = take(&mut *self.readings.lock());
        for (at, key, reading) in begun {
            let id = self.put(Pending { at, key, version: 0, begun: Begun::Shared(reading) });
            let delay = self.draw.time(LOAD);
            self.at(self.sim.now() + delay, Act::LoadRead(id));
        }
    }
}
