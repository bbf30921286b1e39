//! Addresses, reads and writes single bits of a string.

use crate::command::args::check_value_len;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Keyspace, Ttl};
use crate::protocol::parse_i64;

/// Parses an offset that counts units of `unit_bits`. As in Redis, the result must fit in 32 bits.
pub(super) fn parse_offset(arg: &[u8], unit_bits: u8) -> Result<usize, Error> {
    parse_i64(arg)
        .and_then(|offset| u32::try_from(offset).ok()?.checked_mul(unit_bits.into()))
        .and_then(|offset| usize::try_from(offset).ok())
        .ok_or(Error::fixed("ERR bit offset is not an integer or out of range"))
}

/// Bits beyond the end of the string are zero.
pub(super) fn get_bit(bytes: &[u8], offset: usize) -> bool {
    bytes.get(offset / 8).is_some_and(|byte| byte & mask(offset) != 0)
}

pub(super) fn set_bit(bytes: &mut [u8], offset: usize, bit: bool) {
    let byte = &mut bytes[offset / 8];
    *byte = if bit { *byte | mask(offset) } else { *byte & !mask(offset) };
}

/// Pads the string at `key` to include `last_bit`, applies `edit`, and stores any change.
///
/// `edit` learns whether the string has grown, and returns whether to emit a keyspace event.
pub(super) fn edit_bits(
    keys: &mut Keyspace,
    key: &[u8],
    last_bit: usize,
    edit: impl FnOnce(&mut [u8], bool) -> bool,
) -> Result<(), Error> {
    let old = keys.string(key)?.unwrap_or_default();
    let len = old.len().max(last_bit / 8 + 1);
    check_value_len(keys, len)?;
    let mut value = old.to_vec();
    value.resize(len, 0);
    let notifies = edit(&mut value, len > old.len());
    if value != old {
        keys.set_string(key, &value, Ttl::Keep);
    }
    if notifies {
        keys.mark_modified(key);
        keys.notify(Events::STRING, "setbit", key);
    }
    Ok(())
}

fn mask(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}
