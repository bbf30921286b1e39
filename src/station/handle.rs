//! The state that a station shares with the handles of its mesh, and their commands.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use arc_swap::ArcSwap;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use weft_cache::sync::woken;
use weft_proto::id::PeerName;
use weft_proto::key::{Key, KeyId};
use weft_proto::node::KeyRefusal;

use super::loop_failed;
use crate::log;
use crate::publish::PublishQueue;
use crate::registry::Registry;
use crate::seeds::Seed;
use crate::services::ServiceTables;
use crate::view::View;
use crate::watch::Channel;

/// Capacity of the command channel, and the most commands handled per iteration. Callers wait while
/// the channel is full.
pub(super) const COMMANDS_MAX: usize = 64;

/// A change to the keyring.
#[derive(Clone, Debug)]
pub(crate) enum KeyCommand {
    /// Adds a key that is accepted on incoming packets.
    Add(Key),
    /// Encrypts outgoing packets with this key, once all live peers confirm that they have it.
    Use(KeyId),
    /// Removes this key, once no live peer encrypts with it.
    Drop(KeyId),
}

/// A request from a `Mesh` handle to the event loop.
#[derive(Debug)]
pub(super) enum Command {
    /// Changes the keyring.
    Keys(KeyCommand, oneshot::Sender<Result<(), KeyRefusal>>),
    /// Publishes a fresh view, then replies.
    Refresh(oneshot::Sender<()>),
    /// Declares a peer permanently gone. The reply is the number of streams that were ended.
    Forget(PeerName, oneshot::Sender<usize>),
    /// Replaces the seeds.
    Seeds(Vec<Seed>),
    /// Replaces the addresses of the application's other processes on this host.
    Siblings(Vec<SocketAddr>),
    /// Makes the event loop panic, for testing.
    #[cfg(feature = "sim")]
    Panic,
}

/// The sizes of a peer's queues.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Capacities {
    pub(crate) queue_records: usize,
    pub(crate) watch_batches: usize,
}

/// State shared between the `Mesh` handles and the event loop.
pub(crate) struct Shared {
    pub(crate) queue: Arc<PublishQueue>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) services: ServiceTables,
    pub(crate) view: ArcSwap<View>,
    /// Set when the current view has been read, which shortens the interval until the next one.
    pub(crate) view_read: AtomicBool,
    /// Notified when a new view is published or the loop stops.
    pub(crate) view_changed: Arc<Notify>,
    pub(crate) watchers: Arc<Channel>,
    /// Wakes the event loop. Must be called after queueing work for it.
    pub(crate) waker: Waker,
    /// Notified when the loop has freed slots in the command channel, or has stopped.
    pub(crate) commands_taken: Notify,
    /// Asks the loop to leave the mesh and stop. This is a flag because a command would have to
    /// wait while the channel is full.
    pub(crate) leave_requested: AtomicBool,
    /// Whether another peer confirmed this peer's head before the loop stopped.
    pub(crate) confirmed: AtomicBool,
    /// Whether the loop stopped with unconfirmed records that other peers may need.
    pub(crate) undelivered: AtomicBool,
    /// See [`LeaveReport::was_last`](crate::mesh::LeaveReport::was_last).
    pub(crate) was_last: AtomicBool,
    /// Whether the loop, as it stopped, logged a warning that an exit must not cut off.
    pub(crate) has_warned: AtomicBool,
    /// Whether the loop has stopped. The view is then final.
    pub(crate) stopped: AtomicBool,
    /// Whether the loop stopped without leaving the mesh.
    pub(crate) failed: AtomicBool,
}

impl Shared {
    pub(crate) fn new(registry: Arc<Registry>, capacities: Capacities, waker: Waker) -> Self {
        let wake = || {
            let waker = waker.clone();
            Box::new(move || waker.wake_by_ref())
        };
        registry.mailbox().open(wake());
        let watchers = Channel::new(capacities.watch_batches, wake());
        Self {
            queue: Arc::new(PublishQueue::new(capacities.queue_records, wake())),
            watchers: Arc::new(watchers.waking_inline(registry.runtime.is_simulated())),
            services: ServiceTables::new(&registry),
            registry,
            view: ArcSwap::default(),
            view_read: AtomicBool::new(false),
            view_changed: Arc::default(),
            waker,
            commands_taken: Notify::new(),
            leave_requested: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            undelivered: AtomicBool::new(false),
            was_last: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            failed: AtomicBool::new(false),
        }
    }

