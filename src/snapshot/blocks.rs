//! The file format shared by replica snapshots and saved caches: checksummed blocks.
//!
//! A file starts with a magic string. Each block is a `u32` length, a `u64` checksum and the
//! payload, whose first byte is its type. Checksums use the cluster's key hash function, so a file
//! of another cluster fails them. The first block is the header and the last is the trailer.
//!
//! The trailer is its type, the number of entries (`u64`), the format version (`u8`), and the
//! namespace and region, each after its length (`u8`). In *legacy* files, written by release
//! `b31bfee`, it ends after the number of entries.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use weft_proto::id::KeyHasher;
use weft_proto::wire::bytes::{Reader, Write as _};

/// A block is closed once it has this many bytes. Its last entry may take it beyond that.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;
const BLOCK_BYTES_MAX: usize = 16 << 20;
/// Nothing is appended to a smaller file, because rewriting it costs about as little.
pub(super) const APPENDABLE_BYTES_MIN: u64 = 64 << 10;
/// The length and checksum in front of each block.
const FRAME_BYTES: u64 = 4 + 8;

/// One kind of file.
pub(crate) struct Format {
    /// The name of the format in error messages.
    pub(crate) name: &'static str,
    pub(crate) magic: &'static [u8],
    /// The block type of the trailer.
    pub(crate) trailer: u8,
    /// The version that is written to the trailer.
    pub(crate) version: u8,
    /// The earliest version in a trailer that is still read.
    pub(crate) oldest_version: u8,
}

/// The namespace and region that a file belongs to, within its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    namespace: String,
    /// Empty unless each region is a separate mesh.
    region: String,
}

impl Owner {
    pub(crate) fn new(namespace: &str, region: Option<&str>) -> Self {
        let region = region.unwrap_or_default();
        Self { namespace: namespace.to_owned(), region: region.to_owned() }
    }

    /// Fails if `trailer` names another owner. A legacy file names none.
    ///
    /// Regions are compared only if both have one, so that files stay usable when a mesh is split
    /// into regions or merged again.
    pub(crate) fn check(&self, trailer: &Trailer) -> io::Result<()> {
        let Some(Self { namespace, region }) = &trailer.owner else { return Ok(()) };
        let foreign = |what, found, expected| {
            Err(invalid(&format!("the file belongs to {what} {found:?}, not {expected:?}")))
        };
        if *namespace != self.namespace {
            return foreign("namespace", namespace, &self.namespace);
        }
        if *region != self.region && !region.is_empty() && !self.region.is_empty() {
            return foreign("region", region, &self.region);
        }
        Ok(())
    }
}

/// The last complete trailer of a file.
#[derive(Default)]
pub(crate) struct Trailer {
    /// `None` in a legacy file.
    pub(crate) owner: Option<Owner>,
    /// The offset of each section up to this one. A section ends with a trailer.
    pub(crate) sections: Vec<u64>,
    /// Whether a section follows whose writer was interrupted.
    pub(crate) has_torn_section: bool,
}

impl Trailer {
    pub(crate) fn encode(format: &Format, entries: u64, owner: &Owner) -> Vec<u8> {
        let mut block = vec![format.trailer];
        block.put_u64(entries);
        block.put_u8(format.version);
        for name in [&owner.namespace, &owner.region] {
            block.put_u8(u8::try_from(name.len()).expect("invariant: names are short"));
            block.extend_from_slice(name.as_bytes());
        }
        block
    }

    fn decode(format: &Format, block: &[u8]) -> io::Result<Self> {
        let mut reader = Reader::new(&block[1..]);
        let _entries = reader.u64().map_err(corrupt)?;
        let Ok(version) = reader.u8() else { return Ok(Self::default()) };
        if !(format.oldest_version..=format.version).contains(&version) {
            let problem = format!("the file has format version {version}; use a newer release");
            return Err(io::Error::new(io::ErrorKind::Unsupported, problem));
        }
        let mut name = || {
            let len = reader.u8().map_err(corrupt)?;
            String::from_utf8(reader.take(len.into()).map_err(corrupt)?.to_vec()).map_err(corrupt)
        };
        Ok(Self { owner: Some(Owner { namespace: name()?, region: name()? }), ..Self::default() })
    }
}

/// Returns the error for a file with unacceptable contents.
pub(crate) fn invalid(problem: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, problem.to_owned())
}

/// Replaces a decoding error, whose details would not help the user.
pub(crate) fn corrupt<E>(_: E) -> io::Error {
    invalid("the file is corrupt")
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the file is truncated")
}

fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

pub(crate) fn put_block(
    file: &mut impl io::Write,
    hasher: &KeyHasher,
    bytes: &[u8],
) -> io::Result<()> {
    let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
    file.write_all(&len.to_le_bytes())?;
    file.write_all(&hasher.hash(bytes).0.to_le_bytes())?;
    file.write_all(bytes)
}

