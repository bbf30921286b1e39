//! The namespaces in which this process publishes full keys, because some consumer needs them.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use weft_proto::id::Namespace;
use weft_proto::limits::KEY_REQUEST_LIFETIME;
use weft_proto::node::Node;
use weft_proto::time::{Instant, Now};

/// The interval at which the requests of this process are renewed. Renewing sends no packet.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

/// Makes the writers of a namespace publish full keys. Returned by
/// [`Mesh::request_keys`](crate::Mesh::request_keys).
#[derive(Debug)]
#[must_use = "the request is renewed only while this value exists"]
pub struct KeyRequest {
    requests: Arc<KeyRequests>,
    namespace: Namespace,
}

impl Drop for KeyRequest {
    fn drop(&mut self) {
        let held = &mut self.requests.state().held;
        if let Some(count @ 2..) = held.remove(&self.namespace) {
            held.insert(self.namespace.clone(), count - 1);
        }
    }
}

/// The requests of all peers, shared by the writers and the event loop.
///
/// The flags only spare callers the lock, and change rarely, so they use the simplest ordering.
#[derive(Debug, Default)]
pub(crate) struct KeyRequests {
    /// `false` if no record needs its key, which is the usual case.
    has_any: AtomicBool,
    /// Whether this peer expects others and has yet to learn their requests.
    is_joining: AtomicBool,
    has_new: AtomicBool,
    /// The requested namespaces, each with the deadline that the node has for it.
    deadlines: ArcSwap<BTreeMap<Namespace, Instant>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The number of [`KeyRequest`]s for each namespace.
    held: BTreeMap<Namespace, usize>,
    /// The lifetimes of the requests that the node has not seen.
    new: BTreeMap<Namespace, Duration>,
}

impl KeyRequests {
    /// Returns whether the records of `namespace` must carry their keys.
    #[inline]
    pub(crate) fn covers(&self, namespace: &Namespace) -> bool {
        self.has_any.load(SeqCst)
            && (self.is_joining.load(SeqCst) || self.deadlines.load().contains_key(namespace))
    }

    /// Covers every namespace until this peer has joined. Call this before the event loop starts.
    pub(crate) fn await_join(&self) {
        self.is_joining.store(true, SeqCst);
        self.has_any.store(true, SeqCst);
    }

    pub(crate) fn hold(self: &Arc<Self>, namespace: Namespace) -> KeyRequest {
        let count =
            *self.state().held.entry(namespace.clone()).and_modify(|n| *n += 1).or_insert(1);
        if count == 1 || !self.deadlines.load().contains_key(&namespace) {
            self.add(namespace.clone(), KEY_REQUEST_LIFETIME);
        }
        KeyRequest { requests: Arc::clone(self), namespace }
    }

    /// Adds a request that is not renewed. It applies to this process at once.
    pub(crate) fn add(&self, namespace: Namespace, lifetime: Duration) {
        let mut state = self.state();
        let mut deadlines = BTreeMap::clone(&self.deadlines.load());
        deadlines.entry(namespace.clone()).or_default();
        self.deadlines.store(Arc::new(deadlines));
        let longest = state.new.entry(namespace).or_default();
        *longest = lifetime.max(*longest);
        self.has_any.store(true, SeqCst);
        self.has_new.store(true, SeqCst);
    }

    #[cfg(feature = "regions")]
    pub(crate) fn deadlines(&self) -> Arc<BTreeMap<Namespace, Instant>> {
        self.deadlines.load_full()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The event loop's side of [`KeyRequests`].
#[derive(Debug, Default)]
pub(crate) struct KeyRequestExchange {
    /// The node's revision at the last exchange, and whether it had joined.
    seen: (u64, bool),
    renew_at: Instant,
}

impl KeyRequestExchange {
    /// Passes the requests of this process to the node, and those of the mesh to the writers.
    #[inline]
    pub(crate) fn update(&mut self, node: &mut Node, requests: &KeyRequests, now: Now) {
        let observe = |node: &Node| (node.key_requests().1, node.joined());
        let is_due = now.at >= self.renew_at;
        if !is_due && self.seen == observe(node) && !requests.has_new.load(SeqCst) {
            return;
        }
        let mut state = requests.state();
        requests.has_new.store(false, SeqCst);
        let mut new = take(&mut state.new);
        if is_due {
            self.renew_at = now.at + RENEW_INTERVAL;
            new.extend(state.held.keys().map(|name| (name.clone(), KEY_REQUEST_LIFETIME)));
        }
        new.iter().for_each(|(name, lifetime)| node.request_keys(now, name, *lifetime));
        self.seen = observe(node);
        let deadlines = node.key_requests().0;
        requests.deadlines.store(Arc::new(deadlines.clone()));
        let is_joining = requests.is_joining.load(SeqCst) && !node.joined();
        requests.is_joining.store(is_joining, SeqCst);
        requests.has_any.store(is_joining || !deadlines.is_empty(), SeqCst);
    }
}