    /// Asks the loop to leave the mesh, without waiting for it.
    pub(crate) fn request_leave(&self) {
        self.leave_requested.store(true, Ordering::Release);
        self.waker.wake_by_ref();
    }

    /// See [`Running::is_stopped`].
    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire) || !self.queue.is_here()
    }

    /// Returns `true` if the loop stopped without leaving the mesh.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_stopped() && self.failed.load(Ordering::Relaxed)
    }

    /// Stops the caches and notifies publishers, mailbox callers and watchers. Idempotent.
    pub(super) fn shutdown(&self) {
        // Stop the caches first, so that a caller that observes `stopped` finds them empty.
        self.registry.stop();
        self.close();
    }

    /// Like [`shutdown`](Self::shutdown), but leaves the caches as they are.
    pub(crate) fn close(&self) {
        if self.stopped.swap(true, Ordering::AcqRel) {
            return;
        }
        self.queue.end();
        self.registry.mailbox().close();
        self.view_changed.notify_waiters();
        self.commands_taken.notify_waiters();
        self.watchers.close();
    }
}

/// Shuts down the shared state on drop, so that callers are notified even if the loop panics.
pub(crate) struct ShutdownGuard(pub(crate) Arc<Shared>);

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        if !self.0.stopped.load(Ordering::Acquire) {
            // No more records will be applied, so the horizon cannot prove freshness.
            self.0.registry.horizon().lose();
            // Relaxed: readers check `stopped` first, which `shutdown` sets below.
            self.0.failed.store(true, Ordering::Relaxed);
            log::error!("{}", loop_failed());
        }
        self.0.shutdown();
    }
}

/// A running event loop. Dropping it makes the peer leave the mesh in the background.
pub(crate) struct Running {
    pub(crate) shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running").field("stopped", &self.is_stopped()).finish_non_exhaustive()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The loop leaves the mesh when it finds the command channel closed, so close the channel
        // before waking it.
        self.commands = mpsc::channel(1).0;
        self.shared.waker.wake_by_ref();
    }
}

impl Running {
    /// Returns a handle, and the receiver of its commands.
    pub(super) fn new(shared: Arc<Shared>) -> (Self, mpsc::Receiver<Command>) {
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        (Self { shared, commands }, receiver)
    }

    /// Queues a command. Returns `false` if the loop has stopped or belongs to the parent of this
    /// forked process.
    ///
    /// A command occupies a slot only from when it is queued until the loop receives it. Waiting
    /// callers reserve nothing, so a future that is never polled again cannot block other callers.
    async fn send_command(&self, mut command: Command) -> bool {
        while !self.is_stopped() {
            // Register before checking and sending. `shutdown` sets `stopped` before it notifies,
            // so neither a free slot nor a shutdown is missed.
            let taken = self.shared.commands_taken.notified();
            if self.is_stopped() {
                break;
            }
            match self.commands.try_send(command) {
                Ok(()) => {
                    self.shared.waker.wake_by_ref();
                    return true;
                }
                Err(TrySendError::Closed(_)) => break,
                Err(TrySendError::Full(unsent)) => command = unsent,
            }
            woken(taken).await;
        }
        false
    }

    /// Leaves the mesh and returns whether a peer confirmed the head. The loop enforces the
    /// timeout.
    pub(crate) async fn leave(&self) -> bool {
        if !self.shared.queue.is_here() {
            return false;
        }
        self.shared.request_leave();
        self.stopped().await;
        self.shared.confirmed.load(Ordering::Acquire)
    }

    /// Changes the keyring. Returns `None` if the loop has stopped.
    pub(crate) async fn change_keys(&self, command: KeyCommand) -> Option<Result<(), KeyRefusal>> {
        let (reply, outcome) = oneshot::channel();
        if !self.send_command(Command::Keys(command, reply)).await {
            return None;
        }
        woken(outcome).await.ok()
    }

