//! The network front end: listeners, and the thread that runs the engine.

mod acceptor;
mod connections;
mod descriptors;
mod driver;
mod listen;
mod listener;
mod shared;
mod socket_file;
mod stream;
mod summary;
mod wakeup;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io, thread};

use mio::Poll;
use thiserror::Error;
use tokio::sync::watch;
use tracing::error;
use weft::inspect::Annotation;
use weft::{Mesh, Replicated};

use self::acceptor::Acceptor;
use self::connections::Connections;
use self::driver::Driver;
pub use self::listen::{InvalidListen, Listen};
pub use self::listener::{BindError, Listener};
use self::shared::{Requests, Shared};
use self::wakeup::Wakeup;
use crate::config::{Config, DATABASES};
use crate::engine::{Engine, Host, Stats};

/// The name under which the servers of a mesh find each other.
const EXTENSION: &str = "redis";
/// Scripts recurse on the thread's stack, so it gets as much as a main thread.
const STACK_BYTES: usize = 8 << 20;

/// A running Redis-protocol server. See the [crate documentation](crate) for an example.
///
/// One thread, named `weft-resp`, serves all clients. No method blocks on that thread, and the
/// futures work on any executor.
///
/// Call [`leave`](Self::leave) before leaving the mesh. Dropping the server stops it without
/// handing leadership over.
pub struct Server {
    addrs: Vec<Listen>,
    shared: Arc<Shared>,
    wakeup: Arc<Wakeup>,
    /// Becomes `true` when the databases have loaded, and closes when the thread ends.
    loaded: watch::Receiver<bool>,
    /// Accessed with `Relaxed`, because it publishes no other data.
    is_leaving: AtomicBool,
    /// Adds the server's findings to those of the mesh.
    _annotation: Annotation,
}

/// The error returned by [`Server::start`].
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum StartError {
    /// The mesh is standalone, has stopped, or already has a server.
    #[error("cannot attach the Redis-protocol server to the mesh: {0}")]
    Mesh(#[from] weft::extension::ExtensionError),
    /// The operating system refused a thread or a file descriptor.
    #[error("cannot start the Redis-protocol server: {0}")]
    Io(#[from] io::Error),
    /// [`Config::strong_databases`] names a database, but the feature `strong` is disabled.
    #[error("cannot serve a strong Redis database: rebuild with the feature `strong`")]
    StrongDisabled,
}

impl Server {
    /// Starts to accept clients on `listeners`. Until [`open`](Self::open) is called, commands that
    /// need data fail with `-LOADING`.
    ///
    /// [`Config::max_clients`] is lowered, with a warning, if it would leave the rest of the
    /// process too few file descriptors.
    ///
    /// Clients need no password unless [`Config::users`] requires one, so check
    /// [`Listen::is_local`] before using an address that comes from configuration.
    ///
    /// # Errors
    ///
    /// See [`StartError`].
    pub fn start(
        mesh: &Mesh,
        mut config: Config,
        listeners: Vec<Listener>,
    ) -> Result<Self, StartError> {
        let has_strong = config.strong_databases.contains(&true);
        if has_strong && !cfg!(feature = "strong") {
            return Err(StartError::StrongDisabled);
        }
        config.max_clients = descriptors::fit_clients(config.max_clients);
        let poll = Poll::new()?;
        let wakeup = Arc::new(Wakeup::new(poll.registry())?);
        let extension = mesh.extension(EXTENSION, Arc::clone(&wakeup).into())?;
        let addrs = listeners.iter().map(|listener| listener.addr().clone()).collect();
        let shared = Arc::<Shared>::default();
        shared.stats().is_loading = true;
        let driver = Driver {
            acceptor: Acceptor::new(listeners, poll.registry())?,
            poll,
            connections: Connections::new(),
            wakeup: Arc::clone(&wakeup),
            shared: Arc::clone(&shared),
        };
        let (sender, loaded) = watch::channel(false);
        #[cfg(feature = "strong")]
        let strong = has_strong.then(|| (mesh.strong_client(), Arc::clone(&wakeup).into()));
        let state = Arc::clone(&shared);
        let _annotation = mesh.inspector().annotate(move |summary| {
            let stats = state.stats().clone();
            summary::annotate(summary, stats, state.namespaces.get().map_or(&[], Vec::as_slice));
        });
        let mesh = mesh.clone();
        let run = move || {
            let name = mesh.name().to_owned();
            let engine = Engine::new(config, name, extension, Box::new(mesh), fastrand::u64(..));
            #[cfg(feature = "strong")]
            let engine = engine.with_group(strong);
            if let Err(error) = driver.run(engine, &sender) {
                error!(%error, "the Redis-protocol server cannot poll its sockets");
            }
        };
        // `closed` takes the place of joining, which would block an executor.
        thread::Builder::new().name("weft-resp".to_owned()).stack_size(STACK_BYTES).spawn(run)?;
        Ok(Self { addrs, shared, wakeup, loaded, is_leaving: AtomicBool::new(false), _annotation })
    }

    /// Returns the addresses of the listeners, in the order given to [`start`](Self::start).
    #[must_use]
    pub fn addrs(&self) -> &[Listen] {
        &self.addrs
    }

    /// Supplies the replicas of databases 0 to 15, and waits until the server has loaded them.
    ///
    /// The replicas must be distinct namespaces of the server's mesh, and the same on every server.
    /// Returns `false` if the server stops first. Calls after the first only wait.
    pub async fn open(&self, databases: [Replicated<Vec<u8>>; DATABASES]) -> bool {
        self.request(|requests| requests.open = Some(databases.into()));
        self.loaded.clone().wait_for(|&is_loaded| is_loaded).await.is_ok()
    }

    /// Returns the latest statistics. They include every command that has been answered.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared.stats().clone()
    }

    /// Stops the server gracefully, which takes at most about four seconds.
    ///
    /// The server stops serving blocking pops such as `BRPOP`. It serves other commands for up to
    /// two seconds, until each client that has popped an item blocks again or disconnects. It then
    /// closes its listeners, finishes the commands in flight, hands leadership over to another
    /// server if it is the leader, and disconnects its clients.
    pub async fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        self.request(|requests| requests.leave = true);
        self.closed().await;
    }

    /// Waits until the server's thread has ended and its sockets are closed.
    ///
    /// Unless [`leave`](Self::leave) was called, this means that the server has failed.
    pub async fn closed(&self) {
        let _ = self.loaded.clone().wait_for(|_| false).await;
    }

    /// Returns `false` once the server has begun to leave, or has failed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        !self.is_leaving.load(Ordering::Relaxed) && self.loaded.has_changed().is_ok()
    }

    fn request(&self, set: impl FnOnce(&mut Requests)) {
        set(&mut self.shared.requests());
        self.wakeup.notify();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.request(|requests| requests.stop = true);
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("addrs", &self.addrs).finish_non_exhaustive()
    }
}

impl Host for Mesh {
    fn region(&self) -> String {
        self.status().region
    }

    #[cfg(feature = "strong")]
    fn lacks_strong_leader(&self) -> bool {
        self.strong_metrics().is_none_or(|metrics| !metrics.has_leader)
    }

    fn invalidate(&self, namespace: &str, keys: &[&[u8]]) -> Result<(), String> {
        // Sinks need the keys, not only their hashes.
        self.invalidate_keys(namespace, keys)
            .full_keys()
            .try_now()
            .map_err(|error| error.to_string())
    }
}
