//! Workload of cluster-wide single-flight loads.
//!
//! A peer that misses a key requests it from another peer, and serves such requests in turn. Both
//! run as ordinary [`Call`]s.

use std::convert::Infallible;
use std::mem::take;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Run;
use super::actions::{Action, Handle, LOAD_DELAY, Pending};
use super::calls::{Call, CallKind, SourceRead};
use super::items::{Item, ItemCodec};
use crate::bugs::Bug;
use crate::cache::{Answer, Cache};
use crate::loading::{FetchError, RemoteLoader};
use crate::rpc::Listener;
use crate::sim::injected_bugs::Plant;
use crate::sim::options::PeerAt;
use crate::types::LoadError;

/// Source reads that have started but are not scheduled yet, with their peer and key.
#[derive(Default)]
pub(super) struct SourceReads(Mutex<Vec<(PeerAt, u32, Arc<SourceRead>)>>);

impl SourceReads {
    pub(super) fn begin(&self, peer: PeerAt, key: u32) -> Arc<SourceRead> {
        let source_read = Arc::default();
        self.lock().push((peer, key, Arc::clone(&source_read)));
        source_read
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(PeerAt, u32, Arc<SourceRead>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The single-flight state of one process.
pub(super) struct SingleFlight {
    remote: Arc<RemoteLoader<Item>>,
    requests: Listener,
}

/// The handles that a load needs from its process.
#[derive(Clone)]
struct Loader {
    peer: PeerAt,
    cache: Arc<Cache<Item>>,
    remote: Arc<RemoteLoader<Item>>,
    source_reads: Arc<SourceReads>,
}

impl Loader {
    /// Returns a key's value from the local cache, from another peer, or from a delayed source
    /// read.
    async fn load(self, key: u32, text: String) -> Result<Item, LoadError<Infallible>> {
        let (Self { peer, cache, remote, source_reads }, request_key) = (self, text.clone());
        let requester = Arc::clone(&cache);
        let load = async move |_| {
            if let Some(response) = requester.load_from_peers(&remote, request_key.as_bytes()).await
            {
                return Ok(response);
            }
            Ok(Answer::from(source_reads.begin(peer, key).wait().await))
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
    pub(super) fn init_single_flight(&mut self, peer: PeerAt) {
        let state = self.plan.loads_once.then(|| {
            let codec = ItemCodec(Arc::clone(&self.sim.processes[peer.0].clock));
            let bound = (!self.plan.keeps_stale).then_some(self.plan.max_staleness);
            let mut remote = RemoteLoader::new(Box::new(codec), bound, Duration::MAX);
            remote.bugs.add(Bug::IgnoresToken, self.plan.plant == Some(Plant::AnswersHasty));
            SingleFlight {
                remote: Arc::new(remote),
                requests: self.caches[peer.0].listen_for_loads(),
            }
        });
        self.single_flight.push(state);
    }

    fn loader_of(&self, peer: PeerAt) -> Option<Loader> {
        let remote = Arc::clone(&self.single_flight[peer.0].as_ref()?.remote);
        let (cache, source_reads) =
            (Arc::clone(&self.caches[peer.0]), Arc::clone(&self.source_reads));
        Some(Loader { peer, cache, remote, source_reads })
    }

    /// Handles a cache miss with a single-flight load. Returns false if the plan does not enable
    /// them.
    pub(super) fn load_single_flight(&mut self, peer: PeerAt, key: u32) -> bool {
        let Some(loader) = self.loader_of(peer) else { return false };
        let floors = vec![self.checker.floor(&self.sim, peer, key)];
        let future = Box::pin(loader.load(key, self.key_names[key as usize].clone()));
        self.call(Call { peer, kind: CallKind::Load { key, floors, future } });
        true
    }

    /// Serves the load requests that have arrived, and schedules the source reads that have
    /// started.
    pub(super) fn serve_load_requests(&mut self) {
        for peer in (0..self.single_flight.len()).map(PeerAt) {
            if !self.sim.is_alive(peer) || self.sim.is_paused(peer) {
                continue;
            }
            while let Some(request) =
                self.single_flight[peer.0].as_mut().and_then(|state| state.requests.try_recv().ok())
            {
                let Some(loader) = self.loader_of(peer) else { return };
                let key = key_of(&Cache::<Item>::requested_key(&request));
                let future = async move {
                    let (cache, remote) = (Arc::clone(&loader.cache), Arc::clone(&loader.remote));
                    let load = move |text: Box<[u8]>, _| {
                        let text = String::from_utf8_lossy(&text).into_owned();
                        let loaded = loader.clone().load(key, text);
                        async move { loaded.await.map_err(|error| FetchError::Source(Arc::new(error))) }
                    };
                    cache.respond_to_peer(&remote, request, load).await;
                };
                self.call(Call {
                    peer,
                    kind: CallKind::ServeLoad { key, future: Box::pin(future) },
                });
            }
        }
        let started = take(&mut *self.source_reads.lock());
        for (peer, key, source_read) in started {
            let id = self.add_pending(Pending {
                peer,
                key,
                version: 0,
                handle: Handle::SharedLoad(source_read),
            });
            let delay = self.rng.time(LOAD_DELAY);
            self.schedule(self.sim.now() + delay, Action::LoadRead(id));
        }
    }
}
