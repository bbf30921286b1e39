//! The set type: distinct members with constant-time lookup and random access.

use std::ops::Range;

use super::edit_log::EditLog;
use super::elements::Elements;
use super::fields::Fields;
use super::hash::scan_step;
use super::packed::Packed;
use crate::protocol::parse_i64;

/// The largest set that keeps its order on removal, as in Redis 7.2.
const ORDERED_LEN_MAX: usize = 128;

/// The largest set of integers that is listed in numeric order, as in Redis.
const NUMERIC_LEN_MAX: usize = 512;

/// A Redis set. Each member is replicated as one element with an empty value.
#[derive(Debug, Default)]
pub(crate) struct Set {
    members: Fields<ORDERED_LEN_MAX>,
    log: EditLog,
}

impl Set {
    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn contains(&self, member: &[u8]) -> bool {
        self.members.position(member).is_some()
    }

    /// Returns the member at `index`, which must be below [`Self::len`].
    pub(crate) fn at(&self, index: usize) -> &[u8] {
        self.members.at(index).0
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.at(index))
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
            self.members.set(None, member, &[]);
        }
        is_new
    }

    /// Removes a member and returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        let index = self.members.position(member);
        index.and_then(|index| self.remove_at(index)).is_some()
    }

    /// Removes and returns the member at `index`.
    pub(crate) fn remove_at(&mut self, index: usize) -> Option<Box<[u8]>> {
        let member: Box<[u8]> = (index < self.len()).then(|| self.at(index).into())?;
        self.members.remove(index);
        self.log.remove(&member, &[], Some(index));
        Some(member)
    }

    /// Returns the indexes that one step of a scan visits. Their start is the next cursor.
    pub(crate) fn scan(&self, cursor: u64, count: usize) -> Range<usize> {
        scan_step(self, cursor, count)
    }
}

impl Elements for Set {
    fn len(&self) -> usize {
        self.members.len()
    }

    fn has(&self, name: &[u8]) -> bool {
        self.contains(name)
    }

    fn load(&mut self, packed: &[u8]) {
        self.members = Fields::Small(Packed::new(packed));
        self.log.count(packed);
    }

    fn remove_last(&mut self) {
        self.remove_at(self.len() - 1);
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
        self.members.move_last_to(index);
    }
}
