//! Commands that add, remove, look up, sample or scan individual members.

use super::output::Layout;
use crate::command::args::{ScanOptions, check_member, float, is, random_count};
use crate::command::{Context, Error, sample};
use crate::config::Events;
use crate::keyspace::SortedSet;
use crate::protocol::{Reply, format_f64};

pub(super) fn zadd(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(cx, args, AddOptions::default())
}

pub(super) fn zincrby(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(cx, args, AddOptions { incr: true, ..AddOptions::default() })
}

pub(super) fn zrem(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = cx.keys.get_mut::<SortedSet>(args[1])?;
    let removed = set.map_or(0, |set| args[2..].iter().filter_map(|m| set.remove(m)).count());
    if removed > 0 {
        cx.keys.notify(Events::ZSET, "zrem", args[1]);
    }
    cx.reply.integer(removed);
    Ok(())
}

pub(super) fn zcard(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.get(args[1])?.map_or(0, SortedSet::len));
    Ok(())
}

pub(super) fn zscore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = cx.keys.get::<SortedSet>(args[1])?;
    score_or_null(cx.reply, set.and_then(|set| set.score(args[2])));
    Ok(())
}

pub(super) fn zmscore(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let set = cx.keys.get::<SortedSet>(args[1])?;
    cx.reply.array(args.len() - 2);
    for member in &args[2..] {
        score_or_null(cx.reply, set.and_then(|set| set.score(member)));
    }
    Ok(())
}

pub(super) fn zrank(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    rank(cx, args, false)
}

pub(super) fn zrevrank(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    rank(cx, args, true)
}

pub(super) fn zrandmember(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let [_, key, count, options @ ..] = args else {
        let set = cx.keys.get::<SortedSet>(args[1])?;
        let entry = set.and_then(|set| set.get_slot(cx.rng.usize(..set.len())));
        cx.reply.bulk_or_null(entry.map(|(member, _)| member));
        return Ok(());
    };
    let count = random_count(count)?;
    let with_scores = match options {
        [] => false,
        [option] if is(option, "withscores") => true,
        _ => return Err(Error::SYNTAX),
    };
    if with_scores && count.checked_mul(2).is_none() {
        return Err(Error::fixed("ERR value is out of range"));
    }
    let Some(set) = cx.keys.get::<SortedSet>(key)? else {
        cx.reply.array(0);
        return Ok(());
    };
    let layout = Layout::new(with_scores, cx.reply.protocol);
    let slots = sample::indexes(cx.rng, set.len(), count);
    layout.begin(cx.reply, slots.len());
    for entry in slots.filter_map(|slot| set.get_slot(slot)) {
        if cx.reply_is_full() {
            break;
        }
        layout.write(cx.reply, entry);
    }
    Ok(())
}

pub(super) fn zscan(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    // Redis checks the cursor first, but the options only if the key exists.
    ScanOptions::parse(&args[2..3], false)?;
    let (mut cursor, mut found) = (0, Vec::new());
    if let Some(set) = cx.keys.get::<SortedSet>(args[1])? {
        let options = ScanOptions::parse(&args[2..], false)?;
        let (slot, mark) = cx.keys.resume_scan(args[1], options.cursor);
        let (next, members) = set.scan(slot, options.count);
        (cursor, found) = (if next == 0 { 0 } else { mark | next as u64 }, members);
        found.retain(|(member, _)| options.matches(member));
    }
    cx.reply.array(2);
    cx.reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    cx.reply.array(found.len() * 2);
    for (member, score) in found {
        cx.reply.bulk(member);
        cx.reply.bulk(format_f64(score).as_bytes());
    }
    Ok(())
}

/// The flags of ZADD, under their names in the protocol.
#[derive(Default)]
struct AddOptions {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
    ch: bool,
    incr: bool,
}

