//! Warm restart: saves a cache to a snapshot file and restores it in the next process.
//!
//! A snapshot contains the entries and the position of every stream when it was taken. The next
//! process first replays all invalidations issued since those positions, then restores only the
//! entries that none of them touched.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use thiserror::Error;
use tokio::sync::oneshot;
use weft_cache::EntryMeta;
use weft_proto::event::Marks;
use weft_proto::id::{Boot, KeyHasher, Origin, PeerId, Seq};
use weft_proto::limits::AWAY_MAX;
use weft_proto::wire::bytes::{Reader, Write as _};

use super::Shared;
use super::handle::Cache;
use super::saved_files::SavedFiles;
use crate::log;
use crate::mailbox::Request;
use crate::registry::{Resumption, State};
use crate::runtime::wall_clock;
use crate::snapshot::{
    BLOCK_BYTES, Blocks, Format, Owner, Trailer, atomic_file, blocks, corrupt, invalid, put_block,
};
use crate::types::Codec;

const HEADER: u8 = 0;
const ENTRIES: u8 = 1;
const TRAILER: u8 = 2;

const FORMAT: Format = Format {
    name: "cache snapshot",
    magic: b"weft cache 1\n",
    trailer: TRAILER,
    version: 2,
    oldest_version: 2,
};

/// How long a restore waits for this process to catch up on the invalidations that it missed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);

/// The size of the largest entry that is saved: half the maximum block size.
const ENTRY_BYTES_MAX: usize = 8 << 20;

/// The stored time to live of an entry that does not expire.
const NO_EXPIRY: u64 = u64::MAX;

/// Resumes from the positions that all usable `files` have reached, and returns them.
pub(crate) fn resume_from(
    resumption: &Resumption,
    files: &[PathBuf],
    hasher: &KeyHasher,
) -> Option<Marks> {
    files.first()?;
    let (mut earliest, mut too_old) = (None::<Marks>, Vec::new());
    for file in files {
        atomic_file::remove_abandoned(file, FORMAT.magic);
        let blocks = Blocks::open(file, &FORMAT, hasher);
        let problem = match blocks.and_then(|mut blocks| Header::read(&mut blocks)) {
            Ok(Header { positions, saved_at, .. }) if age(saved_at) < AWAY_MAX => {
                earliest =
                    Some(earliest.map(|earliest| earliest.least(&positions)).unwrap_or(positions));
                continue;
            }
            Ok(header) => {
                too_old.push(header.saved_at);
                "it is more than 12 hours old, or dated in the future".to_owned()
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => error.to_string(),
        };
        let file = file.display().to_string();
        log::warn!("cannot resume from a cache snapshot, starting without it: {file}: {problem}");
    }
    // This runs once, before the mesh starts.
    let _ = resumption.too_old.set(too_old);
    earliest.inspect(|positions| resumption.resume(positions.clone()))
}

/// An error returned by [`Cache::restore_from`].
///
/// The cache remains usable, and nothing was restored: the whole file is verified first.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RestoreError {
    /// The file is unreadable, corrupt, or was not written by [`save_to`](Cache::save_to) with the
    /// same cluster, region, namespace and codec.
    #[error(transparent)]
    File(#[from] io::Error),
    /// The mesh was not started with [`resume`](crate::MeshBuilder::resume) for this file.
    #[error(
        "cannot restore the snapshot: the mesh did not resume from it; pass the file to \
         `MeshBuilder::resume`"
    )]
    NotResumed,
    /// Invalidations for the namespace arrived before its cache was created.
    ///
    /// Create all caches before restoring any of them.
    #[error(
        "cannot restore the snapshot: invalidations arrived before the cache was created; create \
         all caches before restoring any"
    )]
    TooLate,
    /// No reachable peer has all invalidations issued since the file was saved, so any entry could
    /// be stale.
    #[error(
        "cannot restore the snapshot: no reachable peer has the invalidations issued since it was \
         saved"
    )]
    Unproven,
    /// The file is more than twelve hours old, so peers no longer know what has been invalidated
    /// since. A file that is dated in the future, because the clock was set back, counts as too
    /// old.
    #[error("cannot restore the snapshot: it is more than 12 hours old, or dated in the future")]
    TooOld,
}

