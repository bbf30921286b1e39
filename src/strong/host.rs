//! Runs a mesh's [`Service`] on the thread `weft-strong`.

use std::sync::{Arc, OnceLock};
use std::task::{Wake, Waker};
use std::{fmt, io, thread};

use crossbeam::sync::{Parker, Unparker};
use tokio::sync::watch;
use weft_cache::sync::woken;
use weft_strong::{Config, Error, Metrics, Outage, VoterConfig};

use super::client::Client;
use super::disk::{Disk, wall_us};
use super::inbox::Inbox;
use super::service::{EXTENSION_NAME, Service};
use super::voter::VoterReport;
use crate::extension::{Extension, ExtensionError, ExtensionTable};
use crate::publish::{Membership, Publisher};
use crate::registry::Registry;

/// The parts of a networked mesh that strong mode uses.
pub(crate) struct Network {
    pub(crate) extensions: Arc<ExtensionTable>,
    /// A publisher without a membership, so that the service does not keep the peer in the mesh.
    pub(crate) publisher: Publisher,
    pub(crate) membership: Membership,
}

/// The strong mode of one mesh, which starts with its voter or on first use.
pub(crate) struct Host {
    name: String,
    registry: Arc<Registry>,
    /// `None` in a standalone mesh.
    network: Option<Network>,
    started: OnceLock<Started>,
    /// Set by the simulator, to run the service in place of the thread.
    pub(crate) launcher: OnceLock<Launcher>,
}

/// Runs a service that wakes `waker`. The sender must be dropped when the service has stopped.
pub(crate) struct Launcher {
    pub(crate) waker: Waker,
    pub(crate) launch: Box<dyn Fn(Service, watch::Sender<bool>) + Send + Sync>,
}

struct Started {
    client: Client,
    /// Becomes `true` when the service has stopped, and closes when the directory is unlocked too.
    is_stopped: watch::Receiver<bool>,
}

/// Wakes the thread. This makes a system call only if the thread is asleep.
struct Signal(Unparker);

/// The membership of a standalone mesh, which has no event loop whose end would stop the service.
struct LeaveOnDrop(Arc<Inbox>);

impl Host {
    pub(crate) const fn new(
        name: String,
        registry: Arc<Registry>,
        network: Option<Network>,
    ) -> Self {
        Self { name, registry, network, started: OnceLock::new(), launcher: OnceLock::new() }
    }

    /// Starts the service with a durable voter. Call this before any other method.
    pub(crate) fn start_voter(&self, voter: VoterConfig, disk: Disk) -> io::Result<()> {
        self.start_with(self.config(Some(voter)), Some(disk))
    }

    /// Starts the service, unless it has been started before.
    pub(crate) fn start_with(&self, config: Config, disk: Option<Disk>) -> io::Result<()> {
        let started = self.start(config, disk)?;
        self.started.set(started).map_err(|_| io::Error::other("strong mode is already in use"))
    }

    fn config(&self, voter: Option<VoterConfig>) -> Config {
        Config { seed: self.registry.runtime.random(), voter, bug: None }
    }

    /// Returns a handle, and starts the service if necessary.
    pub(crate) fn client(&self) -> &Client {
        let start = || {
            let voter = self.network.is_none().then(|| VoterConfig {
                name: self.name.clone(),
                voters: vec![self.name.clone()],
                ..VoterConfig::default()
            });
            self.start(self.config(voter), None).unwrap_or_else(|error| {
                let reason = format!("cannot start strong mode on this peer: {error}");
                self.refuse(Error::Unavailable(Outage::new(reason)))
            })
        };
        &self.started.get_or_init(start).client
    }

    pub(crate) fn metrics(&self) -> Option<Metrics> {
        self.started.get()?.client.inbox.metrics()
    }

    /// Returns a function that reports on the voter without keeping the peer in the mesh.
    pub(crate) fn voter_reporter(&self) -> impl Fn() -> Option<VoterReport> + use<> {
        let inbox = Arc::clone(&self.client().inbox);
        move || VoterReport::new(inbox.metrics()?)
    }

