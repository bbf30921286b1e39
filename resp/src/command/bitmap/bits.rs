//! Addresses, reads and writes single bits of a string.

use std::collections::BTreeMap;

use crate::command::args::check_value_len;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Keyspace, Overwrite};
use crate::protocol::parse_i64;

/// The most bytes that a field of 64 bits touches.
const WINDOW_BYTES: usize = 9;

/// A string with the changes of the current command, which avoids copying it.
pub(super) struct Draft<'a> {
    old: &'a [u8],
    changed: BTreeMap<usize, u8>,
}

impl Draft<'_> {
    /// Calls `edit` with the bytes that hold the 64 bits from `offset`, and the offset among them.
    pub(super) fn edit<R>(&mut self, offset: usize, edit: impl FnOnce(&mut [u8], usize) -> R) -> R {
        let byte = |at| self.changed.get(&at).or_else(|| self.old.get(at)).copied().unwrap_or(0);
        let before: [u8; WINDOW_BYTES] = std::array::from_fn(|index| byte(offset / 8 + index));
        let mut after = before;
        let result = edit(&mut after, offset % 8);
        let changed = (0..WINDOW_BYTES).filter(|&index| before[index] != after[index]);
        self.changed.extend(changed.map(|index| (offset / 8 + index, after[index])));
        result
    }
}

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
    edit: impl FnOnce(&mut Draft<'_>, bool) -> bool,
) -> Result<(), Error> {
    let old = keys.string(key)?.unwrap_or_default();
    let len = old.len().max(last_bit / 8 + 1);
    check_value_len(keys, len)?;
    let (mut draft, has_grown) = (Draft { old, changed: BTreeMap::new() }, len > old.len());
    draft.changed.extend(has_grown.then_some((len - 1, 0)));
    let notifies = edit(&mut draft, has_grown);
    let changed = draft.changed;
    let edits = changed.iter().filter(|&(&offset, byte)| old.get(offset) != Some(byte));
    let edits =
        edits.map(|(&offset, byte)| Overwrite { offset, bytes: std::slice::from_ref(byte) });
    let edits = Vec::from_iter(edits);
    if !edits.is_empty() {
        keys.edit_string(key, &edits)?;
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
