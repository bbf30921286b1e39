//! Commands that read or replace whole strings.

use crate::command::args::is;
use crate::command::context::Context;
use crate::command::deadline::{TimeFormat, clear_deadline, set_deadline};
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::Ttl;

const TIME_OPTIONS: [(&str, TimeFormat); 4] = [
    ("ex", TimeFormat::Seconds),
    ("px", TimeFormat::Millis),
    ("exat", TimeFormat::UnixSeconds),
    ("pxat", TimeFormat::UnixMillis),
];

/// The mutually exclusive expiry options of `SET` and `GETEX`.
#[derive(Clone, Copy, Default)]
enum Expiry<'a> {
    #[default]
    Unspecified,
    /// `KEEPTTL` in `SET`, or `PERSIST` in `GETEX`.
    Flag,
    Time(TimeFormat, &'a [u8]),
}

impl<'a> Expiry<'a> {
    /// Takes `option`, and its time from `rest`. An option may be repeated; the last time counts.
    fn parse(
        self,
        option: &[u8],
        rest: &mut impl Iterator<Item = &'a [u8]>,
        flag: &str,
    ) -> Result<Self, Error> {
        let format = TIME_OPTIONS.iter().find(|(name, _)| is(option, name));
        match (self, format) {
            (Self::Unspecified | Self::Flag, None) if is(option, flag) => Ok(Self::Flag),
            (Self::Time(earlier, _), Some(&(_, format))) if earlier != format => Err(Error::SYNTAX),
            (Self::Unspecified | Self::Time(..), Some(&(_, format))) => {
                Ok(Self::Time(format, rest.next().ok_or(Error::SYNTAX)?))
            }
            _ => Err(Error::SYNTAX),
        }
    }
}

pub(super) fn get(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.bulk_or_null(cx.keys.string(args[1])?);
    Ok(())
}

pub(super) fn set(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = args[1];
    let (mut must_exist, mut returns_old, mut expiry) = (None, false, Expiry::default());
    let mut options = args[3..].iter().copied();
    while let Some(option) = options.next() {
        if is(option, "nx") && must_exist != Some(true) {
            must_exist = Some(false);
        } else if is(option, "xx") && must_exist != Some(false) {
            must_exist = Some(true);
        } else if is(option, "get") {
            returns_old = true;
        } else {
            expiry = expiry.parse(option, &mut options, "keepttl")?;
        }
    }
    let ttl = match expiry {
        Expiry::Unspecified => Ttl::None,
        Expiry::Flag => Ttl::Keep,
        Expiry::Time(format, time) => Ttl::At(format.parse(time, cx.keys.now_ms(), "set")?),
    };
    let is_allowed = must_exist.is_none_or(|must_exist| must_exist == cx.keys.contains(key));
    if returns_old {
        get(cx, args)?;
    } else if is_allowed {
        cx.reply.ok();
    } else {
        cx.reply.null();
    }
    if is_allowed {
        store(cx, key, args[2], ttl);
    }
    Ok(())
}

pub(super) fn setex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let deadline = TimeFormat::Seconds.parse(args[2], cx.keys.now_ms(), "setex")?;
    store(cx, args[1], args[3], Ttl::At(deadline));
    cx.reply.ok();
    Ok(())
}

pub(super) fn psetex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let deadline = TimeFormat::Millis.parse(args[2], cx.keys.now_ms(), "psetex")?;
    store(cx, args[1], args[3], Ttl::At(deadline));
    cx.reply.ok();
    Ok(())
}

pub(super) fn getset(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    get(cx, args)?;
    store(cx, args[1], args[2], Ttl::None);
    Ok(())
}

pub(super) fn getdel(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    get(cx, args)?;
    if cx.keys.remove(args[1]) {
        cx.keys.notify(Events::GENERIC, "del", args[1]);
    }
    Ok(())
}