/// Fails unless a new file of `owner` may replace whatever is at `path`.
///
/// That is the case if there is nothing, an empty file, or a file of this format and cluster that
/// names no other owner, even a damaged one. If its header and trailer are intact, they are also
/// passed to `check`.
pub(crate) fn check_replaceable(
    path: &Path,
    format: &Format,
    hasher: &KeyHasher,
    owner: &Owner,
    check: impl FnOnce(&[u8], &Trailer) -> io::Result<()>,
) -> io::Result<()> {
    use io::ErrorKind::{AlreadyExists, InvalidData, NotFound, UnexpectedEof};
    let checked = Blocks::open(path, format, hasher).and_then(|mut blocks| {
        match (blocks.next(), blocks.trailer()) {
            (header, Ok(trailer)) => {
                owner.check(&trailer)?;
                header.map_or(Ok(()), |header| check(&header, &trailer))
            }
            (Ok(_), Err(error)) if is_damage(&error) => Ok(()),
            (Ok(_), Err(error)) | (Err(error), Err(_)) => Err(error),
        }
    });
    let Err(error) = checked else { return Ok(()) };
    match error.kind() {
        // A file that ends within its header has no data to lose.
        NotFound | UnexpectedEof => Ok(()),
        kind => Err(io::Error::new(
            if kind == InvalidData { AlreadyExists } else { kind },
            format!(
                "refusing to overwrite {}: {error}; move it or use another path",
                path.display()
            ),
        )),
    }
}

/// Reads the blocks of a file in order.
pub(crate) struct Blocks<'a, F = BufReader<File>> {
    file: F,
    format: &'a Format,
    hasher: &'a KeyHasher,
}

impl<'a> Blocks<'a> {
    /// Opens a file and checks its magic string.
    pub(crate) fn open(path: &Path, format: &'a Format, hasher: &'a KeyHasher) -> io::Result<Self> {
        Self::read(BufReader::new(crate::file::open(path)?), format, hasher)
    }
}

impl<'a, F: Read + Seek> Blocks<'a, F> {
    /// Like [`open`](Blocks::open), for any reader.
    pub(crate) fn read(mut file: F, format: &'a Format, hasher: &'a KeyHasher) -> io::Result<Self> {
        let mut magic = Vec::new();
        file.by_ref().take(format.magic.len() as u64).read_to_end(&mut magic)?;
        if !format.magic.starts_with(&magic) {
            let name = format.name;
            return Err(invalid(&format!("the file is not a {name} in a supported format")));
        }
        Ok(Self { file, format, hasher })
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => truncated(),
            _ => error,
        })
    }

    fn block_len(&mut self) -> io::Result<usize> {
        let mut len = [0; 4];
        self.fill(&mut len)?;
        let len = usize::try_from(u32::from_le_bytes(len)).map_err(corrupt)?;
        if (1..=BLOCK_BYTES_MAX).contains(&len) { Ok(len) } else { Err(corrupt(len)) }
    }

    /// Returns the next block, which has at least one byte. Reading past the last one is an error.
    pub(crate) fn next(&mut self) -> io::Result<Vec<u8>> {
        let (mut block, mut checksum) = (vec![0; self.block_len()?], [0; 8]);
        self.fill(&mut checksum)?;
        self.fill(&mut block)?;
        if self.hasher.hash(&block).0 != u64::from_le_bytes(checksum) {
            return Err(invalid("the file is corrupt, or belongs to another cluster"));
        }
        Ok(block)
    }

    /// Runs `read` and then returns to the current block.
    pub(crate) fn peek<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let position = self.file.stream_position()?;
        let result = read(self);
        self.file.seek(SeekFrom::Start(position))?;
        result
    }

    /// Continues with the block at an offset.
    pub(crate) fn seek(&mut self, offset: u64) -> io::Result<()> {
        self.file.seek(SeekFrom::Start(offset)).map(drop)
    }

    /// Reads the last trailer, skipping the other blocks. The position does not change.
    pub(crate) fn trailer(&mut self) -> io::Result<Trailer> {
        self.peek(|blocks| {
            let (end, first) =
                (blocks.file.seek(SeekFrom::End(0))?, blocks.format.magic.len() as u64);
            let (mut last, mut start) = blocks.end_of_section(first, end)?;
            let mut sections = vec![first];
            while start < end {
                match blocks.end_of_section(start, end) {
                    Ok((trailer, next)) => {
                        sections.push(start);
                        (last, start) = (trailer, next);
                    }
                    Err(error) => {
                        // A trailer is written once all else is on disk, and all have one length.
                        blocks.seek(end - FRAME_BYTES - last.len() as u64)?;
                        let was_completed = blocks.next().is_ok_and(|it| it[0] == last[0]);
                        if was_completed || start < APPENDABLE_BYTES_MIN || !is_damage(&error) {
                            return Err(error);
                        }
                        break;
                    }
                }
            }
            Ok(Trailer {
                sections,
                has_torn_section: start < end,
                ..Trailer::decode(blocks.format, &last)?
            })
        })
    }

    /// Returns the trailer of the section at `start` and the offset after it, in a file of `len` bytes.
    fn end_of_section(&mut self, mut start: u64, len: u64) -> io::Result<(Vec<u8>, u64)> {
        loop {
            self.seek(start)?;
            let (next, mut checksum_and_type) =
                (start + FRAME_BYTES + self.block_len()? as u64, [0; 9]);
            self.fill(&mut checksum_and_type)?;
            let is_trailer = checksum_and_type[8] == self.format.trailer;
            if is_trailer || next >= len {
                self.seek(start)?;
                let block = self.next()?;
                return if is_trailer { Ok((block, next)) } else { Err(truncated()) };
            }
            start = next;
        }
    }
}
