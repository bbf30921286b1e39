//! State shared by the directory handle, the supervisor and chitchat's socket.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard};

use arc_swap::ArcSwap;
use tokio::sync::Notify;

use super::lock;
use super::metadata::Book;
use super::stats::{Counters, DirectoryStats};

/// Commands from the handle, which the supervisor applies when it next wakes.
#[derive(Debug)]
pub(super) struct Wishes {
    /// The desired metadata of this peer.
    pub(super) own: BTreeMap<String, String>,
    pub(super) contacts: VecDeque<SocketAddr>,
    pub(super) stop: bool,
}

impl Wishes {
    pub(super) fn new(own: BTreeMap<String, String>) -> Self {
        Self { own, contacts: VecDeque::new(), stop: false }
    }
}

/// The state shared between the directory's tasks.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) counters: Counters,
    pub(super) book: ArcSwap<Book>,
    /// Signaled when chitchat's state may have changed.
    pub(super) moved: Notify,
    wishes: Mutex<Wishes>,
    pub(super) wished: Notify,
    pub(super) message_id: AtomicU32,
}

impl Shared {
    pub(super) fn new(wishes: Wishes) -> Self {
        Self {
            counters: Counters::default(),
            book: ArcSwap::default(),
            moved: Notify::new(),
            wishes: Mutex::new(wishes),
            wished: Notify::new(),
            message_id: AtomicU32::new(0),
        }
    }

    pub(super) fn wishes(&self) -> MutexGuard<'_, Wishes> {
        lock(&self.wishes)
    }

    /// Updates the commands and wakes the supervisor.
    pub(super) fn wish<T>(&self, change: impl FnOnce(&mut Wishes) -> T) -> T {
        let result = change(&mut self.wishes());
        self.wished.notify_one();
        result
    }

    pub(super) fn next_message_id(&self) -> u32 {
        // Relaxed: IDs only need to be unique, which the atomic increment guarantees.
        self.message_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn stats(&self) -> DirectoryStats {
        let book = self.book.load();
        self.counters.read(book.nodes.len() as u64, book.bytes as u64)
    }
}
