//! The entries of a stream, in blocks of one millisecond.
//!
//! A block is named by the ID of the entry that began it. It lists each entry as its sequence number
//! and the length of its content, followed by the content: fields and values, each after its length.
//! These numbers are in LEB128.
//!
//! Two leaders write the same or overlapping blocks only if their IDs collide too. A block therefore
//! simply ends where the next begins, and the keyspace reports the entries that this loses.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use smallvec::SmallVec;

use super::id::StreamId;

/// A block takes no further entry beyond this size, because each change replicates all of it.
const BLOCK_BYTES_MAX: usize = 1 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamEntry<'a> {
    pub(crate) id: StreamId,
    content: &'a [u8],
}

#[derive(Debug, Default)]
pub(super) struct Entries {
    blocks: BTreeMap<StreamId, Box<[u8]>>,
    pub(super) len: usize,
    pub(super) last: Option<StreamId>,
}

impl<'a> StreamEntry<'a> {
    /// Iterates over the fields and values in turn.
    pub(crate) fn items(self) -> impl Iterator<Item = &'a [u8]> + Clone {
        let mut rest = self.content;
        std::iter::from_fn(move || take_bytes(&mut rest))
    }

    pub(crate) const fn bytes(self) -> usize {
        self.content.len()
    }
}

impl Entries {
    pub(super) const fn blocks(&self) -> &BTreeMap<StreamId, Box<[u8]>> {
        &self.blocks
    }

    /// Iterates over the entries from `start` to `end`, both included.
    pub(super) fn range(
        &self,
        start: StreamId,
        end: StreamId,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> {
        let first = self.block_of(start).unwrap_or(start).min(end);
        let blocks = self.blocks.range(first..=end);
        let entries = blocks
            .flat_map(|(&name, block)| SmallVec::<_, 2>::from_iter(self.visible(name, block)));
        entries.filter(move |entry| (start..=end).contains(&entry.id))
    }

    /// Returns the name of the only block that can have an ID.
    pub(super) fn block_of(&self, id: StreamId) -> Option<StreamId> {
        self.blocks.range(..=id).next_back().map(|(&name, _)| name)
    }

    /// Adds an entry after all others. `log` gets the block's name, and its new and old contents.
    pub(super) fn push(
        &mut self,
        id: StreamId,
        items: &[&[u8]],
        log: impl FnOnce(StreamId, &[u8], Option<&[u8]>),
    ) {
        let len: usize = items.iter().map(|item| number_len(item.len() as u64) + item.len()).sum();
        let extend = |old: &[u8]| {
            let added = number_len(id.seq) + number_len(len as u64) + len;
            let mut block = Vec::with_capacity(old.len() + added);
            block.extend_from_slice(old);
            put_number(&mut block, id.seq);
            put_number(&mut block, len as u64);
            items.iter().for_each(|item| put_bytes(&mut block, item));
            block.into_boxed_slice()
        };
        match self.blocks.last_entry() {
            Some(mut last)
                if last.key().ms == id.ms && last.get().len() + len <= BLOCK_BYTES_MAX =>
            {
                let old = last.insert(extend(last.get()));
                log(*last.key(), last.get(), Some(&old));
            }
            _ => log(id, self.blocks.entry(id).or_insert_with(|| extend(&[])), None),
        }
        (self.len, self.last) = (self.len + 1, Some(id));
    }

    /// Returns a block with only the entries that pass a test, unless none does.
    pub(super) fn filtered(
        &self,
        name: StreamId,
        keeps: impl Fn(StreamId) -> bool,
    ) -> Option<Vec<u8>> {
        let mut block = Vec::new();
        for entry in self.visible(name, self.blocks.get(&name)?).filter(|entry| keeps(entry.id)) {
            put_number(&mut block, entry.id.seq);
            put_bytes(&mut block, entry.content);
        }
        (!block.is_empty()).then_some(block)
    }

    /// Sets a [valid](is_valid) block or removes one, and returns the old one.
    pub(super) fn set(&mut self, name: StreamId, block: Option<&[u8]>) -> Option<Box<[u8]>> {
        let previous = name.previous().and_then(|id| self.block_of(id));
        let first = previous.filter(|previous| previous.ms == name.ms).unwrap_or(name);
        let count = |this: &Self| -> usize {
            let blocks = this.blocks.range(first..=name);
            blocks.map(|(&name, block)| this.visible(name, block).count()).sum()
        };
        self.len -= count(self);
        let old = match block {
            Some(block) => self.blocks.insert(name, block.into()),
            None => self.blocks.remove(&name),
        };
        self.len += count(self);
        let last = self.blocks.last_key_value().and_then(|(&name, it)| decode(name, it).last());
        self.last = last.map(|entry| entry.id);
        old
    }

    /// Returns the first entry that setting a block would overwrite with other content, or hide.
    pub(super) fn displaced_by(&self, name: StreamId, block: &[u8]) -> Option<StreamId> {
        let (first, last) = (StreamId { seq: 0, ..name }, StreamId { seq: u64::MAX, ..name });
        let earlier = self.blocks.range(first..=name).next_back();
        let displaced = earlier.and_then(|(&other, old)| {
            if other < name {
                return decode(other, old).find(|entry| entry.id >= name);
            }
            let mut new = (!block.starts_with(old)).then(|| decode(name, block).peekable())?;
            decode(name, old).find(|old| {
                while new.next_if(|new| new.id < old.id).is_some() {}
                new.peek().is_some_and(|new| new.id == old.id && new.content != old.content)
            })
        });
        let hidden = || {
            let next = self.block_after(name).filter(|&next| next <= last)?;
            decode(name, block).find(|entry| entry.id >= next)
        };
        displaced.or_else(hidden).map(|entry| entry.id)
    }

    fn visible<'a>(
        &self,
        name: StreamId,
        block: &'a [u8],
    ) -> impl Iterator<Item = StreamEntry<'a>> + use<'a> {
        // Most blocks of a slow stream have only their first entry, which nothing can hide.
        let has_later = decode(name, block).any(|entry| entry.id > name);
        let next = has_later.then(|| self.block_after(name)).flatten();
        decode(name, block).take_while(move |entry| next.is_none_or(|next| entry.id < next))
    }

    fn block_after(&self, name: StreamId) -> Option<StreamId> {
        self.blocks.range((Excluded(name), Unbounded)).next().map(|(&next, _)| next)
    }
}

/// Checks a block that another peer has written.
pub(super) fn is_valid(name: StreamId, mut block: &[u8]) -> bool {
    let mut previous = name.seq.checked_sub(1);
    loop {
        let seq = take_number(&mut block);
        let Some(content) = take_bytes(&mut block).filter(|_| seq > previous) else { return false };
        let count = StreamEntry { id: name, content }.items().count();
        if count == 0 || count % 2 == 1 || block.is_empty() {
            return count > 0 && count.is_multiple_of(2);
        }
        previous = seq;
    }
}

fn decode(name: StreamId, mut block: &[u8]) -> impl Iterator<Item = StreamEntry<'_>> {
    std::iter::from_fn(move || {
        let id = StreamId { seq: take_number(&mut block)?, ..name };
        Some(StreamEntry { id, content: take_bytes(&mut block)? })
    })
}

const fn number_len(number: u64) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let number;
    (number, *bytes) = postcard::take_from_bytes(bytes).ok()?;
    Some(number)
}

fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_number(bytes)?).ok()?;
    bytes.split_off(..len)
}
