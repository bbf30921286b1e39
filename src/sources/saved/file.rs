//! The file of the roster of sources, in format version 1.
//!
//! It has a magic line, a little-endian checksum, and the entries in `MessagePack`. Its name has the
//! version and a hash of the cluster, so that releases and meshes can share a directory. Processes
//! of one mesh share the file, so a save merges with its contents.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{self, Path, PathBuf};

use weft_proto::id::ClusterName;

use crate::log;
use crate::snapshot::atomic_file;
use crate::sources::{Entries, merge};

const MAGIC: &[u8] = b"weft sources 1\n";
/// About twice the size of a full roster with the longest labels.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(crate) struct SourceFile {
    pub(super) path: PathBuf,
    cluster: ClusterName,
    has_failed: bool,
}

/// Returns the merged entries of the files. An unreadable one is logged.
pub(crate) fn load(files: &[SourceFile]) -> Entries {
    let mut entries = Entries::new();
    for file in files {
        match file.read() {
            Ok(saved) => entries = merged(entries, saved),
            Err(error) => file.warn(&error),
        }
    }
    entries
}

impl SourceFile {
    pub(crate) fn new(directory: &Path, cluster: &ClusterName) -> Self {
        let hash = cluster.key_hasher().hash(cluster.as_str().as_bytes()).0;
        let path = directory.join(format!("sources-v1-{hash:016x}"));
        // The application may change its working directory.
        let path = path::absolute(&path).unwrap_or(path);
        Self { path, cluster: cluster.clone(), has_failed: false }
    }

    /// Returns whether it succeeded. The first of a series of failures is logged.
    pub(super) fn save(&mut self, entries: &Entries) -> bool {
        let result = self.read().and_then(|saved| {
            let all = merged(saved.clone(), entries.clone());
            if all == saved { Ok(()) } else { self.write(&all) }
        });
        if let (Err(error), false) = (&result, self.has_failed) {
            self.warn(error);
        }
        self.has_failed = result.is_err();
        result.is_ok()
    }

    /// A missing file has no entries. Nor has a damaged one, which is renamed and logged.
    fn read(&self) -> io::Result<Entries> {
        let mut bytes = Vec::new();
        match crate::file::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Entries::new()),
            opened => opened?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?,
        };
        if let Some(entries) = self.decode(&bytes) {
            return Ok(entries);
        }
        let kept = atomic_file::with_suffix(&self.path, ".invalid");
        fs::rename(&self.path, &kept)?;
        let kept = kept.display().to_string();
        log::warn!(
            "the list of sources is damaged, and was renamed to {kept}; check that each source has \
             a follower"
        );
        Ok(Entries::new())
    }

    fn decode(&self, bytes: &[u8]) -> Option<Entries> {
        let (checksum, body) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        (*checksum == self.checksum(body)).then(|| rmp_serde::from_slice(body).ok())?
    }

    fn write(&self, entries: &Entries) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            // Python refuses a runtime directory that other users can access.
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        atomic_file::remove_abandoned(&self.path, MAGIC);
        let body = rmp_serde::to_vec(entries).map_err(io::Error::other)?;
        let bytes = [MAGIC, &self.checksum(&body), &body].concat();
        atomic_file::replace(&self.path, |file| file.write_all(&bytes))
    }

    fn checksum(&self, body: &[u8]) -> [u8; 8] {
        self.cluster.key_hasher().hash(body).0.to_le_bytes()
    }

    fn warn(&self, error: &io::Error) {
        let warning = format!(
            "cannot keep the list of sources in {}: {error}; check the path, its permissions and \
             the free space, or a restart of all peers may hide a missing follower",
            self.path.display()
        );
        log::warn!("{warning}");
    }
}

fn merged(mut entries: Entries, others: Entries) -> Entries {
    for (key, entry) in others {
        merge(&mut entries, &key, entry);
    }
    entries
}
