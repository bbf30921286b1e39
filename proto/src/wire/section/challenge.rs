//! Sections for challenge-response verification of senders, and for key announcements.

use super::{Kind, Section, put};
use crate::error::DropReason;
use crate::key::KeyId;
use crate::limits::KEYS_MAX;
use crate::wire::bytes::{Reader, Write as _};
use crate::wire::packet::SenderId;

/// A token that, when echoed, proves that the sender can receive packets at its address.
pub(crate) type Cookie = [u8; 16];

/// Padded content size of a challenge that is sent alone, which makes its packet as large as the
/// response.
const CHALLENGE_PADDED_BYTES: usize = 56;

/// Asks an unverified sender to echo a cookie (W-43).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Challenge {
    /// The challenged sender.
    pub sender: SenderId,
    /// The cookie to echo.
    pub cookie: Cookie,
}

impl Challenge {
    /// Appends the challenge. Padding makes it as large as a response with a counter-challenge.
    pub(crate) fn put(&self, padded: bool, out: &mut Vec<u8>) {
        put(out, Kind::Challenge, 0, 0, |out| {
            let end = out.len() + CHALLENGE_PADDED_BYTES;
            out.extend_from_slice(&self.sender);
            out.extend_from_slice(&self.cookie);
            if padded {
                out.resize(end, 0);
            }
        });
    }

    /// Reads a challenge.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if the input is too short.
    pub(crate) fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        Ok(Self { sender: reader.bytes16()?, cookie: reader.bytes16()? })
    }
}

/// An echoed cookie (W-43).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// The cookie from the challenge.
    pub cookie: Cookie,
}

impl Response {
    /// Appends the cookie.
    pub fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::Response, 0, 0, |out| out.extend_from_slice(&self.cookie));
    }

    /// Reads an echoed cookie.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] if the input is too short.
    pub fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        Ok(Self { cookie: Reader::new(section.body).bytes16()? })
    }
}

/// Announces the IDs of the sender's keys (W-44).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    /// Whether the sender requests the addressee's key IDs.
    pub wanted: bool,
    /// At most [`KEYS_MAX`] key IDs, starting with the primary key.
    pub ids: Vec<KeyId>,
}

impl Keys {
    /// Appends the list.
    pub fn put(&self, out: &mut Vec<u8>) {
        put(out, Kind::Keys, u8::from(self.wanted), 0, |out| {
            self.ids.iter().for_each(|id| out.put_u32(id.number()));
        });
    }

    /// Reads a list.
    ///
    /// # Errors
    /// Returns [`DropReason::Truncated`] or [`DropReason::BadSection`] if the section is malformed.
    pub fn take(section: &Section<'_>) -> Result<Self, DropReason> {
        let mut reader = Reader::new(section.body);
        let mut ids = Vec::new();
        while !reader.is_empty() {
            let id = KeyId::new(reader.u32()?).ok_or(DropReason::BadSection)?;
            if ids.len() == KEYS_MAX || ids.contains(&id) {
                return Err(DropReason::BadSection);
            }
            ids.push(id);
        }
        Ok(Self { wanted: section.flags & 1 != 0, ids })
    }
}