    /// Hands over the leadership, finishes releases and stops the service.
    pub(crate) async fn leave(&self) {
        let Started { client, is_stopped } =
            self.started.get_or_init(|| self.refuse(Error::Stopped));
        if client.inbox.home.is_here() {
            client.inbox.request_leave();
            // An error means that the thread has exited.
            let _ = woken(is_stopped.clone().wait_for(|&is_stopped| is_stopped)).await;
        }
    }

    /// After [`leave`](Self::leave), waits until the voter's directory is unlocked.
    pub(crate) async fn closed(&self) {
        if let Some(started) = self.started.get().filter(|s| s.client.inbox.home.is_here()) {
            let mut is_stopped = started.is_stopped.clone();
            while woken(is_stopped.changed()).await.is_ok() {}
        }
    }

    fn start(&self, config: Config, disk: Option<Disk>) -> io::Result<Started> {
        let parker = Parker::new();
        let signal = || Waker::from(Arc::new(Signal(parker.unparker().clone())));
        let waker = self.launcher.get().map_or_else(signal, |launcher| launcher.waker.clone());
        let open = |network: &Network| {
            let tables = (&network.extensions, &self.registry);
            Extension::open(EXTENSION_NAME, &waker, tables, network.publisher.clone())
        };
        let extension = match self.network.as_ref().map(open).transpose() {
            Ok(extension) => extension,
            Err(ExtensionError::Stopped) => return Ok(self.refuse(Error::Stopped)),
            Err(error) => return Err(io::Error::other(error)),
        };
        let wall = u64::try_from(self.registry.runtime.wall().as_micros()).unwrap_or(u64::MAX);
        let (service, mut client) =
            Service::new(config, extension, &self.registry, waker.clone(), wall);
        let (stopped, is_stopped) = watch::channel(false);
        let inbox = Arc::clone(&client.inbox);
        if let Some(launcher) = self.launcher.get() {
            (launcher.launch)(service, stopped);
        } else {
            thread::Builder::new().name("weft-strong".to_owned()).spawn(move || {
                // A local variable, so that the directory is unlocked before `stopped` is dropped.
                let mut disk = disk;
                run(service, disk.as_mut(), &inbox, (&parker, &waker));
                stopped.send_replace(true);
            })?;
        }
        client.membership = Some(match &self.network {
            Some(network) => Arc::clone(&network.membership),
            None => Arc::new(LeaveOnDrop(Arc::clone(&client.inbox))),
        });
        Ok(Started { client, is_stopped })
    }

    /// Returns a handle without a service, whose calls fail with `error`.
    fn refuse(&self, error: Error) -> Started {
        let inbox = Inbox::new(self.registry.time(), Waker::noop().clone());
        inbox.close(error);
        let client = Client { inbox: Arc::new(inbox), membership: None };
        Started { client, is_stopped: watch::channel(true).1 }
    }
}

/// Steps the service until it has left. Without a disk, writes complete at once.
fn run(
    mut service: Service,
    mut disk: Option<&mut Disk>,
    inbox: &Inbox,
    (parker, waker): (&Parker, &Waker),
) {
    loop {
        if let Some(result) = disk.as_mut().and_then(|disk| disk.poll()) {
            service.handle_written(result);
        }
        service.step(wall_us());
        if service.has_left() {
            return;
        }
        match (service.take_write(), &mut disk) {
            (Some(write), Some(disk)) => disk.write(write, waker),
            (Some(_), None) => {
                service.handle_written(Ok(()));
                continue;
            }
            (None, _) => {}
        }
        match service.deadline() {
            Some(deadline) => parker.park_timeout(deadline.saturating_sub(inbox.now())),
            None => parker.park(),
        }
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.0.unpark();
    }
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        self.0.request_leave();
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_started = self.started.get().is_some();
        f.debug_struct("Host").field("is_started", &is_started).finish_non_exhaustive()
    }
}
