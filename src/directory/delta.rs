//! Rejects the deltas on which chitchat would panic, which ends a process that cannot unwind.
//!
//! Chitchat's delta type is opaque, so this reads the operations a second time.

use chitchat::{ChitchatId, Deserializable};

use super::metadata::{FACT_VALUE_BYTES_MAX, validate_key};

const NODE: u8 = 0;
const KEY_VALUE: u8 = 1;
const MAX_VERSION: u8 = 2;
/// Far more than a node reaches by counting, and far from overflowing.
const VERSION_MAX: u64 = 1 << 62;

/// Returns `true` if a correct peer could have sent these decompressed operations.
pub(super) fn is_valid(operations: &[u8]) -> bool {
    check(operations).is_some()
}

fn check(mut operations: &[u8]) -> Option<()> {
    let (rest, mut highest) = (&mut operations, 0);
    let version = |rest: &mut &[u8]| read::<u64>(rest).filter(|&it| it < VERSION_MAX);
    while !rest.is_empty() {
        highest = match read(rest)? {
            NODE => {
                let _: (ChitchatId, u64, u64) = (read(rest)?, version(rest)?, version(rest)?);
                0
            }
            KEY_VALUE => {
                validate_key(&read::<String>(rest)?).ok()?;
                read::<String>(rest).filter(|value| value.len() <= FACT_VALUE_BYTES_MAX)?;
                let (next, _status): (u64, u8) = (version(rest)?, read(rest)?);
                next
            }
            MAX_VERSION => version(rest).filter(|&next| next >= highest)?,
            _ => return None,
        };
    }
    Some(())
}

fn read<T: Deserializable>(rest: &mut &[u8]) -> Option<T> {
    T::deserialize(rest).ok()
}
