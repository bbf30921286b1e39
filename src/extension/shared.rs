//! State shared between extensions and the event loop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;

use weft_cache::sync::contained;
use weft_proto::id::{Namespace, Origin};

use super::update::{After, Event, ExtensionError, MemberId};
use crate::replicated::{Changes, Followed, Standing, WriteBatch};

/// The memory charged for a queued message or event in addition to its bytes.
pub(super) const ITEM_OVERHEAD_BYTES: usize = 64;

/// A message for the event loop to send.
pub(super) struct Outgoing {
    pub(super) to: MemberId,
    /// The channel's epoch as the extension knew it. A message for an earlier epoch is dropped.
    pub(super) epoch: u64,
    pub(super) message: Vec<u8>,
    pub(super) after: After,
}

/// Pending requests from an extension to the event loop.
#[derive(Default)]
pub(super) struct Outbox {
    pub(super) followed: Vec<Followed>,
    pub(super) batch: Option<WriteBatch>,
    pub(super) messages: Vec<Outgoing>,
    pub(super) bytes: usize,
    /// The members and epochs of the messages that did not fit.
    pub(super) overflowed: BTreeSet<(MemberId, u64)>,
}

/// An event that waits to be polled.
pub(super) struct Incoming {
    pub(super) event: Event,
    /// Identifies the `Up` or `Reset` that began the current state of the channel.
    pub(super) epoch: u64,
    /// Whether the event must not be delivered before the changes that precede it.
    pub(super) is_causal: bool,
}

impl Incoming {
    pub(super) const fn bytes(&self) -> usize {
        match &self.event {
            Event::Message { message, .. } => ITEM_OVERHEAD_BYTES + message.len(),
            _ => ITEM_OVERHEAD_BYTES,
        }
    }
}

/// The changes, events and state that the event loop has committed for an extension.
pub(super) struct Inbox {
    pub(super) origin: Origin,
    pub(super) changes: Changes,
    pub(super) events: Vec<Incoming>,
    pub(super) event_bytes: usize,
    /// Whether the event loop holds messages back, and must be woken when events are taken.
    pub(super) is_full: bool,
    /// The number of namespaces whose changes are being recorded.
    pub(super) followed: usize,
    /// Whether `changes` includes the last change of the extension's batch.
    pub(super) is_written: bool,
    pub(super) is_discarded: bool,
    pub(super) was_suspended: bool,
    pub(super) is_discovering: bool,
    pub(super) unreachable: Vec<MemberId>,
    pub(super) relayed: Vec<MemberId>,
    pub(super) standing: Standing,
    pub(super) horizon: Option<Duration>,
    /// The highest version that the followed replicas have seen.
    pub(super) version: u64,
    pub(super) is_stopped: bool,
}

/// The queues between one extension and the event loop.
pub(super) struct Shared {
    pub(super) name: Namespace,
    pub(super) waker: Waker,
    outbox: Mutex<Outbox>,
    inbox: Mutex<Inbox>,
}

impl Shared {
    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Default)]
struct TableState {
    open: BTreeMap<Namespace, Arc<Shared>>,
    /// The peer's origin, while its event loop runs.
    origin: Option<Origin>,
}

/// The open extensions of a mesh.
#[derive(Default)]
pub(crate) struct ExtensionTable {
    state: Mutex<TableState>,
    /// Whether the table or an outbox has changed since the event loop last looked. Both sides swap
    /// it with AcqRel, so either the loop sees a change or the extension wakes the loop.
    has_input: AtomicBool,
}

impl ExtensionTable {
    pub(super) fn open(&self, name: &str, waker: &Waker) -> Result<Arc<Shared>, ExtensionError> {
        let (name, waker) = (Namespace::new(name).map_err(ExtensionError::Name)?, contained(waker));
        let mut state = self.lock();
        let origin = state.origin.ok_or(ExtensionError::Stopped)?;
        if state.open.contains_key(&name) {
            return Err(ExtensionError::InUse(name.to_string()));
        }
        let inbox = Mutex::new(Inbox {
            origin,
            changes: Changes::default(),
            events: Vec::new(),
            event_bytes: 0,
            is_full: false,
            followed: 0,
            is_written: false,
            is_discarded: false,
            was_suspended: false,
            is_discovering: true,
            unreachable: Vec::new(),
            relayed: Vec::new(),
            standing: Standing::default(),
            horizon: None,
            version: 0,
            is_stopped: false,
        });
        let shared =
            Arc::new(Shared { name: name.clone(), waker, outbox: Mutex::default(), inbox });
        state.open.insert(name, Arc::clone(&shared));
        Ok(shared)
    }

    pub(super) fn close(&self, name: &Namespace) {
        self.lock().open.remove(name);
    }

    pub(super) fn all(&self) -> Vec<Arc<Shared>> {
        self.lock().open.values().cloned().collect()
    }

    pub(super) fn set_origin(&self, origin: Origin) {
        self.lock().origin = Some(origin);
    }

    /// Reports the end of the event loop to the open extensions, and refuses new ones.
    pub(super) fn stop(&self) {
        if self.lock().origin.take().is_none() {
            return;
        }
        for shared in self.all() {
            shared.inbox().is_stopped = true;
            shared.waker.wake_by_ref();
        }
    }

    /// Announces input. Returns whether the caller must wake the event loop.
    pub(super) fn announce_input(&self) -> bool {
        !self.has_input.swap(true, AcqRel)
    }

    pub(crate) fn has_input(&self) -> bool {
        self.has_input.load(Acquire)
    }

    pub(super) fn take_input(&self) -> bool {
        self.has_input() && self.has_input.swap(false, AcqRel)
    }

    fn lock(&self) -> MutexGuard<'_, TableState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for ExtensionTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ExtensionTable").finish_non_exhaustive()
    }
}
