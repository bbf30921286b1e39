//! Commands that pop the members with the lowest or highest scores.

use super::output::Layout;
use super::range::remove_ranks;
use crate::command::args::{at_least, is, timeout};
use crate::command::{Context, Error};
use crate::config::Events;
use crate::keyspace::SortedSet;

pub(super) fn zpopmin(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_one_key(cx, args, End::Min)
}

pub(super) fn zpopmax(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_one_key(cx, args, End::Max)
}

pub(super) fn bzpopmin(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_or_block(cx, args, End::Min)
}

pub(super) fn bzpopmax(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    pop_or_block(cx, args, End::Max)
}

pub(super) fn zmpop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    MultiPop::parse(args[1], &args[2..])?.run(cx).map(drop)
}

pub(super) fn bzmpop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let request = MultiPop::parse(args[2], &args[3..])?;
    let timeout = timeout(args[1])?;
    if !request.run(cx)? {
        cx.block(request.keys, timeout);
    }
    Ok(())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

fn pop_one_key(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    let (count, layout) = match &args[2..] {
        [] => (1, Layout::Flat),
        [count] => {
            (at_least(count, 0).ok_or(Error::NOT_POSITIVE)?, Layout::new(true, cx.reply.protocol))
        }
        _ => return Err(Error::SYNTAX),
    };
    match cx.keys.get::<SortedSet>(args[1])? {
        Some(set) if count > 0 => {
            let ranks = end.ranks(set, count);
            layout.write_range(cx.reply, set, ranks, end == End::Max);
            end.remove(cx, args[1], count)
        }
        _ => {
            cx.reply.array(0);
            Ok(())
        }
    }
}

fn pop_or_block(cx: &mut Context<'_>, args: &[&[u8]], end: End) -> Result<(), Error> {
    let keys = &args[1..args.len() - 1];
    let timeout = timeout(args[args.len() - 1])?;
    for key in keys {
        if let Some(set) = cx.keys.get::<SortedSet>(key)? {
            cx.reply.array(3);
            cx.reply.bulk(key);
            set.range(end.ranks(set, 1)).for_each(|entry| Layout::Flat.write(cx.reply, entry));
            return end.remove(cx, key, 1);
        }
    }
    cx.block(keys, timeout);
    cx.reply.null_array();
    Ok(())
}

impl End {
    fn ranks(self, set: &SortedSet, count: usize) -> std::ops::Range<usize> {
        match self {
            Self::Min => 0..count.min(set.len()),
            Self::Max => set.len().saturating_sub(count)..set.len(),
        }
    }

    fn remove(self, cx: &mut Context<'_>, key: &[u8], count: usize) -> Result<(), Error> {
        if let Some(set) = cx.keys.get_mut::<SortedSet>(key)? {
            let ranks = self.ranks(set, count);
            let event = if self == Self::Min { "zpopmin" } else { "zpopmax" };
            cx.keys.notify(Events::ZSET, event, key);
            remove_ranks(cx.keys, key, &ranks);
        }
        Ok(())
    }
}

/// The arguments of ZMPOP and BZMPOP.
struct MultiPop<'a> {
    keys: &'a [&'a [u8]],
    end: End,
    count: usize,
}

impl<'a> MultiPop<'a> {
    fn parse(numkeys: &[u8], rest: &'a [&'a [u8]]) -> Result<Self, Error> {
        let numkeys =
            at_least(numkeys, 1).ok_or(Error::fixed("ERR numkeys should be greater than 0"))?;
        let Some((keys, [end, options @ ..])) = rest.split_at_checked(numkeys) else {
            return Err(Error::SYNTAX);
        };
        let end = match end {
            _ if is(end, "min") => End::Min,
            _ if is(end, "max") => End::Max,
            _ => return Err(Error::SYNTAX),
        };
        let (count, unknown) = match options {
            [option, count, rest @ ..] if is(option, "count") => (at_least(count, 1), rest),
            _ => (Some(1), options),
        };
        let count = count.ok_or(Error::fixed("ERR count should be greater than 0"))?;
        if unknown.is_empty() { Ok(Self { keys, end, count }) } else { Err(Error::SYNTAX) }
    }

    /// Pops from the first key that exists, and returns whether there was one.
    fn run(&self, cx: &mut Context<'_>) -> Result<bool, Error> {
        for key in self.keys {
            if let Some(set) = cx.keys.get::<SortedSet>(key)? {
                cx.reply.array(2);
                cx.reply.bulk(key);
                let ranks = self.end.ranks(set, self.count);
                Layout::Pairs.write_range(cx.reply, set, ranks, self.end == End::Max);
                self.end.remove(cx, key, self.count)?;
                return Ok(true);
            }
        }
        cx.reply.null_array();
        Ok(false)
    }
}
