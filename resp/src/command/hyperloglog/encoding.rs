//! Redis' string layout for a HyperLogLog, so that values can be moved with `GET` and `SET`.
//!
//! The string starts with `HYLL`, an encoding byte, three unused bytes and a cached estimate. The
//! dense encoding packs four 6-bit registers into three bytes, lowest bits first. The sparse one is
//! a sequence of [runs](Run) that cover all registers exactly.

use std::borrow::Cow;

use crate::command::error::Error;

pub(super) const INDEX_BITS: usize = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The high bit of the header's last byte marks the cached estimate as out of date.
pub(super) const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";
const DENSE_HEADER: &[u8] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
const HEADER_BYTES: usize = DENSE_HEADER.len();
const DENSE_BYTES: usize = REGISTERS / 4 * 3;
/// The default of Redis' `hll-sparse-max-bytes`.
const SPARSE_BYTES_MAX: usize = 3_000;
const SPARSE_RANK_MAX: u8 = 32;
const CORRUPT: Error = Error::fixed("INVALIDOBJ Corrupted HLL object detected");

/// The registers in a string.
#[derive(Clone, Copy)]
pub(super) enum Encoded<'a> {
    Dense(&'a [[u8; 3]]),
    Sparse(&'a [u8]),
}

/// Consecutive registers with the same rank.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) rank: u8,
    pub(super) len: usize,
}

impl<'a> Encoded<'a> {
    pub(super) fn parse(value: &'a [u8]) -> Result<Self, Error> {
        match value.split_at_checked(HEADER_BYTES) {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], body)) if body.len() == DENSE_BYTES => {
                Ok(Self::Dense(body.as_chunks().0))
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], body)) => Ok(Self::Sparse(body)),
            _ => Err(Error::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.")),
        }
    }

    /// Passes each run to `visit`, after the index of its first register.
    pub(super) fn for_each_run(self, mut visit: impl FnMut(usize, Run)) -> Result<(), Error> {
        let mut start = 0;
        match self {
            Self::Dense(groups) => {
                for &group in groups {
                    for rank in unpack(group) {
                        visit(start, Run { rank, len: 1 });
                        start += 1;
                    }
                }
            }
            Self::Sparse(mut rest) => {
                while !rest.is_empty() {
                    let run = Run::take(&mut rest).filter(|run| start + run.len <= REGISTERS);
                    let Some(run) = run else { return Err(CORRUPT) };
                    visit(start, run);
                    start += run.len;
                }
            }
        }
        if start == REGISTERS { Ok(()) } else { Err(CORRUPT) }
    }

    /// Raises each of `registers` to its rank here.
    pub(super) fn merge_into(self, registers: &mut [u8; REGISTERS]) -> Result<(), Error> {
        self.for_each_run(|start, Run { rank, len }| {
            registers[start..start + len].iter_mut().for_each(|it| *it = rank.max(*it));
        })
    }
}

impl Run {
    #[inline]
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let byte = *bytes.split_off_first()?;
        let (rank, extra_len) = match byte >> 6 {
            0 => (0, byte.into()),
            1 => (0, u16::from_be_bytes([byte & 0x3f, *bytes.split_off_first()?])),
            _ => (((byte >> 2) & 0x1f) + 1, (byte & 3).into()),
        };
        Some(Self { rank, len: usize::from(extra_len) + 1 })
    }

    /// The rank must be at most [`SPARSE_RANK_MAX`].
    fn put(self, out: &mut Vec<u8>) {
        match (self.rank, self.len) {
            (_, 0) => {}
            (0, len @ ..=64) => out.push(len as u8 - 1),
            (0, len) => out.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
            (rank, len) => {
                let lens = (0..len).step_by(4).map(|done| (len - done).min(4) as u8);
                out.extend(lens.map(|len| 0x80 | ((rank - 1) << 2) | (len - 1)));
            }
        }
    }
}

/// Raises one register of a string to `rank`. The string stays borrowed unless that changes it.
pub(super) fn raise(value: &mut Cow<'_, [u8]>, index: usize, rank: u8) -> Result<(), Error> {
    match Encoded::parse(value)? {
        Encoded::Dense(groups) => {
            let mut ranks = unpack(groups[index / 4]);
            if ranks[index % 4] >= rank {
                return Ok(());
            }
            ranks[index % 4] = rank;
            value.to_mut()[HEADER_BYTES..].as_chunks_mut().0[index / 4] = pack(ranks);
        }
        sparse @ Encoded::Sparse(mut rest) => {
            let mut offset = index;
            let (before, run) = loop {
                let before = value.len() - rest.len();
                let Some(run) = Run::take(&mut rest) else { return Err(CORRUPT) };
                if offset < run.len {
                    break (before, run);
                }
                offset -= run.len;
            };
            if run.rank >= rank {
                return Ok(());
            }
            // Splitting a run adds at most three bytes.
            let len_max = value.len() + 3;
            *value = Cow::Owned(if rank > SPARSE_RANK_MAX || len_max > SPARSE_BYTES_MAX {
                let mut registers = [0; REGISTERS];
                registers[index] = rank;
                sparse.merge_into(&mut registers)?;
                encode_dense(&registers)
            } else {
                let mut split = Vec::with_capacity(len_max);
                split.extend_from_slice(&value[..before]);
                Run { len: offset, ..run }.put(&mut split);
                Run { rank, len: 1 }.put(&mut split);
                Run { len: run.len - offset - 1, ..run }.put(&mut split);
                split.extend_from_slice(rest);
                split
            });
        }
    }
    value.to_mut()[HEADER_BYTES - 1] |= 0x80;
    Ok(())
}

/// Returns the string for these registers, which is sparse if possible.
pub(super) fn encode(registers: &[u8; REGISTERS]) -> Vec<u8> {
    let mut value = EMPTY[..HEADER_BYTES].to_vec();
    let is_sparse = registers.chunk_by(u8::eq).all(|run| {
        Run { rank: run[0].min(SPARSE_RANK_MAX), len: run.len() }.put(&mut value);
        run[0] <= SPARSE_RANK_MAX && value.len() <= SPARSE_BYTES_MAX
    });
    if is_sparse { value } else { encode_dense(registers) }
}

fn encode_dense(registers: &[u8; REGISTERS]) -> Vec<u8> {
    let groups = Vec::from_iter(registers.as_chunks().0.iter().copied().map(pack));
    [DENSE_HEADER, groups.as_flattened()].concat()
}

const fn unpack([a, b, c]: [u8; 3]) -> [u8; 4] {
    [a & 0x3f, (a >> 6 | b << 2) & 0x3f, (b >> 4 | c << 4) & 0x3f, c >> 2]
}

const fn pack([a, b, c, d]: [u8; 4]) -> [u8; 3] {
    [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]
}
