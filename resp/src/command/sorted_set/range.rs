//! Commands that read, count, copy or remove an interval of a sorted set.

use std::ops::Range;

use super::bounds::{By, Interval};
use super::output::{Layout, store};
use crate::command::args::{integer, is};
use crate::command::{Context, Error};
use crate::config::Events;
use crate::keyspace::{Keyspace, SortedSet};

pub(super) fn zrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::General)
}

pub(super) fn zrevrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::Descending(By::Rank))
}

pub(super) fn zrangebyscore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::Ascending(By::Score))
}

pub(super) fn zrevrangebyscore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::Descending(By::Score))
}

pub(super) fn zrangebylex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::Ascending(By::Lex))
}

pub(super) fn zrevrangebylex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    read(cx, args, Form::Descending(By::Lex))
}

pub(super) fn zrangestore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let query = Query::parse(args[3], args[4], &args[5..], Form::Store)?;
    let mut result = SortedSet::default();
    if let Some(set) = cx.keys.get::<SortedSet>(args[2])? {
        for (member, score) in set.range(query.ranks(set)) {
            result.insert(member, score);
        }
    }
    store(cx, args[1], result, "zrangestore");
    Ok(())
}

pub(super) fn zcount(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(cx, args, By::Score)
}

pub(super) fn zlexcount(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    count(cx, args, By::Lex)
}

pub(super) fn zremrangebyrank(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(cx, args, By::Rank, "zremrangebyrank")
}

pub(super) fn zremrangebyscore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(cx, args, By::Score, "zremrangebyscore")
}

pub(super) fn zremrangebylex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    remove(cx, args, By::Lex, "zremrangebylex")
}

fn read(cx: &mut Context<'_>, args: &[&[u8]], form: Form) -> Result<(), Error> {
    let query = Query::parse(args[2], args[3], &args[4..], form)?;
    let layout = Layout::new(query.with_scores, cx.reply.protocol);
    match cx.keys.get::<SortedSet>(args[1])? {
        Some(set) => layout.write_range(cx.reply, set, query.ranks(set), query.is_reversed),
        None => cx.reply.array(0),
    }
    Ok(())
}

fn count(cx: &mut Context<'_>, args: &[&[u8]], by: By) -> Result<(), Error> {
    let interval = Interval::parse(by, args[2], args[3])?;
    let set = cx.keys.get::<SortedSet>(args[1])?;
    cx.reply.integer(set.map_or(0, |set| interval.ranks(set).len()));
    Ok(())
}

fn remove(cx: &mut Context<'_>, args: &[&[u8]], by: By, event: &str) -> Result<(), Error> {
    let interval = Interval::parse(by, args[2], args[3])?;
    let ranks = cx.keys.get_mut::<SortedSet>(args[1])?.map_or(0..0, |set| interval.ranks(set));
    if !ranks.is_empty() {
        cx.keys.notify(Events::ZSET, event, args[1]);
        remove_ranks(cx.keys, args[1], &ranks);
    }
    cx.reply.integer(ranks.len());
    Ok(())
}

/// Removes members from a set that the command has borrowed, after it has published its event.
pub(super) fn remove_ranks(keys: &mut Keyspace, key: &[u8], ranks: &Range<usize>) {
    let remove = |set: &mut SortedSet| set.remove_range(ranks.clone());
    keys.trim(key, ranks.len(), remove, |set| set.without(ranks.clone()));
}

/// The range options that the command's name implies. Arguments may set only the others.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    General,
    Store,
    Ascending(By),
    Descending(By),
}

/// The arguments of ZRANGE and its variants.
struct Query<'a> {
    interval: Interval<'a>,
    is_reversed: bool,
    with_scores: bool,
    offset: i64,
    /// Negative for no limit.
    limit: i64,
}

impl<'a> Query<'a> {
    fn parse(
        from: &'a [u8],
        to: &'a [u8],
        mut options: &[&[u8]],
        form: Form,
    ) -> Result<Self, Error> {
        let (mut by, mut is_reversed) = match form {
            Form::General | Form::Store => (None, None),
            Form::Ascending(by) => (Some(by), Some(false)),
            Form::Descending(by) => (Some(by), Some(true)),
        };
        let (mut with_scores, mut offset, mut limit) = (false, 0, -1);
        while let [option, rest @ ..] = options {
            options = rest;
            match rest {
                [first, second, rest @ ..] if is(option, "limit") => {
                    (offset, limit) = (integer(first)?, integer(second)?);
                    options = rest;
                }
                _ if form != Form::Store && is(option, "withscores") => with_scores = true,
                _ if is_reversed.is_none() && is(option, "rev") => is_reversed = Some(true),
                _ if by.is_none() && is(option, "byscore") => by = Some(By::Score),
                _ if by.is_none() && is(option, "bylex") => by = Some(By::Lex),
                _ => return Err(Error::SYNTAX),
            }
        }
        let (by, is_reversed) = (by.unwrap_or(By::Rank), is_reversed.unwrap_or(false));
        if by == By::Rank && limit != -1 {
            return Err(Error::fixed(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                 BYLEX",
            ));
        }
        if by == By::Lex && with_scores {
            return Err(Error::fixed(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (min, max) = if is_reversed && by != By::Rank { (to, from) } else { (from, to) };
        let interval = Interval::parse(by, min, max)?;
        Ok(Self { interval, is_reversed, with_scores, offset, limit })
    }

    /// Returns the ascending ranks of the selected members.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let ranks = self.interval.ranks(set);
        // `window` counts in the direction of the query, from one end of `within`.
        let (within, window) = if matches!(self.interval, Interval::Rank(..)) {
            (0..set.len(), ranks)
        } else {
            // A negative offset skips all members, and a negative limit takes all.
            let clamp = |count, max: usize| usize::try_from(count).map_or(max, |n| n.min(max));
            let skipped = clamp(self.offset, ranks.len());
            let taken = clamp(self.limit, ranks.len() - skipped);
            (ranks, skipped..skipped + taken)
        };
        if window.is_empty() {
            0..0
        } else if self.is_reversed {
            within.end - window.end..within.end - window.start
        } else {
            within.start + window.start..within.start + window.end
        }
    }
}