/// Entry counts from a successful [`Cache::restore_from`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The number of entries in the file.
    pub read: u64,
    /// The number of entries restored. The others were invalidated, had expired, did not fit or
    /// could not be decoded.
    pub restored: u64,
}

impl<V: Clone + Send + Sync + 'static> Cache<V> {
    /// Saves the cache to a snapshot file, and returns the number of entries saved.
    ///
    /// The next process can load the file with [`restore_from`](Self::restore_from). The file is
    /// replaced atomically, so an existing snapshot survives a failure. Temporary files that killed
    /// processes left beside it are removed. This method blocks the thread on disk I/O.
    ///
    /// It skips entries that are attached to a lease, have a [local](crate::Policy::local) policy,
    /// are larger than 8 MiB, or cannot be encoded by `codec`.
    ///
    /// The next [local](crate::Invalidate::local) invalidation removes the file, because no peer
    /// could replay it. If one overlaps this call, the result is 0 and there is no file.
    ///
    /// On Unix, only the owner can read the file.
    ///
    /// # Errors
    ///
    /// - [`NotConnected`](io::ErrorKind::NotConnected) if this peer has not joined the mesh yet,
    ///   which includes a peer that has never met another.
    /// - [`Unsupported`](io::ErrorKind::Unsupported) in a standalone mesh, for a local cache, and
    ///   after [`leave`](crate::Mesh::leave).
    /// - [`AlreadyExists`](io::ErrorKind::AlreadyExists) if `path` holds another kind of file, or a
    ///   snapshot of another cluster, region or namespace. It is left as is.
    /// - Any error from the file system.
    #[doc(alias("snapshot", "persist"))]
    pub fn save_to(&self, path: impl AsRef<Path>, codec: &impl Codec<V>) -> io::Result<u64> {
        let (sender, positions) = oneshot::channel();
        let sent = !self.shared.namespace.is_local
            && self.registry().mailbox().send(Request::Positions(sender));
        let positions =
            sent.then(|| pollster::block_on(tokio::task::unconstrained(positions)).ok()).flatten();
        let positions =
            positions.ok_or(io::ErrorKind::Unsupported)?.ok_or(io::ErrorKind::NotConnected)?;
        let (path, hasher) = (path.as_ref(), self.shared.publisher.hasher());
        // The codec may differ: after a change of codec, the cache's previous file is useless.
        blocks::check_replaceable(path, &FORMAT, hasher, &self.shared.owner(), |_, _| Ok(()))?;
        atomic_file::remove_abandoned(path, FORMAT.magic);
        let epoch = self.shared.saved_files.track(path);
        let saved = atomic_file::replace(path, |file| {
            let saved = self.shared.save(file, codec, &positions)?;
            // Leaving empties the cache, so keep the previous snapshot if the two overlapped.
            if self.shared.is_stopped() {
                Err(io::ErrorKind::Unsupported.into())
            } else {
                Ok(saved)
            }
        })?;
        Ok(if self.shared.saved_files.remove_if_outdated(path, epoch) { 0 } else { saved })
    }

    /// Restores the entries that an earlier process [saved](Self::save_to), except those that have
    /// expired or been invalidated since.
    ///
    /// The same file must be passed to [`MeshBuilder::resume`](crate::MeshBuilder::resume) when the
    /// mesh starts.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let file = "/var/lib/shop/users";
    /// let mesh = weft::Mesh::builder("shop").seed("127.0.0.1:7947").resume(file).start().await?;
    /// let users = mesh.cache::<String>("users")?; // Create all caches before restoring any.
    /// match users.restore_from(file, weft::Raw).await {
    ///     Ok(restored) => println!("restored {} users", restored.restored),
    ///     Err(error) => println!("starting with a cold cache: {error}"),
    /// }
    /// // Save periodically, and before leaving the mesh.
    /// users.save_to(file, &weft::Raw)?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Requirements
    ///
    /// - Create all caches before restoring any. The peer delays joining until the first restore,
    ///   for at most five seconds, so that no invalidation arrives before its cache exists.
    /// - The file must be less than twelve hours old.
    /// - A reachable peer must have been running since the file was saved, because this peer
    ///   fetches the invalidations that it missed before it restores anything. Otherwise the call
    ///   takes a minute to fail, so do not make your service's startup wait for it.
    ///
    /// # Limitations
    ///
    /// Invalidations from a peer that is currently unreachable take effect only when it returns, as
    /// for any cache. With [`HorizonPolicy::Strict`](crate::mesh::HorizonPolicy::Strict), the restore
    /// waits for them.
    ///
    /// # Errors
    ///
    /// Returns a [`RestoreError`] if the file cannot be read or a requirement is not met.
    #[doc(alias("warm_restart", "warm_start"))]
    pub async fn restore_from(
        &self,
        path: impl AsRef<Path>,
        codec: impl Codec<V>,
    ) -> Result<Restored, RestoreError> {
        self.registry().resumption().advance_to(State::Replaying);
        let (cache, path) = (self.clone(), path.as_ref().to_owned());
        let (sender, restored) = oneshot::channel();
        let restore = move || {
            // The caller may have given up.
            let guard = RestoreGuard(&cache.shared);
            let _ = sender.send(guard.0.restore(&path, &codec));
        };
        // Use a separate thread, because restoring blocks on I/O and calls the application's codec.
        thread::Builder::new().name("weft-restore".to_owned()).spawn(restore)?;
        let panicked = || io::Error::other("cannot restore the snapshot: the codec panicked");
        restored.await.map_err(|_| panicked())?
    }
}

