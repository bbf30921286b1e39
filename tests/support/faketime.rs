//! Wrong clocks for child processes, through Debian's libfaketime.
//!
//! The library creates shared memory that is named after the process ID, and a killed process
//! leaves it behind. The `faketime` command then fails whenever it gets that ID, so tests preload
//! the library, which continues without the memory.

use std::fs;

/// The environment variable that loads the library.
pub const PRELOAD: (&str, &str) = ("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");

/// Returns the environment variables that move the wall clock by `offset`, such as `-90d`.
pub fn skew(offset: &str) -> [(String, String); 3] {
    [PRELOAD, ("FAKETIME", offset), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Removes the shared memory of a child that has just ended, if it left any.
pub fn clean_up(pid: u32) {
    // The semaphore goes last, because the library exits if it finds only the memory.
    for prefix in ["faketime_shm", "sem.faketime_sem"] {
        let _ = fs::remove_file(format!("/dev/shm/{prefix}_{pid}"));
    }
}
