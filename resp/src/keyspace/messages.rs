//! Sends a message that is too long for one record in fragments.
//!
//! A fragment's key is [`PREFIX`], then the message's serial number, the fragment's index, the
//! number of fragments and the length of the channel's name, each a big-endian `u64`. The fragments
//! hold that name, followed by the message.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{PUBLISH_BYTES_MAX, WriteBatch};

/// Its last byte is the format version.
const PREFIX: &[u8] = b"\0weft.fragment\x01";
const FRAGMENT_BYTES: usize = 63 << 10;
/// An incomplete message is dropped after this long without progress, or to stay within this size.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const BYTES_MAX: usize = 256 << 20;

/// A channel and a message.
type Message = (Box<[u8]>, Box<[u8]>);

/// The messages of which some fragments have arrived, by serial number.
#[derive(Debug, Default)]
pub(crate) struct Fragments {
    messages: BTreeMap<u64, Incomplete>,
    count: usize,
}

#[derive(Debug, Default)]
struct Incomplete {
    fragments: BTreeMap<u64, Box<[u8]>>,
    heard_at: Duration,
}

impl Fragments {
    /// Takes in a published record. Returns its message once that is complete.
    pub(crate) fn add(&mut self, (key, text): Message, now: Duration) -> Option<Message> {
        let Some(numbers) = key.strip_prefix(PREFIX) else { return Some((key, text)) };
        let numbers: [[u8; 8]; 4] = numbers.as_chunks().0.try_into().ok()?;
        let [serial, index, count, channel_len] = numbers.map(u64::from_be_bytes);
        let message = self.messages.entry(serial).or_default();
        message.heard_at = now;
        self.count += usize::from(message.fragments.insert(index, text).is_none());
        if message.fragments.len() as u64 != count {
            self.prune(now);
            return None;
        }
        let mut text = Vec::from_iter(self.remove(serial).into_values()).concat();
        let len = usize::try_from(channel_len).ok().filter(|&len| len <= text.len())?;
        Some((text.drain(..len).collect(), text.into()))
    }

    pub(crate) fn prune(&mut self, now: Duration) {
        while let Some((&serial, oldest)) = self.messages.iter().min_by_key(|it| it.1.heard_at)
            && (now > oldest.heard_at + SILENCE_MAX || self.count * FRAGMENT_BYTES > BYTES_MAX)
        {
            self.remove(serial);
        }
    }

    fn remove(&mut self, serial: u64) -> BTreeMap<u64, Box<[u8]>> {
        let fragments = self.messages.remove(&serial).unwrap_or_default().fragments;
        self.count -= fragments.len();
        fragments
    }
}

/// Returns whether a message is too long for one record, or could be taken for a fragment.
fn needs_fragments(channel: &[u8], message: &[u8]) -> bool {
    channel.len() + message.len() > PUBLISH_BYTES_MAX || channel.starts_with(PREFIX)
}

pub(super) fn publish(
    batch: &mut WriteBatch,
    (db, serial): (usize, u64),
    channel: &[u8],
    message: &[u8],
) {
    const FITS: &str = "invariant: the length was checked";
    if !needs_fragments(channel, message) {
        return batch.publish(db, channel, message).expect(FITS);
    }
    let fragments = channel.chunks(FRAGMENT_BYTES).chain(message.chunks(FRAGMENT_BYTES));
    let count = fragments.clone().count() as u64;
    for (index, fragment) in (0..).zip(fragments) {
        let numbers = [serial, index, count, channel.len() as u64].map(u64::to_be_bytes);
        batch.publish(db, &[PREFIX, numbers.as_flattened()].concat(), fragment).expect(FITS);
    }
}
