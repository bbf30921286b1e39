//! The open writes of client processes, for each of which this peer holds guards.
//!
//! The guards publish the write's intent, so other peers cover it if this one dies. This peer covers
//! it if the client dies, which shows in the end of the client's stream.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::AbortHandle;
use weft::{Invalidate, Mesh};

use crate::http::error::ApiError;
use crate::http::limits::{CLIENT_ID_BYTES_MAX, INTENT_BYTES_MAX};
use crate::http::types::IntentRequest;

/// How long a client may have no stream before its writes are in doubt. It reconnects to add a
/// cache, and its first write can overtake its first stream.
const ABSENCE_MAX: Duration = Duration::from_secs(1);
/// The estimated memory of an intent apart from its texts, and of each text apart from its bytes.
const INTENT_BYTES: usize = 1_024;
const TEXT_BYTES: usize = 384;
/// The request, the guard and two records each have a copy of a text.
const TEXT_COPIES: usize = 4;

/// Completes when another peer has an intent, or after the library's timeout.
pub(in crate::http) type Acknowledgement = BoxFuture<'static, bool>;

/// The intents of all clients of one interface.
pub(in crate::http) struct Intents {
    mesh: Mesh,
    /// The clients that have a stream or an intent, so the limits on those bound their number.
    clients: Mutex<BTreeMap<String, Client>>,
    bytes: Arc<Semaphore>,
}

/// Keeps the intents of a client open while its stream lasts.
pub(super) struct Presence {
    intents: Arc<Intents>,
    client: String,
}

#[derive(Default)]
struct Client {
    /// The old stream of a client that reconnects may still be open.
    streams: usize,
    intents: BTreeMap<u64, (Guards, OwnedSemaphorePermit)>,
    /// The timer that runs while the client has intents but no stream.
    absence: Option<AbortHandle>,
}