pub(super) fn getex(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let key = args[1];
    let mut expiry = Expiry::default();
    let mut options = args[2..].iter().copied();
    while let Some(option) = options.next() {
        expiry = expiry.parse(option, &mut options, "persist")?;
    }
    get(cx, args)?;
    if !cx.keys.contains(key) {
        return Ok(());
    }
    match expiry {
        Expiry::Unspecified => {}
        Expiry::Flag => {
            clear_deadline(cx.keys, key);
        }
        Expiry::Time(format, time) => {
            let deadline = format.parse(time, cx.keys.now_ms(), "getex")?;
            set_deadline(cx.keys, key, deadline);
        }
    }
    Ok(())
}

pub(super) fn mget(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.array(args.len() - 1);
    for key in &args[1..] {
        if cx.reply_is_full() {
            break;
        }
        cx.reply.bulk_or_null(cx.keys.string(key).ok().flatten());
    }
    Ok(())
}

pub(super) fn mset(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    for [key, value] in pairs(args, "mset")? {
        store(cx, key, value, Ttl::None);
    }
    cx.reply.ok();
    Ok(())
}

pub(super) fn msetnx(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let pairs = pairs(args, "msetnx")?;
    let are_new = !pairs.iter().any(|[key, _]| cx.keys.contains(key));
    if are_new {
        for [key, value] in pairs {
            store(cx, key, value, Ttl::None);
        }
    }
    cx.reply.integer(are_new);
    Ok(())
}

fn pairs<'a>(args: &'a [&'a [u8]], command: &str) -> Result<&'a [[&'a [u8]; 2]], Error> {
    match args[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(Error::arity(command)),
    }
}

fn store(cx: &mut Context<'_>, key: &[u8], value: &[u8], ttl: Ttl) {
    let expires = matches!(ttl, Ttl::At(_));
    cx.keys.set_string(key, value, ttl);
    cx.keys.notify(Events::STRING, "set", key);
    if expires {
        cx.keys.notify(Events::GENERIC, "expire", key);
    }
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn set_honours_conditions() {
        Session::new().check(&[
            ("SET k a XX", "$-1"),
            ("SET k a NX GET", "$-1"),
            ("SET k b nx", "$-1"),
            ("SET k b NX GET", "$1 a"),
            ("SET k c XX GET", "$1 a"),
            ("SETNX k d", ":0"),
            ("GETSET k e", "$1 c"),
            ("GETDEL k", "$1 e"),
            ("GET k", "$-1"),
        ]);
    }

    #[test]
    fn set_rejects_bad_options() {
        let mut session = Session::new();
        for options in ["NX XX", "EX", "EX 1 PX 1", "EX 1 KEEPTTL", "KEEPTTL EX 1", "PERSIST"] {
            assert_eq!(session.run(&format!("SET k v {options}")), "-ERR syntax error");
        }
        session.check(&[
            ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
            ("SETEX k 9223372036854775807 v", "-ERR invalid expire time in 'setex' command"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn set_and_getex_control_the_ttl() {
        Session::new().check(&[
            ("SET k a EX 1 EX 10", "+OK"),
            ("SET k b KEEPTTL", "+OK"),
            ("GETEX k", "$1 b"),
            ("PTTL k", ":10000"),
            ("SET k c", "+OK"),
            ("PTTL k", ":-1"),
            ("GETEX k PX 70", "$1 c"),
            ("PTTL k", ":70"),
            ("GETEX k PERSIST", "$1 c"),
            ("PTTL k", ":-1"),
            ("GETEX k EXAT 1", "$1 c"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn msetnx_sets_all_keys_or_none() {
        Session::new().check(&[
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 b 2", "+OK"),
            ("MSETNX c 3 b 4", ":0"),
            ("MSETNX d 5", ":1"),
            ("MGET a b c d", "*4 $1 1 $1 2 $-1 $1 5"),
        ]);
    }

    #[test]
    fn writes_emit_events() {
        let mut session = Session::new();
        session.check(&[("PSETEX k 5 v", "+OK"), ("SETNX k v", ":0"), ("GETDEL k", "$1 v")]);
        assert_eq!(session.events(), ["set k", "expire k", "del k"]);
    }
}
