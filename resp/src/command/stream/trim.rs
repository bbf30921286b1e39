//! `XTRIM`, and the same options of `XADD`.

use super::syntax::parse_id;
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Keyspace, Stream, StreamId};

/// Approximate trimming removes whole runs of this many entries or bytes, like the nodes of Redis.
const RUN_LEN: usize = 100;
const RUN_BYTES: usize = 4 << 10;
const DEFAULT_LIMIT: usize = 100 * RUN_LEN;

#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
}

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(StreamId),
}

/// The start of a stream, which is about to be removed.
pub(super) struct Cut {
    last: StreamId,
    blocks: usize,
}

impl Cut {
    pub(super) fn apply(self, keys: &mut Keyspace, key: &[u8]) {
        keys.notify(Events::STREAM, "xtrim", key);
        let remove = |stream: &mut Stream| _ = stream.remove_range(StreamId::MIN, self.last);
        keys.trim(key, self.blocks, remove, |stream| stream.after(self.last));
    }
}

impl Trim {
    /// Takes an option from the front of `args`. Returns `false` if there is none.
    pub(super) fn accept(&mut self, args: &mut &[&[u8]]) -> Result<bool, Error> {
        let count = |name: &str, arg| {
            let negative = |_| Error::new(format!("ERR The {name} argument must be >= 0."));
            usize::try_from(integer(arg)?).map_err(negative)
        };
        match **args {
            [name, value, ..] if is(name, "limit") => self.limit = Some(count("LIMIT", value)?),
            [name, sign, ..] if is(name, "maxlen") || is(name, "minid") => {
                if self.threshold.is_some() {
                    return Err(syntax(
                        "MAXLEN and MINID options at the same time are not compatible",
                    ));
                }
                if args.len() > 2 && matches!(sign, b"~" | b"=") {
                    (self.is_approximate, *args) = (sign == b"~", &args[1..]);
                }
                self.threshold = Some(if is(name, "maxlen") {
                    Threshold::MaxLen(count("MAXLEN", args[1])?)
                } else {
                    Threshold::MinId(parse_id(args[1])?)
                });
            }
            _ => return Ok(false),
        }
        *args = &args[2..];
        Ok(true)
    }

    pub(super) fn check(&self, is_required: bool) -> Result<(), Error> {
        Err(syntax(match (self.threshold, self.limit) {
            (None, Some(1..)) => "LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if is_required => "XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }))
    }

    /// Returns what to remove, if anything.
    pub(super) fn plan(&self, stream: &Stream) -> Option<Cut> {
        self.last_removed(stream).map(|last| Cut { last, blocks: stream.blocks_before(last) })
    }

    fn last_removed(&self, stream: &Stream) -> Option<StreamId> {
        let (count, end) = match self.threshold? {
            Threshold::MaxLen(len) => (stream.length().checked_sub(len)?, StreamId::MAX),
            Threshold::MinId(id) => (usize::MAX, id.previous()?),
        };
        let mut entries = stream.range(StreamId::MIN, end);
        if !self.is_approximate {
            // From the nearer end, so that a large trim does not visit what it removes.
            let kept = stream.length().saturating_sub(count);
            let last =
                if kept < count { entries.nth_back(kept) } else { entries.take(count).last() };
            return last.map(|entry| entry.id);
        }
        let limit = self.limit.map_or(DEFAULT_LIMIT, |it| if it == 0 { usize::MAX } else { it });
        let (mut last, mut len, mut bytes) = (None, 0, 0);
        for entry in entries.take(count.min(limit)) {
            (len, bytes) = (len + 1, bytes + entry.bytes());
            if len == RUN_LEN || bytes >= RUN_BYTES || !stream.has_entry_after(entry.id) {
                (last, len, bytes) = (Some(entry.id), 0, 0);
            }
        }
        last
    }
}

pub(super) fn xtrim(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (mut trim, mut options) = (Trim::default(), &args[2..]);
    while !options.is_empty() {
        trim.accept(&mut options)?.then_some(()).ok_or(Error::SYNTAX)?;
    }
    trim.check(true)?;
    let mut removed = 0;
    if let Some(stream) = cx.keys.get_mut::<Stream>(args[1])?
        && let Some(cut) = trim.plan(stream)
    {
        let before = stream.length();
        cut.apply(cx.keys, args[1]);
        removed = before.saturating_sub(cx.keys.get(args[1])?.map_or(0, Stream::length));
    }
    cx.reply.integer(removed);
    Ok(())
}

fn syntax(problem: &str) -> Error {
    Error::new(format!("ERR syntax error, {problem}"))
}