    /// Makes the loop panic and waits for it to stop.
    #[cfg(feature = "sim")]
    pub(crate) async fn fail(&self) {
        self.send_command(Command::Panic).await;
        self.commands.closed().await;
    }

    /// Waits until the view shows everything that happened before this call.
    pub(crate) async fn refresh(&self) {
        let (reply, done) = oneshot::channel();
        if self.send_command(Command::Refresh(reply)).await {
            // If the loop stops first, its final view is the most recent one possible.
            let _ = woken(done).await;
        }
    }

    /// Returns a future that completes when the next view is published, or `None` if the loop has
    /// stopped.
    pub(crate) fn view_changed(&self) -> Option<OwnedNotified> {
        if self.is_stopped() {
            return None;
        }
        // Register before checking again: `shutdown` sets `stopped` before it notifies.
        let changed = Arc::clone(&self.shared.view_changed).notified_owned();
        (!self.is_stopped()).then_some(changed)
    }

    /// Declares `peer` permanently gone. Returns the number of streams that were ended, or zero if
    /// the loop has stopped.
    pub(crate) async fn forget(&self, peer: PeerName) -> usize {
        let (reply, forgotten) = oneshot::channel();
        if !self.send_command(Command::Forget(peer, reply)).await {
            return 0;
        }
        woken(forgotten).await.unwrap_or(0)
    }

    /// Queues new seeds for the loop. Does nothing if it has stopped.
    pub(crate) async fn set_seeds(&self, specs: Vec<Seed>) {
        self.send_command(Command::Seeds(specs)).await;
    }

    pub(crate) async fn set_siblings(&self, addrs: Vec<SocketAddr>) {
        self.send_command(Command::Siblings(addrs)).await;
    }

    /// Waits until the loop has stopped, for any reason.
    pub(crate) async fn stopped(&self) {
        if !self.is_stopped() {
            woken(self.commands.closed()).await;
        }
    }

    /// Returns `true` if the loop has stopped or this is a forked child, which has no loop.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.is_stopped()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use weft_cache::Horizon;

    use super::*;
    use crate::watch::BatchWatch;

    fn shared() -> Arc<Shared> {
        let registry = Arc::new(Registry::new(Horizon::unproven()));
        let capacities = Capacities { queue_records: 4, watch_batches: 4 };
        Arc::new(Shared::new(registry, capacities, Waker::noop().clone()))
    }

    #[test]
    fn unpolled_callers_do_not_block_commands_or_leave() {
        let (running, mut receiver) = Running::new(shared());
        let mut pending: Vec<_> =
            (0..2 * COMMANDS_MAX).map(|_| running.refresh().boxed()).collect();
        assert!(pending.iter_mut().all(|future| future.now_or_never().is_none()));
        let mut other = running.refresh().boxed();
        assert!((&mut other).now_or_never().is_none());
        // Drain the channel as the event loop does.
        while receiver.try_recv().is_ok() {}
        running.shared.commands_taken.notify_waiters();
        assert!((&mut other).now_or_never().is_none());
        assert!(receiver.try_recv().is_ok(), "the waiting command should be queued");
        assert!(running.leave().now_or_never().is_none(), "leave should wait for the loop to stop");
        assert!(
            running.shared.leave_requested.load(Ordering::Acquire),
            "the leave flag should be set"
        );
        drop(receiver);
        assert_eq!(running.leave().now_or_never(), Some(false), "no peer confirmed the head");
    }

    #[test]
    fn loop_panic_notifies_publishers_and_watchers() {
        let shared = shared();
        let mut watcher = BatchWatch::new(Some(Arc::clone(&shared.watchers)));
        let guard = ShutdownGuard(Arc::clone(&shared));
        let event_loop = std::thread::spawn(move || {
            let _guard = guard;
            panic!("simulated event loop failure");
        });
        assert!(event_loop.join().is_err());
        assert!(shared.stopped.load(Ordering::Acquire));
        assert!(shared.queue.try_reserve(1, weft_proto::wire::note::Priority::Normal).is_err());
        assert!(matches!(watcher.next().now_or_never(), Some(None)));
    }
}
