//! `XTRIM`, and the same options of `XADD`.

use super::syntax::parse_id;
use crate::command::args::{integer, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::{Stream, StreamId};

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

    /// Returns the number of removed entries.
    pub(super) fn apply(&self, stream: &mut Stream) -> usize {
        self.last_removed(stream).map_or(0, |last| stream.remove_range(StreamId::MIN, last))
    }

    fn last_removed(&self, stream: &Stream) -> Option<StreamId> {
        let (count, end) = match self.threshold? {
            Threshold::MaxLen(len) => (stream.length().checked_sub(len)?, StreamId::MAX),
            Threshold::MinId(id) => (usize::MAX, id.previous()?),
        };
        let excess = stream.range(StreamId::MIN, end).take(count);
        if !self.is_approximate {
            return excess.last().map(|entry| entry.id);
        }
        let limit = self.limit.map_or(DEFAULT_LIMIT, |it| if it == 0 { usize::MAX } else { it });
        let (mut last, mut len, mut bytes) = (None, 0, 0);
        for entry in excess.take(limit) {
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
    let removed = cx.keys.get_mut(args[1])?.map_or(0, |stream| trim.apply(stream));
    if removed > 0 {
        cx.keys.notify(Events::STREAM, "xtrim", args[1]);
    }
    cx.reply.integer(removed);
    Ok(())
}

fn syntax(problem: &str) -> Error {
    Error::new(format!("ERR syntax error, {problem}"))
}
