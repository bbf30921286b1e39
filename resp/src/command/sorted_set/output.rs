//! Delivers a list of scored members, as a reply or to a destination key.

use crate::command::Context;
use crate::config::Events;
use crate::keyspace::SortedSet;
use crate::protocol::{Protocol, Reply};

/// The shape of a list of members in a reply.
#[derive(Clone, Copy)]
pub(super) enum Layout {
    Members,
    /// Members and scores alternate in one array.
    Flat,
    /// Each member and its score form an array.
    Pairs,
}

impl Layout {
    /// Returns the layout of commands that have the option WITHSCORES.
    pub(super) fn new(with_scores: bool, protocol: Protocol) -> Self {
        match (with_scores, protocol) {
            (false, _) => Self::Members,
            (true, Protocol::Resp2) => Self::Flat,
            (true, Protocol::Resp3) => Self::Pairs,
        }
    }

    /// Writes the header of a list of `len` members.
    pub(super) fn begin(self, reply: &mut Reply, len: usize) {
        reply.array(if matches!(self, Self::Flat) { len.saturating_mul(2) } else { len });
    }

    pub(super) fn write(self, reply: &mut Reply, (member, score): (&[u8], f64)) {
        if matches!(self, Self::Pairs) {
            reply.array(2);
        }
        reply.bulk(member);
        if !matches!(self, Self::Members) {
            reply.double(score);
        }
    }

    /// Writes the members of `set` that have these ranks, which must exist.
    pub(super) fn write_range(
        self,
        reply: &mut Reply,
        set: &SortedSet,
        ranks: std::ops::Range<usize>,
        is_reversed: bool,
    ) {
        self.begin(reply, ranks.len());
        if is_reversed {
            set.range(ranks).rev().for_each(|entry| self.write(reply, entry));
        } else {
            set.range(ranks).for_each(|entry| self.write(reply, entry));
        }
    }
}

/// Replaces `key` with `set`, or deletes it if `set` is empty, and replies with the size.
pub(super) fn store(cx: &mut Context<'_>, key: &[u8], set: SortedSet, event: &str) {
    cx.reply.integer(set.len());
    if set.len() > 0 {
        cx.keys.store(key, set);
        cx.keys.notify(Events::ZSET, event, key);
    } else if cx.keys.remove(key) {
        cx.keys.notify(Events::GENERIC, "del", key);
    }
}
