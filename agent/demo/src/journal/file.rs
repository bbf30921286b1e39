//! Writers and an incremental reader for journal files.

use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use super::entry::{Observed, Origin, Published};

const PUBLISHED_MAGIC: u64 = u64::from_le_bytes(*b"weftpub1");
const APPLIED_MAGIC: u64 = u64::from_le_bytes(*b"weftapp1");
/// The header of a publish journal: magic number, peer and generation.
const PUBLISHED_HEADER_WORDS: usize = 3;
/// An entry of a publish journal: key hash and call time.
const PUBLISHED_ENTRY_WORDS: usize = 2;
/// The header of a watcher journal: the magic number.
const APPLIED_HEADER_WORDS: usize = 1;
/// A block header: kind, hash count, peer, generation, first sequence number and time. The hashes
/// follow it.
const BLOCK_WORDS: usize = 6;
/// More hashes than any packet can contain. A larger count means that the file is not a journal.
const BLOCK_HASHES_MAX: u64 = 1 << 20;
/// Large enough to write a burst of events in one system call, and small enough for the L2 cache.
const APPLIED_BUFFER_BYTES: usize = 256 * 1024;
const WORD_BYTES: usize = size_of::<u64>();

pub(super) const KIND_APPLIED: u64 = 1;
const KIND_FLUSHED: u64 = 2;
const KIND_LAGGED: u64 = 3;
const KIND_UP_TO: u64 = 4;
/// Has the end of its sequence numbers in place of a time.
const KIND_SKIPPED: u64 = 5;

/// Writes the journal of publish calls, with one system call for each.
#[derive(Debug)]
pub(crate) struct PublishedWriter {
    file: File,
}

impl PublishedWriter {
    /// Creates a journal for the stream `origin` at `path`.
    ///
    /// # Errors
    /// Returns an error if the file already exists or cannot be written.
    pub(crate) fn create(path: &Path, origin: Origin) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        file.write_all(&encode_words(&[PUBLISHED_MAGIC, origin.peer, origin.boot]))?;
        Ok(Self { file })
    }

    /// Appends a completed publish call. Entries are in the order of their records.
    ///
    /// # Errors
    /// Returns an error if the write fails. The journal is unreliable after that.
    pub(crate) fn record(&mut self, published: Published) -> io::Result<()> {
        let mut entry = [0; PUBLISHED_ENTRY_WORDS * WORD_BYTES];
        entry[..WORD_BYTES].copy_from_slice(&published.hash.to_le_bytes());
        entry[WORD_BYTES..].copy_from_slice(&published.called_at.to_le_bytes());
        self.file.write_all(&entry)
    }

    /// Appends the records of one call, before it is made. Afterwards, a kill could leave more of
    /// them out of the journal than the one that the ledger allows.
    pub(crate) fn record_ahead(&mut self, hashes: &[u64], called_at: u64) -> io::Result<()> {
        let words: Vec<u64> = hashes.iter().flat_map(|hash| [*hash, called_at]).collect();
        self.file.write_all(&encode_words(&words))
    }
}

/// Writes the journal of watcher events, through a buffer.
///
/// Dropping the writer discards buffered entries; call [`flush`](Self::flush) first.
#[derive(Debug)]
pub(crate) struct AppliedWriter {
    file: File,
    buffer: Vec<u8>,
}

impl AppliedWriter {
    /// Creates a journal at `path`.
    ///
    /// # Errors
    /// Returns an error if the file already exists or cannot be written.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let mut file = File::create_new(path)?;
        file.write_all(&encode_words(&[APPLIED_MAGIC]))?;
        Ok(Self { file, buffer: Vec::with_capacity(APPLIED_BUFFER_BYTES) })
    }

    /// Appends consecutive records of `origin`, starting at `first_seq`, applied at time `at`.
    ///
    /// # Errors
    /// Returns an error if the buffer was full and could not be written.
    pub(crate) fn applied(
        &mut self,
        origin: Origin,
        first_seq: u64,
        at: u64,
        hashes: &[u64],
    ) -> io::Result<()> {
        let count = hashes.len() as u64;
        self.push_block([KIND_APPLIED, count, origin.peer, origin.boot, first_seq, at])?;
        for hash in hashes {
            self.buffer.extend_from_slice(&hash.to_le_bytes());
        }
        Ok(())
    }

    /// Appends the sequence numbers of records that no publish call stands for, if there are any.
    ///
    /// # Errors
    /// Returns an error if the buffer was full and could not be written.
    pub(crate) fn skipped(&mut self, origin: Origin, seqs: Range<u64>) -> io::Result<()> {
        if seqs.is_empty() {
            return Ok(());
        }
        self.push_block([KIND_SKIPPED, 0, origin.peer, origin.boot, seqs.start, seqs.end])
    }

    /// Appends a cache flush event.
    ///
    /// # Errors
    /// Returns an error if the buffer was full and could not be written.
    pub(crate) fn flushed(&mut self) -> io::Result<()> {
        self.push_block([KIND_FLUSHED, 0, 0, 0, 0, 0])
    }

    /// Appends the number of records that the watcher missed.
    ///
    /// # Errors
    /// Returns an error if the buffer was full and could not be written.
    pub(crate) fn lagged(&mut self, records: u64) -> io::Result<()> {
        self.push_block([KIND_LAGGED, 0, 0, 0, records, 0])
    }

    fn push_block(&mut self, head: [u64; BLOCK_WORDS]) -> io::Result<()> {
        if self.buffer.len() >= APPLIED_BUFFER_BYTES {
            self.write_buffer()?;
        }
        self.buffer.extend_from_slice(&encode_words(&head));
        Ok(())
    }

    /// Marks the journal complete up to time `now` and writes the buffer, without `fsync`.
    ///
    /// # Errors
    /// Returns an error if the write fails.
    pub(crate) fn flush(&mut self, now: u64) -> io::Result<()> {
        self.buffer.extend_from_slice(&encode_words(&[KIND_UP_TO, 0, 0, 0, 0, now]));
        self.write_buffer()
    }

    fn write_buffer(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.buffer.clear();
        Ok(())
    }
}

