//! The table of RPC handlers, and the request that a handler receives.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use weft_cache::sync::{Home, woken};
use weft_proto::id::{Namespace, PeerId};

use super::{BYTES_MAX, DECLINED, NO_HANDLER};
use crate::mailbox::{Mailbox, Request, RpcId};

/// The number of requests that a [`Listener`] buffers. Further ones get [`DECLINED`].
const BACKLOG_MAX: usize = 1_024;

/// A request from a peer. Dropping it responds with [`NO_HANDLER`].
#[derive(Debug)]
pub(crate) struct RpcRequest {
    id: RpcId,
    bytes: Vec<u8>,
    mailbox: Arc<Mailbox>,
    has_responded: bool,
}

impl RpcRequest {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) const fn requester(&self) -> PeerId {
        self.id.0.peer
    }

    /// Sends the response, or [`DECLINED`] if it is longer than [`BYTES_MAX`].
    pub(crate) fn respond(mut self, mut bytes: Vec<u8>) {
        if bytes.len() > BYTES_MAX {
            bytes = DECLINED.to_vec();
        }
        self.has_responded = true;
        self.mailbox.send(Request::Respond(self.id, bytes));
    }
}

impl Drop for RpcRequest {
    fn drop(&mut self) {
        if !self.has_responded {
            self.mailbox.send(Request::Respond(self.id, NO_HANDLER.to_vec()));
        }
    }
}

#[derive(Clone)]
enum Handler {
    /// Runs on the event loop.
    Inline(Arc<dyn Fn(RpcRequest) + Send + Sync>),
    /// Queues the request for a [`Listener`].
    Queue(mpsc::Sender<RpcRequest>),
}

/// The RPC handlers of one peer, by name.
pub(crate) struct Handlers {
    /// Holds one entry for each built-in service and each live listener.
    table: Mutex<BTreeMap<Box<str>, Handler>>,
    mailbox: Arc<Mailbox>,
    home: Home,
}

impl Handlers {
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Self {
        Self { table: Mutex::default(), mailbox, home: Home::here() }
    }

    pub(super) const fn mailbox(&self) -> &Arc<Mailbox> {
        &self.mailbox
    }

    /// Registers a permanent handler. It runs on the event loop, so it must neither block nor call
    /// application code.
    pub(crate) fn register(
        &self,
        name: &str,
        handler: impl Fn(RpcRequest) + Send + Sync + 'static,
    ) {
        self.table().insert(name.into(), Handler::Inline(Arc::new(handler)));
    }

    /// Queues the requests for `name` until the listener is dropped.
    ///
    /// This replaces an earlier listener of that name, but never a permanent handler: applications
    /// choose the names of their namespaces, and must not displace a built-in service.
    pub(crate) fn listen(self: &Arc<Self>, name: &str) -> Listener {
        let (sender, requests) = mpsc::channel(BACKLOG_MAX);
        // A fork receives no requests, and its copy of the lock may be held forever.
        if self.home.is_here() {
            let mut table = self.table();
            if !matches!(table.get(name), Some(Handler::Inline(_))) {
                let replaced = table.insert(name.into(), Handler::Queue(sender));
                // Dropping a sender wakes its listener, which must not happen under the lock.
                drop(table);
                drop(replaced);
            }
        }
        Listener { requests, name: name.into(), handlers: Arc::clone(self) }
    }

    /// Passes a complete request to its handler.
    pub(super) fn dispatch(&self, name: &Namespace, id: RpcId, bytes: Vec<u8>) {
        let mailbox = Arc::clone(&self.mailbox);
        let request = RpcRequest { id, bytes, mailbox, has_responded: false };
        let handler = self.table().get(name.as_str()).cloned();
        match handler {
            Some(Handler::Inline(handler)) => handler(request),
            Some(Handler::Queue(queue)) => {
                if let Err(TrySendError::Full(request)) = queue.try_send(request) {
                    request.respond(DECLINED.to_vec());
                }
            }
            None => drop(request),
        }
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Box<str>, Handler>> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Receives the requests for one name.
pub(crate) struct Listener {
    requests: mpsc::Receiver<RpcRequest>,
    name: Box<str>,
    handlers: Arc<Handlers>,
}

impl Listener {
    /// Waits for the next request. Returns `None` once another listener has replaced this one.
    pub(crate) async fn recv(&mut self) -> Option<RpcRequest> {
        woken(self.requests.recv()).await
    }

    #[cfg(any(test, feature = "planted"))]
    pub(crate) fn try_recv(&mut self) -> Result<RpcRequest, mpsc::error::TryRecvError> {
        self.requests.try_recv()
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if !self.handlers.home.is_here() {
            return;
        }
        // Closing first tells this listener's entry apart from that of a successor.
        self.requests.close();
        let mut table = self.handlers.table();
        if matches!(table.get(&self.name), Some(Handler::Queue(queue)) if queue.is_closed()) {
            let removed = table.remove(&self.name);
            drop(table);
            drop(removed);
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_proto::id::{Boot, Origin};

    use super::*;

    fn handlers() -> Arc<Handlers> {
        let mailbox = Arc::new(Mailbox::new());
        mailbox.open(Box::new(|| {}));
        Arc::new(Handlers::new(mailbox))
    }

    /// Dispatches a request, and returns the response if it was sent immediately.
    fn call(handlers: &Handlers, name: &str) -> Option<Vec<u8>> {
        handlers.mailbox.take();
        let id = (Origin { peer: PeerId(1), boot: Boot(1) }, 7);
        handlers.dispatch(&Namespace::new(name).unwrap(), id, b"ping".to_vec());
        match handlers.mailbox.take().pop()? {
            Request::Respond(_, response) => Some(response),
            _ => panic!("expected a response"),
        }
    }

    #[test]
    fn listener_receives_only_its_name_until_dropped() {
        let handlers = handlers();
        let mut users = handlers.listen("users");
        assert_eq!(call(&handlers, "orders").unwrap(), NO_HANDLER);
        assert_eq!(call(&handlers, "users"), None);
        assert_eq!(users.try_recv().unwrap().bytes(), b"ping");
        drop(users);
        assert!(handlers.table().is_empty());
        assert_eq!(call(&handlers, "users").unwrap(), NO_HANDLER);
    }

    #[test]
    fn dropping_a_replaced_listener_keeps_its_successor() {
        let handlers = handlers();
        let (old, mut new) = (handlers.listen("users"), handlers.listen("users"));
        drop(old);
        assert_eq!(call(&handlers, "users"), None);
        assert!(new.try_recv().is_ok());
    }

    #[test]
    fn listener_does_not_displace_a_permanent_handler() {
        let handlers = handlers();
        handlers.register("weft.echo", |request| {
            let echo = request.bytes().to_vec();
            request.respond(echo);
        });
        drop(handlers.listen("weft.echo"));
        assert_eq!(call(&handlers, "weft.echo").unwrap(), b"ping");
    }

    #[test]
    fn full_backlog_declines_requests() {
        let handlers = handlers();
        let _users = handlers.listen("users");
        assert!((0..BACKLOG_MAX).all(|_| call(&handlers, "users").is_none()));
        assert_eq!(call(&handlers, "users").unwrap(), DECLINED);
    }
}
