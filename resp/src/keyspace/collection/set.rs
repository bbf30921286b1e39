//! The set type: distinct members with constant-time lookup and random access.

use std::ops::Range;

use indexmap::IndexSet;

use super::edit_log::EditLog;
use super::elements::Elements;
use super::hash::scan_step;
use crate::protocol::parse_i64;

/// The largest set that keeps its order on removal, as in Redis 7.2.
const ORDERED_LEN_MAX: usize = 128;

/// The largest set of integers that is listed in numeric order, as in Redis.
const NUMERIC_LEN_MAX: usize = 512;

/// A Redis set. Each member is replicated as one element with an empty value.
#[derive(Debug, Default)]
pub(crate) struct Set {
    members: IndexSet<Box<[u8]>>,
    log: EditLog,
}

impl Set {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        self.members.contains(member)
    }

    /// Returns the member at `index`, which must be below [`Self::len`].
    pub(crate) fn at(&self, index: usize) -> &[u8] {
        &self.members[index]
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.members.iter().map(|member| &**member)
    }

    /// Returns the members in the order in which replies list them.
    pub(crate) fn listed(&self) -> Vec<&[u8]> {
        let mut members: Vec<_> = self.iter().collect();
        Self::order(&mut members);
        members
    }

    /// Sorts `members` numerically if they are few and all integers.
    pub(crate) fn order(members: &mut [&[u8]]) {
        if members.len() <= NUMERIC_LEN_MAX && members.iter().all(|m| parse_i64(m).is_some()) {
            members.sort_by_cached_key(|member| parse_i64(member));
        }
    }

    /// Adds a member and returns whether it is new.
    pub(crate) fn insert(&mut self, member: &[u8]) -> bool {
        let is_new = !self.contains(member);
        if is_new {
            self.log.set(member, &[], None);
            self.members.insert(member.into());
        }
        is_new
    }

    /// Removes a member and returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let index = self.members.get_index_of(member);
        index.and_then(|index| self.remove_at(index)).is_some()
    }

    /// Removes and returns the member at `index`.
    pub(crate) fn remove_at(&mut self, index: usize) -> Option<Box<[u8]>> {
        let member = if self.len() <= ORDERED_LEN_MAX {
            self.members.shift_remove_index(index)
        } else {
            self.members.swap_remove_index(index)
        }?;
        self.log.remove(&member, &[], Some(index));
        Some(member)
    }

    /// Returns the indexes that one step of a scan visits. Their start is the next cursor.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> Range<usize> {
        scan_step(self.len(), cursor, count)
    }
}

impl Elements for Set {
    fn len(&self) -> usize {
        self.members.len()
    }

    fn log(&self) -> &EditLog {
        &self.log
    }

    fn log_mut(&mut self) -> &mut EditLog {
        &mut self.log
    }

    fn apply(&mut self, name: &[u8], value: Option<&[u8]>) {
        match value {
            Some(_) => self.insert(name),
            None => self.remove(name),
        };
    }

    fn for_each_element(&self, visit: &mut dyn FnMut(&[u8], &[u8])) {
        self.iter().for_each(|member| visit(member, &[]));
    }

    fn move_last_to(&mut self, index: usize) {
        if self.len() <= ORDERED_LEN_MAX {
            self.members.move_index(self.len() - 1, index);
        } else {
            self.members.swap_indices(self.len() - 1, index);
        }
    }
}
