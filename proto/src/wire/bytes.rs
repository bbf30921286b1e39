//! A bounds-checked reader and an append-only writer for little-endian data.

use crate::error::DropReason;

/// A cursor that reads integers and slices from a byte slice.
#[derive(Clone, Debug)]
pub struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    #[must_use]
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Returns the unread bytes.
    #[must_use]
    pub const fn rest(&self) -> &'a [u8] {
        self.bytes
    }

    /// Returns `true` if all bytes have been read.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Reads `len` bytes.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if too few bytes remain.
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], DropReason> {
        let (head, tail) = self.bytes.split_at_checked(len).ok_or(DropReason::Truncated)?;
        self.bytes = tail;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DropReason> {
        let (head, tail) = self.bytes.split_first_chunk::<N>().ok_or(DropReason::Truncated)?;
        self.bytes = tail;
        Ok(*head)
    }

    /// Reads one byte.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if no bytes remain.
    pub fn u8(&mut self) -> Result<u8, DropReason> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a little-endian `u16`.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if too few bytes remain.
    pub fn u16(&mut self) -> Result<u16, DropReason> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Reads a little-endian `u32`.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if too few bytes remain.
    pub fn u32(&mut self) -> Result<u32, DropReason> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    /// Reads a little-endian `u64`.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if too few bytes remain.
    pub fn u64(&mut self) -> Result<u64, DropReason> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads an array of 16 bytes.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if too few bytes remain.
    pub(crate) fn bytes16(&mut self) -> Result<[u8; 16], DropReason> {
        self.array()
    }
}

/// Appends little-endian integers to a buffer.
pub trait Write {
    /// Appends a byte.
    fn put_u8(&mut self, value: u8);
    /// Appends two bytes.
    fn put_u16(&mut self, value: u16);
    /// Appends four bytes.
    fn put_u32(&mut self, value: u32);
    /// Appends eight bytes.
    fn put_u64(&mut self, value: u64);
}

impl Write for Vec<u8> {
    fn put_u8(&mut self, value: u8) {
        self.push(value);
    }
    fn put_u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    fn put_u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    fn put_u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
}