/// The guards of one write. Dropping them puts it in doubt.
///
/// A guard borrows its mesh and namespace, so a future owns them all. It is polled twice, by
/// [`open`](Self::open) and [`resolve`](Self::resolve), and so needs no task.
struct Guards(BoxFuture<'static, ()>);

impl Intents {
    pub(super) fn new(mesh: Mesh) -> Arc<Self> {
        let bytes = Arc::new(Semaphore::new(INTENT_BYTES_MAX));
        Arc::new(Self { mesh, clients: Mutex::default(), bytes })
    }

    pub(in crate::http) fn check_client(client: &str) -> Result<(), ApiError> {
        if (1..=CLIENT_ID_BYTES_MAX).contains(&client.len()) {
            return Ok(());
        }
        let message = format!("a client ID of 1 to {CLIENT_ID_BYTES_MAX} bytes is required");
        Err(ApiError::bad_request(message))
    }

    pub(in crate::http) fn check(
        &self,
        namespace: &str,
        intent: &IntentRequest,
    ) -> Result<(), ApiError> {
        if intent.all == (intent.texts().count() > 0) {
            return Err(ApiError::bad_request("an intent needs either \"all\", or keys or tags"));
        }
        let keys = self.mesh.invalidate_keys(namespace, &intent.keys).cancel_on_drop();
        let tags = intent.tags.iter().map(|tag| self.mesh.invalidate_tag(namespace, tag));
        tags.map(Invalidate::cancel_on_drop)
            .chain([keys])
            .try_for_each(|invalidation| invalidation.check())
            .map_err(|error| ApiError::bad_request(error.to_string()))
    }

    /// Opens [checked](Self::check) intents. Each replaces any of the same ID, so a client can retry.
    pub(in crate::http) fn begin(
        self: &Arc<Self>,
        client: &str,
        namespace: &str,
        intents: &[IntentRequest],
    ) -> Option<Acknowledgement> {
        let mut acknowledgement = None;
        for (index, intent) in intents.iter().enumerate() {
            // A peer that has the last intent has them all.
            let is_last = index + 1 == intents.len();
            let (reply, mut wait) = oneshot::channel();
            let guards = Guards::open(&self.mesh, namespace, intent, is_last.then_some(reply));
            acknowledgement = wait.try_recv().ok();
            let text_bytes = intent.texts().map(|text| TEXT_BYTES + TEXT_COPIES * text.len());
            let bytes = u32::try_from(INTENT_BYTES + text_bytes.sum::<usize>()).unwrap_or(u32::MAX);
            let Ok(permit) = Arc::clone(&self.bytes).try_acquire_many_owned(bytes) else {
                // The rounds of a write in doubt cover this one without further state here.
                drop(guards);
                continue;
            };
            let replaced =
                self.update(client, |client| client.intents.insert(intent.id, (guards, permit)));
            replaced.into_iter().for_each(|(guards, _)| guards.resolve());
        }
        acknowledgement
    }

    /// Resolves intents, after the records that are already queued. Ignores unknown IDs.
    pub(in crate::http) fn end(self: &Arc<Self>, client: &str, ids: &[u64]) {
        let remove = |client: &mut Client| {
            Vec::from_iter(ids.iter().filter_map(|id| client.intents.remove(id)))
        };
        self.update(client, remove).into_iter().for_each(|(guards, _)| guards.resolve());
    }

    pub(super) fn attend(self: &Arc<Self>, client: String) -> Presence {
        self.update(&client, |client| client.streams += 1);
        Presence { intents: Arc::clone(self), client }
    }

    /// Changes a client, and then starts or stops the timer of its absence.
    fn update<R>(self: &Arc<Self>, id: &str, change: impl FnOnce(&mut Client) -> R) -> R {
        let mut clients = self.clients();
        let client = clients.entry(id.to_owned()).or_default();
        let result = change(client);
        if client.streams > 0 || client.intents.is_empty() {
            client.absence.take().inspect(AbortHandle::abort);
        } else if client.absence.is_none()
            // A stream can be dropped after its runtime.
            && let Ok(runtime) = Handle::try_current()
        {
            let timer = runtime.spawn(Arc::clone(self).doubt_if_absent(id.to_owned()));
            client.absence = Some(timer.abort_handle());
        }
        if client.streams == 0 && client.intents.is_empty() {
            clients.remove(id);
        }
        result
    }

    async fn doubt_if_absent(self: Arc<Self>, id: String) {
        tokio::time::sleep(ABSENCE_MAX).await;
        // On another thread, a new stream may have come too late to abort this task.
        let take = |client: &mut Client| {
            (client.streams == 0).then(|| std::mem::take(&mut client.intents))
        };
        drop(self.update(&id, take));
    }

    fn clients(&self) -> MutexGuard<'_, BTreeMap<String, Client>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        self.intents.update(&self.client, |client| client.streams -= 1);
    }
}

impl Guards {
    fn open(
        mesh: &Mesh,
        namespace: &str,
        intent: &IntentRequest,
        reply: Option<oneshot::Sender<Acknowledgement>>,
    ) -> Self {
        let mut future = hold(mesh.clone(), namespace.to_owned(), intent.clone(), reply).boxed();
        (&mut future).now_or_never();
        Self(future)
    }

    fn resolve(self) {
        self.0.now_or_never();
    }
}

/// Opens the guards when it is first polled, and ends them when it is polled again.
async fn hold(
    mesh: Mesh,
    namespace: String,
    IntentRequest { keys, tags, all, .. }: IntentRequest,
    reply: Option<oneshot::Sender<Acknowledgement>>,
) {
    let whole = all.then(|| mesh.invalidate_all(&namespace).guard_without_task());
    let keys = (!keys.is_empty()).then(|| mesh.invalidate_keys(&namespace, keys));
    let tags = tags.into_iter().map(|tag| mesh.invalidate_tag(&namespace, tag));
    let parts = Vec::from_iter(keys.into_iter().chain(tags).map(Invalidate::guard_without_task));
    if let Some(reply) = reply {
        let of_whole = whole.as_ref().map(|guard| guard.intent_acknowledged().boxed());
        let of_parts = parts.last().map(|guard| guard.intent_acknowledged().boxed());
        drop(of_whole.or(of_parts).map(|wait| reply.send(wait)));
    }

    let mut is_resolved = false;
    poll_fn(|_| {
        if std::mem::replace(&mut is_resolved, true) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    whole.into_iter().for_each(Invalidate::end_guard);
    parts.into_iter().for_each(Invalidate::end_guard);
}
