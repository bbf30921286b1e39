//! Sockets that a forked child does not keep.
//!
//! A child's copy would keep the port bound, or the connection open, after the parent has closed
//! its own. Linux has no close-on-fork flag, so the child's fork handler releases them.

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, RawFd};
use std::sync::{Mutex, MutexGuard, PoisonError};

static TABLE: Mutex<Table> = Mutex::new(Table { fds: BTreeMap::new(), next: 0, first_own: 0 });

/// The descriptor of each [`Private`], by its serial number.
struct Table {
    fds: BTreeMap<u64, RawFd>,
    next: u64,
    /// Lower numbers are an ancestor's. A daemon may have closed and reused their descriptors.
    first_own: u64,
}

/// The owner of a socket that is released in forked children.
#[derive(Debug)]
pub(crate) struct Private<T> {
    owner: T,
    number: u64,
}

/// The locked table. No fork happens while it is held.
pub(crate) struct PrivateSockets(MutexGuard<'static, Table>);

impl PrivateSockets {
    pub(crate) fn lock() -> Self {
        Self(TABLE.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds the descriptor that `fd` selects, which `owner` must keep open until it is dropped.
    pub(crate) fn add<T>(mut self, owner: T, fd: fn(&T) -> BorrowedFd<'_>) -> Private<T> {
        let number = self.0.next;
        self.0.next += 1;
        self.0.fds.insert(number, fd(&owner).as_raw_fd());
        Private { owner, number }
    }

    /// Replaces each socket with a closed pipe, unless no descriptors are left for one. Closing the
    /// socket instead would let its owner use or close whichever file took its number.
    pub(crate) fn release_in_child(self) {
        let Self(mut table) = self;
        let first = table.first_own;
        table.first_own = table.next;
        let Ok((placeholder, _)) = std::io::pipe() else { return };
        for (_, &fd) in table.fds.range(first..) {
            // SAFETY: the calls take no pointers and are async-signal-safe. `fd` is open, because
            // it leaves the table before its owner closes it, and it remains open.
            unsafe {
                libc::dup2(placeholder.as_raw_fd(), fd);
                libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC);
            }
        }
    }
}

impl<T> Drop for Private<T> {
    fn drop(&mut self) {
        PrivateSockets::lock().0.fds.remove(&self.number);
    }
}

impl<T> Deref for Private<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.owner
    }
}

impl<T> DerefMut for Private<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.owner
    }
}

impl<T: AsFd> AsFd for Private<T> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.owner.as_fd()
    }
}