/// Ends the table's restore phase when dropped, even if the codec panics.
struct RestoreGuard<'a, V: Clone + Send + Sync + 'static>(&'a Shared<V>);

impl<V: Clone + Send + Sync + 'static> Drop for RestoreGuard<'_, V> {
    fn drop(&mut self) {
        self.0.store.end_restoring();
    }
}

/// The first block of a file.
struct Header {
    /// The wall-clock time of the save.
    saved_at: Duration,
    codec: Vec<u8>,
    positions: Marks,
}

fn put_positions(block: &mut Vec<u8>, positions: &BTreeMap<Origin, Seq>) {
    block.put_u32(u32::try_from(positions.len()).unwrap_or(u32::MAX));
    for (origin, seq) in positions {
        block.put_u64(origin.peer.0);
        block.put_u64(origin.boot.0);
        block.put_u64(seq.0);
    }
}

impl Header {
    fn write(&self) -> Vec<u8> {
        let mut block = vec![HEADER];
        block.put_u64(u64::try_from(self.saved_at.as_millis()).unwrap_or(u64::MAX));
        // Codec names are at most 32 bytes long.
        block.put_u8(u8::try_from(self.codec.len()).unwrap_or(u8::MAX));
        block.extend(&self.codec[..self.codec.len().min(u8::MAX.into())]);
        put_positions(&mut block, &self.positions.applied);
        put_positions(&mut block, &self.positions.forgotten);
        block
    }

    fn read(blocks: &mut Blocks<'_, impl io::Read + io::Seek>) -> io::Result<Self> {
        let block = blocks.next()?;
        let mut reader = Reader::new(&block[1..]);
        let saved_at = Duration::from_millis(reader.u64().map_err(corrupt)?);
        let len = reader.u8().map_err(corrupt)?;
        let codec = reader.take(len.into()).map_err(corrupt)?.to_vec();
        let mut read_positions = || {
            let count = reader.u32().map_err(corrupt)?;
            let position = |_| {
                let peer = PeerId(reader.u64().map_err(corrupt)?);
                let boot = Boot(reader.u64().map_err(corrupt)?);
                Ok((Origin { peer, boot }, Seq(reader.u64().map_err(corrupt)?)))
            };
            (0..count).map(position).collect::<io::Result<_>>()
        };
        let positions = Marks { applied: read_positions()?, forgotten: read_positions()? };
        Ok(Self { saved_at, codec, positions })
    }
}

/// Returns the time since `saved_at`. If the wall clock was set back, any time may have passed.
fn age(saved_at: Duration) -> Duration {
    wall_clock().checked_sub(saved_at).unwrap_or(Duration::MAX)
}

/// In-memory variants of [`Cache::save_to`] and [`Cache::restore_from`] for the simulator, which
/// has no files or wall clock.
#[cfg(feature = "planted")]
impl<V: Clone + Send + Sync + 'static> Cache<V> {
    pub(crate) fn save_to_bytes(
        &self,
        file: &mut Vec<u8>,
        codec: &impl Codec<V>,
        positions: &Marks,
    ) {
        self.shared.save(file, codec, positions).expect("invariant: writing to a Vec cannot fail");
    }

    pub(crate) fn restore_from_bytes(
        &self,
        file: &[u8],
        codec: &impl Codec<V>,
        age: Duration,
    ) -> Result<Restored, RestoreError> {
        let mut blocks =
            Blocks::read(io::Cursor::new(file), &FORMAT, self.shared.publisher.hasher())?;
        Header::read(&mut blocks)?;
        self.shared.restore_entries(&mut blocks, codec, age)
    }
}

