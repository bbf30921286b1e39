//! The runtime: a single-threaded event loop that owns the protocol state machine.
//!
//! The loop processes datagrams, queued records, commands and timers. It applies records to the
//! caches, feeds watchers and publishes status snapshots. It has its own thread, so that a busy or
//! blocking application cannot delay failure detection or repair. A second thread runs slow,
//! infrequent work on tokio: metadata gossip and seed resolution.
//!
//! Application threads never access the state machine. They push to a bounded lock-free queue and
//! read atomically swapped snapshots.

mod diagnostics;
mod error;
mod event_loop;
mod interfaces;
mod io;
mod keys;
mod metadata;
pub(crate) mod seeds;
mod settings;
mod sockets;
mod startup;
mod view;
mod watchers;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use arc_swap::ArcSwap;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use weft_cache::BootTime;
use weft_cache::sync::woken;
use weft_proto::id::PeerName;
use weft_proto::key::{Key, KeyId};
use weft_proto::node::KeyRefusal;
use weft_proto::time::{Instant, Now, Wall};

pub use self::error::StartError;
pub use self::settings::Multicast;
pub(crate) use self::settings::Settings;
use crate::log;
use crate::net::Waker;
use crate::publish::PublishQueue;
use crate::registry::Registry;
use crate::replicated::Spaces;
use crate::view::View;
use crate::watch::Channel;

/// Commands waiting for the loop, which takes so many in one turn. Callers wait while there is no room.
const COMMANDS_MAX: usize = 64;

/// What can be done about keys.
#[derive(Clone, Debug)]
pub(crate) enum KeyCommand {
    /// Accept one more.
    Add(Key),
    /// Close packets with this one, once all say that they have it.
    Use(KeyId),
    /// Accept this one no longer, once nobody uses it.
    Drop(KeyId),
}

/// What the handle asks of the loop.
#[derive(Debug)]
pub(crate) enum Command {
    /// Change the keys.
    Keys(KeyCommand, oneshot::Sender<Result<(), KeyRefusal>>),
    /// Publish a fresh view, then answer.
    Refresh(oneshot::Sender<()>),
    /// A peer is gone for good; the answer tells how many streams that were.
    Forget(PeerName, oneshot::Sender<usize>),
    /// Fail, as a loop never should.
    #[cfg(feature = "sim")]
    Panic,
}

/// What the handle and the loop share.
pub(crate) struct Shared {
    pub(crate) queue: Arc<PublishQueue>,
    pub(crate) registry: Arc<Registry>,
    pub(crate) spaces: Arc<Spaces>,
    pub(crate) view: ArcSwap<View>,
    /// Somebody looked at this view: the next is due sooner.
    pub(crate) view_read: AtomicBool,
    /// There is another view, or the loop has ended.
    pub(crate) view_changed: Arc<Notify>,
    pub(crate) watchers: Arc<Channel>,
    /// Ends the loop's sleep. To be called after something was left for the loop.
    pub(crate) wake: Arc<Waker>,
    /// The loop has taken commands, so that there is room, or has ended.
    pub(crate) commands_taken: Notify,
    /// The loop is to leave the mesh and end. No command: these wait while there is no room.
    pub(crate) leave: AtomicBool,
    /// A peer confirmed the head before the end.
    pub(crate) confirmed: AtomicBool,
    /// The loop has ended; the view no longer changes.
    pub(crate) stopped: AtomicBool,
    /// It ended without having left.
    pub(crate) failed: AtomicBool,
}

impl Shared {
    /// Stops the caches and notifies publishers, token requests and watchers. Idempotent.
    fn end(&self) {
        // First, so that a caller who sees that the loop has ended finds the caches empty.
        self.registry.stop();
        if self.stopped.swap(true, Ordering::AcqRel) {
            return;
        }
        self.queue.end();
        self.registry.token_requests().close();
        self.view_changed.notify_waiters();
        self.commands_taken.notify_waiters();
        self.watchers.end();
    }
}