impl AddOptions {
    /// Sets the flag that `arg` names, and returns whether it names one.
    fn accept(&mut self, arg: &[u8]) -> bool {
        let flag = match arg {
            _ if is(arg, "nx") => &mut self.nx,
            _ if is(arg, "xx") => &mut self.xx,
            _ if is(arg, "gt") => &mut self.gt,
            _ if is(arg, "lt") => &mut self.lt,
            _ if is(arg, "ch") => &mut self.ch,
            _ if is(arg, "incr") => &mut self.incr,
            _ => return false,
        };
        *flag = true;
        true
    }

    fn check(&self, pairs: &[&[u8]]) -> Result<(), Error> {
        if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
            Err(Error::SYNTAX)
        } else if self.nx && self.xx {
            Err(Error::fixed("ERR XX and NX options at the same time are not compatible"))
        } else if (self.nx && (self.gt || self.lt)) || (self.gt && self.lt) {
            Err(Error::fixed("ERR GT, LT, and/or NX options at the same time are not compatible"))
        } else if self.incr && pairs.len() > 2 {
            Err(Error::fixed("ERR INCR option supports a single increment-element pair"))
        } else {
            Ok(())
        }
    }

    /// Returns the score that a member gets, or `None` if the flags exclude it.
    fn new_score(&self, current: Option<f64>, given: f64) -> Result<Option<f64>, Error> {
        let Some(current) = current else { return Ok((!self.xx).then_some(given)) };
        if self.nx {
            return Ok(None);
        }
        let score = if self.incr { current + given } else { given };
        if score.is_nan() {
            return Err(Error::fixed("ERR resulting score is not a number (NaN)"));
        }
        let is_excluded = (self.gt && score <= current) || (self.lt && score >= current);
        Ok((!is_excluded).then_some(score))
    }
}

fn add(cx: &mut Context<'_>, args: &[&[u8]], mut options: AddOptions) -> Result<(), Error> {
    let key = args[1];
    let flags = args[2..].iter().take_while(|arg| options.accept(arg)).count();
    let pairs = &args[2 + flags..];
    options.check(pairs)?;
    let pairs = pairs
        .chunks(2)
        .map(|pair| check_member(cx.keys, pair[1]).and_then(|()| Ok((pair[1], float(pair[0])?))))
        .collect::<Result<smallvec::SmallVec<_, 4>, _>>()?;

    let set: Option<&mut SortedSet> =
        if options.xx { cx.keys.get_mut(key)? } else { Some(cx.keys.get_or_create(key)?) };
    let (mut added, mut updated, mut last_score) = (0_usize, 0, None);
    if let Some(set) = set {
        for (member, given) in pairs {
            // Only INCR can fail here. It has one pair, so nothing has changed by then.
            last_score = options.new_score(set.score(member), given)?;
            let Some(score) = last_score else { continue };
            match set.insert(member, score) {
                None => added += 1,
                Some(old) => updated += usize::from(old != score),
            }
        }
    }
    if added + updated > 0 {
        cx.keys.notify(Events::ZSET, if options.incr { "zincr" } else { "zadd" }, key);
    }
    if options.incr {
        score_or_null(cx.reply, last_score);
    } else {
        cx.reply.integer(if options.ch { added + updated } else { added });
    }
    Ok(())
}

fn rank(cx: &mut Context<'_>, args: &[&[u8]], is_reversed: bool) -> Result<(), Error> {
    let with_score = match &args[3..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(Error::SYNTAX),
        _ => return Err(Error::arity(if is_reversed { "zrevrank" } else { "zrank" })),
    };
    let found = cx.keys.get::<SortedSet>(args[1])?.and_then(|set| {
        let (rank, score) = set.rank(args[2])?;
        Some((if is_reversed { set.len() - 1 - rank } else { rank }, score))
    });
    match found {
        Some((rank, score)) if with_score => {
            cx.reply.array(2);
            cx.reply.integer(rank);
            cx.reply.double(score);
        }
        Some((rank, _)) => cx.reply.integer(rank),
        None if with_score => cx.reply.null_array(),
        None => cx.reply.null(),
    }
    Ok(())
}

fn score_or_null(reply: &mut Reply, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}