impl<V: Clone + Send + Sync + 'static> Shared<V> {
    fn owner(&self) -> Owner {
        Owner::new(self.namespace.name.as_str(), self.registry().mailbox().region())
    }

    /// Writes all entries, which reflect at least the records up to `positions`.
    pub(super) fn save(
        &self,
        file: &mut impl io::Write,
        codec: &impl Codec<V>,
        positions: &Marks,
    ) -> io::Result<u64> {
        let hasher = self.publisher.hasher();
        file.write_all(FORMAT.magic)?;
        let header = Header {
            saved_at: wall_clock(),
            codec: codec.name().into(),
            positions: positions.clone(),
        };
        put_block(file, hasher, &header.write())?;
        let (mut block, mut count, mut next) = (vec![ENTRIES], 0, Some(0));
        while let Some(from) = next {
            let mut found = Vec::new();
            next = self.store.scan(from, |entry| {
                let has_lease = entry.tags().first().is_some_and(|&tag| weft_cache::is_lease(tag));
                // An entry without an age is stale.
                let is_shared = !self.is_local_key(entry.key()) && !self.is_quarantined();
                if !has_lease && is_shared && entry.age().is_some() {
                    let (key, tags) = (entry.key().to_vec(), entry.tags_of_copy());
                    let ttl = self.ttl_of_copy(&key, entry.expires_in());
                    found.push((key, tags, ttl, entry.value().clone()));
                }
            });
            for (key, tags, ttl, value) in found {
                // The codec is application code, so call it outside the scan.
                let encoded = codec.encode(&value).ok();
                let Some(value) =
                    encoded.filter(|value| key.len() + value.len() <= ENTRY_BYTES_MAX)
                else {
                    continue;
                };
                let ttl = ttl
                    .map_or(NO_EXPIRY, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(NO_EXPIRY));
                block.put_u64(ttl);
                block.put_u8(u8::try_from(tags.len()).map_err(io::Error::other)?);
                tags.iter().for_each(|&tag| block.put_u32(tag));
                for bytes in [&key, &value] {
                    block.put_u32(u32::try_from(bytes.len()).map_err(io::Error::other)?);
                    block.extend(bytes);
                }
                count += 1;
                if block.len() >= BLOCK_BYTES {
                    put_block(file, hasher, &block)?;
                    block.truncate(1);
                }
            }
        }
        put_block(file, hasher, &block)?;
        put_block(file, hasher, &Trailer::encode(&FORMAT, count, &self.owner()))?;
        Ok(count)
    }

    /// Verifies the file, waits until this process has caught up, and restores the valid entries.
    fn restore(&self, path: &Path, codec: &impl Codec<V>) -> Result<Restored, RestoreError> {
        let mut blocks = Blocks::open(path, &FORMAT, self.publisher.hasher())?;
        let header = Header::read(&mut blocks)?;
        self.owner().check(&blocks.trailer()?)?;
        // The open file stays readable, and the fence keeps this process from restoring too much.
        self.saved_files.track(path);
        self.saved_files.remove_if_outdated(path, SavedFiles::INHERITED);
        if header.codec != codec.name().as_bytes() {
            let (saved_name, expected_name) =
                (String::from_utf8_lossy(&header.codec), codec.name());
            let problem =
                format!("snapshot was saved with codec {saved_name:?}, not {expected_name:?}");
            return Err(invalid(&problem).into());
        }
        blocks.peek(|blocks| read_entries(blocks, |_| {}))?;
        let resumption = self.registry().resumption();
        if resumption.too_old.get().is_some_and(|saved| saved.contains(&header.saved_at)) {
            return Err(RestoreError::TooOld);
        }
        if !resumption.covers(&header.positions) {
            return Err(RestoreError::NotResumed);
        }
        let start = Instant::now();
        while !resumption.wait(State::CaughtUp) {
            if start.elapsed() > CATCH_UP_TIMEOUT || !self.registry().mailbox().is_open() {
                return Err(RestoreError::Unproven);
            }
        }
        let age = age(header.saved_at);
        if age >= AWAY_MAX {
            return Err(RestoreError::TooOld);
        }
        self.restore_entries(&mut blocks, codec, age)
    }

    /// Stores the entries of a file that was saved `age` ago.
    ///
    /// Every record published between the save and this process's start must have been applied.
    fn restore_entries(
        &self,
        blocks: &mut Blocks<'_, impl io::Read + io::Seek>,
        codec: &impl Codec<V>,
        age: Duration,
    ) -> Result<Restored, RestoreError> {
        let registered_at = self.registered_at.get().copied().unwrap_or_default();
        if !self
            .registry()
            .resumption()
            .has_missed_nothing(self.namespace.name.as_str(), registered_at)
        {
            return Err(RestoreError::TooLate);
        }
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(NO_EXPIRY);
        let mut restored = 0;
        let read = read_entries(blocks, |SavedEntry { ttl_ms, tags, key, value }| {
            let ttl = match ttl_ms {
                NO_EXPIRY => None,
                ttl_ms if ttl_ms <= age_ms => return,
                ttl_ms => Some(Duration::from_millis(ttl_ms - age_ms)),
            };
            let has_lease = tags.iter().any(|&tag| weft_cache::is_lease(tag));
            if has_lease || self.is_local_key(key) || self.store.is_clogged() {
                return;
            }
            let Ok(value) = codec.decode(value) else { return };
            let meta = EntryMeta { ttl, tags: &tags, refused: None };
            restored += u64::from(self.store.restore(self.hash(key), key, value, meta).is_ok());
        })?;
        Ok(Restored { read, restored })
    }
}

