//! The roster: a file in which the processes of one application on one host find each other.
//!
//! Each process takes the first free slot, and writes its address there. Its state is a set of
//! POSIX record locks, which the kernel releases when it dies and which a forked child does not
//! inherit. The roster is therefore exact, and no process ever waits for another to read it.
//!
//! A slot has 64 bytes: an address, padded with spaces. The format's version is in the file's name.
//! Closing any descriptor of the file releases all of a process's locks, so a member opens it once.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use pyo3::prelude::*;
use sha2::{Digest as _, Sha256};

use crate::raw;

/// The most processes of one application on one host, and the size of the largest simulated mesh.
const SLOTS_MAX: u32 = 1_000;
const SLOT_BYTES: u32 = 64;

/// The locks of a slot, by their offset in it.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    Taken = 0,
    /// The address is that of a running peer.
    Listening = 1,
    /// The process may have cached values.
    Caching = 2,
}

/// Another process in the roster.
pub(crate) struct Sibling {
    pub(crate) slot: u32,
    pub(crate) pid: i32,
}

/// This process's slot, which is free again when this is dropped.
pub(crate) struct Roster {
    file: File,
    pub(crate) slot: u32,
}

impl Sibling {
    /// Returns whether a signal such as that of Ctrl-Z has stopped it. Only Linux reports this.
    pub(crate) fn is_stopped(&self) -> bool {
        let stat = std::fs::read(format!("/proc/{}/stat", self.pid)).unwrap_or_default();
        stat.rsplit(|&byte| byte == b')').next().is_some_and(|rest| rest.starts_with(b" T"))
    }
}

impl Roster {
    pub(crate) fn enter(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).mode(0o600).open(path)?;
        for slot in 0..SLOTS_MAX {
            if raw::try_lock(&file, byte_of(slot, Stage::Taken))? {
                return Ok(Self { file, slot });
            }
        }
        Err(io::Error::other(format!("all {SLOTS_MAX} slots are in use; run fewer processes")))
    }

    /// Returns whether `path` still leads to this file.
    pub(crate) fn is_at(&self, path: &Path) -> io::Result<bool> {
        Ok(path.metadata()?.ino() == self.file.metadata()?.ino())
    }

    /// Returns the address that the slot's current or last process had.
    pub(crate) fn address(&self, slot: u32) -> Option<SocketAddr> {
        read_address(&self.file, slot)
    }

    /// Publishes this process's address. Of two processes that do so and then list their siblings,
    /// at least one sees the other.
    pub(crate) fn listen_at(&self, address: SocketAddr) -> io::Result<()> {
        let line = format!("{address:width$}\n", width = SLOT_BYTES as usize - 1);
        self.file.write_all_at(line.as_bytes(), byte_of(self.slot, Stage::Taken).into())?;
        self.reach(Stage::Listening)
    }

    pub(crate) fn reach(&self, stage: Stage) -> io::Result<()> {
        if raw::try_lock(&self.file, byte_of(self.slot, stage))? {
            Ok(())
        } else {
            Err(io::Error::other("another program has locked it"))
        }
    }

    /// Tells the others not to wait for this process, but keeps its slot and thus its name.
    pub(crate) fn withdraw(&self) {
        for stage in [Stage::Caching, Stage::Listening] {
            // Closing the file releases the lock soon anyway.
            let _ = raw::unlock(&self.file, byte_of(self.slot, stage));
        }
    }

    /// Returns the other processes that have reached `stage`.
    pub(crate) fn siblings(&self, stage: Stage) -> io::Result<Vec<Sibling>> {
        let sibling = |slot| {
            let pid = raw::lock_holder(&self.file, byte_of(slot, stage));
            pid.map(|pid| pid.map(|pid| Sibling { slot, pid })).transpose()
        };
        (0..slots_in(&self.file)?).filter_map(sibling).collect()
    }
}

/// Returns every address in a roster, in use or not. A member of the roster must not call this.
#[pyfunction]
pub(crate) fn roster_addresses(path: PathBuf) -> PyResult<Vec<String>> {
    let file = File::open(path)?;
    let addresses = (0..slots_in(&file)?).filter_map(|slot| read_address(&file, slot));
    Ok(addresses.map(|address| address.to_string()).collect())
}

/// Returns 16 hexadecimal digits of a SHA-256 hash. Python's `hashlib` would load OpenSSL.
#[pyfunction]
pub(crate) fn digest(bytes: &[u8]) -> String {
    let start = Sha256::digest(bytes).into_iter().take(8);
    format!("{:016x}", start.fold(0, |number: u64, byte| number << 8 | u64::from(byte)))
}

const fn byte_of(slot: u32, stage: Stage) -> u32 {
    slot * SLOT_BYTES + stage as u32
}

fn slots_in(file: &File) -> io::Result<u32> {
    let slots = file.metadata()?.len().div_ceil(SLOT_BYTES.into());
    Ok(u32::try_from(slots).unwrap_or(SLOTS_MAX).min(SLOTS_MAX))
}

fn read_address(file: &File, slot: u32) -> Option<SocketAddr> {
    let mut line = [0; SLOT_BYTES as usize];
    file.read_exact_at(&mut line, byte_of(slot, Stage::Taken).into()).ok()?;
    str::from_utf8(&line).ok()?.trim().parse().ok()
}