/// Ends what the loop shares, however the loop ends.
struct End(Arc<Shared>);

impl Drop for End {
    fn drop(&mut self) {
        if !self.0.stopped.load(Ordering::Acquire) {
            // Nothing more is applied, so nothing is proven fresh any more.
            self.0.registry.horizon().lose();
            // Read after `stopped`, which is set below.
            self.0.failed.store(true, Ordering::Relaxed);
            log::error!("{LOOP_FAILED}");
        }
        self.0.end();
    }
}

/// What there is to say of a loop that panicked.
pub(crate) const LOOP_FAILED: &str = "the mesh's event loop has failed: this peer caches nothing \
                                      and rejects writes; restart the process";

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
        // The last handle is gone: the loop leaves in the background when it finds that nobody can
        // give it commands any more. So the channel is closed first, and then the loop is woken.
        self.commands = mpsc::channel(1).0;
        self.shared.wake.wake();
    }
}

impl Running {
    /// Binds the sockets and starts the loop on a thread of its own.
    pub(crate) async fn start(settings: Settings, spaces: Arc<Spaces>) -> Result<Self, StartError> {
        let (started, is_started) = oneshot::channel();
        let (commands, inbox) = mpsc::channel(COMMANDS_MAX);
        let thread = std::thread::Builder::new().name(format!("weft-{}", settings.node.name));
        thread
            .spawn(move || startup::thread_main(settings, spaces, inbox, started))
            .map_err(StartError::Thread)?;
        let ended =
            |_| StartError::Thread(std::io::Error::other("the thread exited during startup"));
        let shared = woken(is_started).await.map_err(ended)??;
        Ok(Self { shared, commands })
    }

    /// Leaves a command for the loop; false when that has ended, or is in another process.
    ///
    /// A caller has a place from when its command is queued until the loop takes it, and none while it waits
    /// for one: a future that is held and not polled keeps nobody else from theirs.
    async fn command(&self, mut command: Command) -> bool {
        while !self.is_stopped() {
            // Before the try, and `end` notifies after it has said so: neither is missed.
            let taken = self.shared.commands_taken.notified();
            if self.is_stopped() {
                break;
            }
            match self.commands.try_send(command) {
                Ok(()) => {
                    self.shared.wake.wake();
                    return true;
                }
                Err(TrySendError::Closed(_)) => break,
                Err(TrySendError::Full(refused)) => command = refused,
            }
            woken(taken).await;
        }
        false
    }

    /// Leaves, and returns whether a peer confirmed the head. The loop keeps the time.
    pub(crate) async fn leave(&self) -> bool {
        if !self.shared.queue.is_here() {
            return false;
        }
        self.shared.leave.store(true, Ordering::Release);
        self.shared.wake.wake();
        self.ended().await;
        self.shared.confirmed.load(Ordering::Acquire)
    }

    /// Has the loop do something about keys; `None` when it has ended.
    pub(crate) async fn keys(&self, command: KeyCommand) -> Option<Result<(), KeyRefusal>> {
        let (answer, outcome) = oneshot::channel();
        if !self.command(Command::Keys(command, answer)).await {
            return None;
        }
        woken(outcome).await.ok()
    }

    /// Has the loop panic, and waits for its end.
    #[cfg(feature = "sim")]
    pub(crate) async fn fail(&self) {
        self.command(Command::Panic).await;
        self.commands.closed().await;
    }

    /// Waits until the view shows everything that happened before this call.
    pub(crate) async fn refresh(&self) {
        let (answer, done) = oneshot::channel();
        if self.command(Command::Refresh(answer)).await {
            // The loop ending in between leaves the last view, which is as fresh as it gets.
            let _ = woken(done).await;
        }
    }

    /// Ends when there is another view than the one that is there now; `None` once there will be none.
    pub(crate) fn view_changed(&self) -> Option<OwnedNotified> {
        if self.is_stopped() {
            return None;
        }
        // In this order: `end` notifies after it has said so.
        let changed = Arc::clone(&self.shared.view_changed).notified_owned();
        (!self.is_stopped()).then_some(changed)
    }

