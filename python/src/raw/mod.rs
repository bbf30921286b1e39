//! All unsafe code of the module: a static reference, system calls and calls of Python code.

#![expect(unsafe_code, reason = "see the module documentation")]

pub(crate) mod callback;

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::ptr;
use std::sync::atomic::AtomicPtr;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Release};
use std::time::Duration;

/// An optional `&'static T` that can be replaced. It has no lock that a fork could inherit.
pub(crate) struct StaticRef<T: Sync + 'static>(AtomicPtr<T>);

// Release and Acquire: a thread that sees the pointer also sees the value.
impl<T: Sync> StaticRef<T> {
    pub(crate) const fn new() -> Self {
        Self(AtomicPtr::new(ptr::null_mut()))
    }

    #[inline]
    pub(crate) fn get(&self) -> Option<&'static T> {
        // SAFETY: the pointer is null, or was made from a `&'static T`.
        unsafe { self.0.load(Acquire).as_ref() }
    }

    pub(crate) fn set(&self, value: Option<&'static T>) {
        self.0.store(value.map_or(ptr::null(), ptr::from_ref).cast_mut(), Release);
    }

    /// Sets the reference unless another thread has, and returns the one in effect.
    pub(crate) fn get_or_set(&self, value: &'static T) -> &'static T {
        let new = ptr::from_ref(value).cast_mut();
        let _ = self.0.compare_exchange(ptr::null_mut(), new, AcqRel, Acquire);
        self.get().unwrap_or(value)
    }
}

/// Runs the handlers after every fork, even one that bypasses Python's own hooks.
pub(crate) fn on_fork(in_parent: extern "C" fn(), in_child: extern "C" fn()) -> io::Result<()> {
    // SAFETY: the interpreter never unloads an extension module, so the handlers stay valid.
    match unsafe { libc::pthread_atfork(None, Some(in_parent), Some(in_child)) } {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code)),
    }
}

/// Runs code that may start threads, so that those never receive the application's signals.
///
/// Python can delay indefinitely the handler of a signal that another thread has received.
pub(crate) fn without_signals<R>(run: impl FnOnce() -> R) -> R {
    struct Restore(libc::sigset_t);
    impl Drop for Restore {
        fn drop(&mut self) {
            // SAFETY: the set is valid, and the last argument may be null.
            unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &raw const self.0, ptr::null_mut()) };
        }
    }
    // SAFETY: a `sigset_t` consists of integers, and all pointers are valid.
    let _restore = unsafe {
        let (mut blocked, mut previous) = std::mem::zeroed();
        libc::sigfillset(&raw mut blocked);
        for fault in [libc::SIGBUS, libc::SIGFPE, libc::SIGILL, libc::SIGSEGV] {
            libc::sigdelset(&raw mut blocked, fault);
        }
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const blocked, &raw mut previous);
        Restore(previous)
    };
    run()
}

pub(crate) fn user_id() -> u32 {
    // SAFETY: the call has no arguments, and cannot fail.
    unsafe { libc::geteuid() }
}

/// Reads `CLOCK_MONOTONIC`.
pub(crate) fn monotonic() -> Duration {
    // SAFETY: `timespec` consists of integers.
    let mut now: libc::timespec = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer is valid. Every supported system has this clock, so the call succeeds.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    Duration::new(now.tv_sec.try_into().unwrap_or(0), now.tv_nsec.try_into().unwrap_or(0))
}

/// Takes a POSIX record lock on one byte. Returns `false` if another process has it.
pub(crate) fn try_lock(file: &File, byte: u32) -> io::Result<bool> {
    match record_lock(file, libc::F_SETLK, true, byte) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EACCES | libc::EAGAIN)) => {
            Ok(false)
        }
        result => result.map(|_| true),
    }
}

pub(crate) fn unlock(file: &File, byte: u32) -> io::Result<()> {
    record_lock(file, libc::F_SETLK, false, byte).map(drop)
}

/// Returns the ID of the other process that has locked a byte, if any.
pub(crate) fn lock_holder(file: &File, byte: u32) -> io::Result<Option<i32>> {
    let lock = record_lock(file, libc::F_GETLK, true, byte)?;
    Ok((lock.l_type != lock_type(false)).then_some(lock.l_pid))
}

fn record_lock(file: &File, command: i32, is_locked: bool, byte: u32) -> io::Result<libc::flock> {
    // SAFETY: `flock` consists of integers. Zero also selects offsets from the file's start.
    let mut lock: libc::flock = unsafe { std::mem::zeroed() };
    (lock.l_type, lock.l_start, lock.l_len) = (lock_type(is_locked), byte.into(), 1);
    // SAFETY: the descriptor is open, and both commands take a pointer to a `flock`.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(lock),
    }
}

const fn lock_type(is_locked: bool) -> libc::c_short {
    (if is_locked { libc::F_WRLCK } else { libc::F_UNLCK }) as _
}