/// Reads a growing journal incrementally, withholding a partially written last entry.
#[derive(Debug)]
pub(crate) struct Tail {
    path: PathBuf,
    file: Option<File>,
    /// The header words. Empty until the whole header has been read.
    header: Vec<u64>,
    /// Bytes read but not yet returned: the start of an entry that is still being written.
    pending: Vec<u8>,
}

impl Tail {
    /// Creates a reader for the journal at `path`, which need not exist yet.
    #[must_use]
    pub(crate) fn new(path: PathBuf) -> Self {
        Self { path, file: None, header: Vec::new(), pending: Vec::new() }
    }

    /// Calls `each` for every publish call appended since the previous read.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or was not written by a [`PublishedWriter`].
    pub(crate) fn published(&mut self, mut each: impl FnMut(Origin, Published)) -> io::Result<()> {
        let words = self.read_pending(PUBLISHED_HEADER_WORDS, PUBLISHED_MAGIC)?;
        let &[_, peer, boot] = self.header.as_slice() else { return Ok(()) };
        let (entries, _partial) = words.as_chunks::<PUBLISHED_ENTRY_WORDS>();
        for &[hash, called_at] in entries {
            each(Origin { peer, boot }, Published { hash, called_at });
        }
        self.pending.drain(..size_of_val(entries));
        Ok(())
    }

    /// Calls `each`, in order, for every watcher event appended since the previous read.
    ///
    /// # Errors
    /// Returns an error if the file cannot be read or was not written by an [`AppliedWriter`].
    pub(crate) fn observed(&mut self, mut each: impl FnMut(Observed)) -> io::Result<()> {
        let words = self.read_pending(APPLIED_HEADER_WORDS, APPLIED_MAGIC)?;
        let mut rest = words.as_slice();
        while let Some((&[kind, count, peer, boot, first_seq, at], body)) = rest.split_first_chunk()
        {
            if count > BLOCK_HASHES_MAX {
                return Err(self.corrupt(&format!("a block of {count} records")));
            }
            // The check above ensures that `count` fits in a `usize`.
            let Some((hashes, after)) = body.split_at_checked(count as usize) else { break };
            each(match kind {
                KIND_APPLIED => {
                    let origin = Origin { peer, boot };
                    Observed::Applied { origin, first_seq, at, hashes: hashes.to_vec() }
                }
                KIND_SKIPPED => {
                    Observed::Skipped { origin: Origin { peer, boot }, seqs: first_seq..at }
                }
                KIND_UP_TO => Observed::UpTo(at),
                KIND_FLUSHED => Observed::Flushed,
                KIND_LAGGED => Observed::Lagged(first_seq),
                other => return Err(self.corrupt(&format!("a block of the unknown kind {other}"))),
            });
            rest = after;
        }
        self.pending.drain(..(words.len() - rest.len()) * WORD_BYTES);
        Ok(())
    }

    /// Reads to the current end of the file, and returns the complete pending words after the
    /// header.
    fn read_pending(&mut self, header_words: usize, magic: u64) -> io::Result<Vec<u64>> {
        if self.file.is_none() {
            match File::open(&self.path) {
                Ok(file) => self.file = Some(file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(error) => return Err(error),
            }
        }
        if let Some(file) = &mut self.file {
            file.read_to_end(&mut self.pending)?;
        }
        let mut words = decode_words(&self.pending);
        if self.header.is_empty() {
            if words.len() < header_words {
                return Ok(Vec::new());
            }
            let entries = words.split_off(header_words);
            self.header = std::mem::replace(&mut words, entries);
            self.pending.drain(..header_words * WORD_BYTES);
        }
        if self.header.first() == Some(&magic) {
            Ok(words)
        } else {
            Err(self.corrupt("the wrong magic number"))
        }
    }

    fn corrupt(&self, reason: &str) -> io::Error {
        let path = self.path.display();
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{path} is not a journal: it has {reason}"),
        )
    }
}

pub(super) fn encode_words(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn decode_words(bytes: &[u8]) -> Vec<u64> {
    let (words, _partial) = bytes.as_chunks::<WORD_BYTES>();
    words.iter().map(|word| u64::from_le_bytes(*word)).collect()
}