    /// Forgets a peer that is gone for good; how many streams that were. None once the loop ended.
    pub(crate) async fn forget(&self, peer: PeerName) -> usize {
        let (answer, forgotten) = oneshot::channel();
        if !self.command(Command::Forget(peer, answer)).await {
            return 0;
        }
        woken(forgotten).await.unwrap_or(0)
    }

    /// Waits until the loop has ended, however it ends.
    pub(crate) async fn ended(&self) {
        if !self.is_stopped() {
            woken(self.commands.closed()).await;
        }
    }

    /// Whether the loop has ended, or this is a fork, which has none.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.stopped.load(Ordering::Acquire) || !self.shared.queue.is_here()
    }

    /// Whether the loop has ended without having left.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_stopped() && self.shared.failed.load(Ordering::Relaxed)
    }
}

/// Both clocks, as the core wants them.
fn now() -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now {
        // The clock that readers compare with: it counts suspend, so no age told to others is short.
        at: Instant::from_nanos(BootTime::now().as_nanos()),
        wall: Wall::from_micros(u64::try_from(wall.as_micros()).unwrap_or(u64::MAX)),
    }
}

/// Bytes from the system's generator.
pub(crate) fn random_bytes<const N: usize>() -> Result<[u8; N], StartError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| StartError::Random(error.into()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use weft_cache::Horizon;

    use super::*;
    use crate::watch::BatchWatch;

    fn shared() -> Arc<Shared> {
        let registry = Arc::new(Registry::new(Horizon::unproven()));
        Arc::new(Shared {
            queue: Arc::new(PublishQueue::new(4, Box::new(|| {}))),
            spaces: Spaces::new(Arc::clone(&registry)),
            registry,
            view: ArcSwap::from_pointee(View::default()),
            view_read: AtomicBool::new(false),
            view_changed: Arc::default(),
            watchers: Arc::new(Channel::new(4, Box::new(|| {}))),
            wake: Arc::new(Waker::open(false).expect("a waker")),
            commands_taken: Notify::new(),
            leave: AtomicBool::new(false),
            confirmed: AtomicBool::new(false),
            stopped: AtomicBool::new(false),
            failed: AtomicBool::new(false),
        })
    }

    #[test]
    fn callers_that_are_never_polled_again_hold_up_neither_others_nor_leaving() {
        let (commands, mut inbox) = mpsc::channel(COMMANDS_MAX);
        let running = Running { shared: shared(), commands };
        let mut held: Vec<_> = (0..2 * COMMANDS_MAX).map(|_| running.refresh().boxed()).collect();
        assert!(held.iter_mut().all(|each| each.now_or_never().is_none()));
        let mut other = running.refresh().boxed();
        assert!((&mut other).now_or_never().is_none());
        // As the loop does.
        while inbox.try_recv().is_ok() {}
        running.shared.commands_taken.notify_waiters();
        assert!((&mut other).now_or_never().is_none());
        assert!(inbox.try_recv().is_ok(), "it has a place now");
        assert!(running.leave().now_or_never().is_none(), "the loop has not ended yet");
        assert!(running.shared.leave.load(Ordering::Acquire), "it is told");
        drop(inbox);
        assert_eq!(running.leave().now_or_never(), Some(false), "nobody confirmed anything");
    }

    #[test]
    fn however_the_loop_ends_publishers_and_watchers_are_told() {
        let shared = shared();
        let mut watcher = BatchWatch::new(Some(Arc::clone(&shared.watchers)));
        let end = End(Arc::clone(&shared));
        let event_loop = std::thread::spawn(move || {
            let _end = end;
            panic!("as a loop must never");
        });
        assert!(event_loop.join().is_err());
        assert!(shared.stopped.load(Ordering::Acquire));
        assert!(shared.queue.try_reserve(1, weft_proto::wire::note::Priority::Normal).is_err());
        assert!(matches!(watcher.next().now_or_never(), Some(None)));
    }
}