/// A cache entry as it is stored in a file.
struct SavedEntry<'a> {
    /// The time to live that remained at the save, or [`NO_EXPIRY`].
    ttl_ms: u64,
    tags: Vec<u32>,
    key: &'a [u8],
    value: &'a [u8],
}

/// Reads the blocks after the header, passes each entry to `visit`, and returns their number.
fn read_entries(
    blocks: &mut Blocks<'_, impl io::Read + io::Seek>,
    mut visit: impl FnMut(SavedEntry<'_>),
) -> io::Result<u64> {
    let mut count = 0;
    loop {
        let block = blocks.next()?;
        let mut reader = Reader::new(&block[1..]);
        match block[0] {
            ENTRIES => {}
            TRAILER if reader.u64().map_err(corrupt)? == count => return Ok(count),
            other => return Err(corrupt(other)),
        }
        while !reader.is_empty() {
            let ttl_ms = reader.u64().map_err(corrupt)?;
            let tags = (0..reader.u8().map_err(corrupt)?).map(|_| reader.u32());
            let tags = tags.collect::<Result<_, _>>().map_err(corrupt)?;
            let mut bytes = || {
                let len = reader.u32().map_err(corrupt)? as usize;
                reader.take(len).map_err(corrupt)
            };
            visit(SavedEntry { ttl_ms, tags, key: bytes()?, value: bytes()? });
            count += 1;
        }
    }
}
