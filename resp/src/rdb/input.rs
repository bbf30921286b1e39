//! Reads lengths and strings. No declared length reserves memory.

use std::borrow::Cow;

/// Why a payload is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Invalid {
    Checksum,
    Format,
    /// Weft lacks the feature that this encoding stores.
    Unsupported(u8),
    TooLarge,
}

pub(super) type Result<T> = std::result::Result<T, Invalid>;

/// The unread bytes.
pub(super) struct Input<'a>(pub(super) &'a [u8]);

/// The memory that a value may still take.
pub(super) struct Budget(pub(super) usize);

impl Budget {
    /// Charges an element with this many bytes of content.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<()> {
        const OVERHEAD_BYTES: usize = 64;
        self.0 =
            self.0.checked_sub(bytes.saturating_add(OVERHEAD_BYTES)).ok_or(Invalid::TooLarge)?;
        Ok(())
    }
}

impl<'a> Input<'a> {
    pub(super) fn take(&mut self, len: impl TryInto<usize>) -> Result<&'a [u8]> {
        len.try_into().ok().and_then(|len| self.0.split_off(..len)).ok_or(Invalid::Format)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        self.take(N)?.try_into().map_err(|_| Invalid::Format)
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Reads a signed little-endian integer of 1 to 8 bytes, and returns it in decimal.
    pub(super) fn decimal(&mut self, len: usize) -> Result<Cow<'a, [u8]>> {
        let mut bytes = [0; 8];
        bytes[8 - len..].copy_from_slice(self.take(len)?);
        Ok(decimal(i64::from_le_bytes(bytes) >> (8 * (8 - len))))
    }

    pub(super) fn length(&mut self) -> Result<u64> {
        match self.byte()? {
            first @ ..0x40 => Ok(first.into()),
            first @ 0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(Invalid::Format),
        }
    }

    /// Reads bytes that follow their [length](Self::length).
    pub(super) fn plain_string(&mut self) -> Result<Cow<'a, [u8]>> {
        let len = self.length()?;
        self.take(len).map(Cow::Borrowed)
    }

    pub(super) fn string(&mut self, budget: &mut Budget) -> Result<Cow<'a, [u8]>> {
        if self.0.first() < Some(&0xc0) {
            return self.plain_string();
        }
        match self.byte()? & 0x3f {
            width @ ..3 => self.decimal(1 << width),
            3 => {
                let (compressed_len, len) = (self.length()?, self.length()?);
                let len = usize::try_from(len).unwrap_or(usize::MAX);
                budget.charge(len)?;
                Input(self.take(compressed_len)?).decompress(len).map(Cow::Owned)
            }
            _ => Err(Invalid::Format),
        }
    }

    /// Decodes LZF, which is a sequence of literal runs and references to earlier output.
    fn decompress(mut self, len: usize) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        while !self.0.is_empty() && out.len() <= len {
            let control = usize::from(self.byte()?);
            let count = match control >> 5 {
                0 => {
                    out.extend_from_slice(self.take(control + 1)?);
                    continue;
                }
                7 => 9 + usize::from(self.byte()?),
                short => 2 + short,
            };
            let distance = 1 + ((control & 0x1f) << 8 | usize::from(self.byte()?));
            let start = out.len().checked_sub(distance).ok_or(Invalid::Format)?;
            (start..start + count).for_each(|index| out.push(out[index]));
        }
        ensure(out.len() == len).map(|()| out)
    }
}

pub(super) fn decimal(number: i64) -> Cow<'static, [u8]> {
    number.to_string().into_bytes().into()
}

pub(super) fn ensure(is_valid: bool) -> Result<()> {
    is_valid.then_some(()).ok_or(Invalid::Format)
}
