//! Commands that set, read or remove the TTL of a key.

use super::args::{integer, is};
use super::context::Context;
use super::deadline::{TimeFormat, clear_deadline, set_deadline};
use super::error::{Error, excerpt};
use super::spec::{Handler, Spec};
use crate::acl::Categories;

pub(super) const COMMANDS: &[Spec] = &[
    setter("expire", |cx, args| expire(cx, args, TimeFormat::Seconds, "expire")),
    setter("pexpire", |cx, args| expire(cx, args, TimeFormat::Millis, "pexpire")),
    setter("expireat", |cx, args| expire(cx, args, TimeFormat::UnixSeconds, "expireat")),
    setter("pexpireat", |cx, args| expire(cx, args, TimeFormat::UnixMillis, "pexpireat")),
    getter("ttl", |cx, args| ttl(cx, args, TimeFormat::Seconds)),
    getter("pttl", |cx, args| ttl(cx, args, TimeFormat::Millis)),
    getter("expiretime", |cx, args| ttl(cx, args, TimeFormat::UnixSeconds)),
    getter("pexpiretime", |cx, args| ttl(cx, args, TimeFormat::UnixMillis)),
    Spec::new("persist", 2, Categories::KEYSPACE, persist).write().fast().keys(1, 1, 1),
];

const fn setter(name: &'static str, handler: Handler) -> Spec {
    Spec::new(name, -3, Categories::KEYSPACE, handler).write().fast().keys(1, 1, 1)
}

const fn getter(name: &'static str, handler: Handler) -> Spec {
    Spec::new(name, 2, Categories::KEYSPACE, handler).read().fast().keys(1, 1, 1)
}

/// The `NX`, `XX`, `GT` and `LT` options.
#[derive(Default)]
struct Conditions {
    if_persistent: bool,
    if_expiring: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(options: &[&[u8]]) -> Result<Self, Error> {
        let mut parsed = Self::default();
        for option in options {
            if is(option, "nx") {
                parsed.if_persistent = true;
            } else if is(option, "xx") {
                parsed.if_expiring = true;
            } else if is(option, "gt") {
                parsed.if_later = true;
            } else if is(option, "lt") {
                parsed.if_earlier = true;
            } else {
                return Err(Error::new(format!("ERR Unsupported option {}", excerpt(option))));
            }
        }
        if parsed.if_persistent && (parsed.if_expiring || parsed.if_later || parsed.if_earlier) {
            return Err(Error::fixed(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if parsed.if_later && parsed.if_earlier {
            return Err(Error::fixed("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(parsed)
    }

    /// A persistent key counts as expiring later than any deadline.
    fn allow(&self, current: Option<i64>, new: i64) -> bool {
        let Some(current) = current else { return !self.if_expiring && !self.if_later };
        !self.if_persistent
            && (!self.if_later || new > current)
            && (!self.if_earlier || new < current)
    }
}

fn expire(
    cx: &mut Context<'_>,
    args: &[&[u8]],
    format: TimeFormat,
    command: &str,
) -> Result<(), Error> {
    let key = args[1];
    let conditions = Conditions::parse(&args[3..])?;
    let deadline = format.deadline(integer(args[2])?, cx.keys.now_ms(), command)?;
    let applies = cx.keys.contains(key) && conditions.allow(cx.keys.expires_at(key), deadline);
    if applies {
        set_deadline(cx.keys, key, deadline);
    }
    cx.reply.integer(applies);
    Ok(())
}

fn ttl(cx: &mut Context<'_>, args: &[&[u8]], format: TimeFormat) -> Result<(), Error> {
    let exists = cx.keys.probe(args[1]);
    cx.reply.integer(match cx.keys.expires_at(args[1]) {
        Some(deadline) => format.express(deadline, cx.keys.now_ms()),
        None if exists => -1,
        None => -2,
    });
    Ok(())
}

fn persist(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(clear_deadline(cx.keys, args[1]));
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn key_disappears_after_its_ttl() {
        let mut session = Session::new();
        session.check(&[("SET k v", "+OK"), ("TTL k", ":-1"), ("EXPIRE k 2", ":1")]);
        session.advance_ms(500);
        session.check(&[("PTTL k", ":1500"), ("TTL k", ":2")]);
        session.advance_ms(1501);
        session.check(&[("TTL k", ":-2"), ("EXPIRE k 2", ":0"), ("PERSIST k", ":0")]);
    }

    #[test]
    fn conditions_compare_deadlines() {
        Session::new().check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k 10 XX", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 10 LT", ":1"),
            ("EXPIRE k 20 NX", ":0"),
            ("EXPIRE k 10 LT", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("PEXPIREAT k 99999999999499 XX GT", ":1"),
            ("EXPIRETIME k", ":99999999999"),
            ("PEXPIRETIME k", ":99999999999499"),
            ("EXPIRE k 1 GT LT", "-ERR GT and LT options at the same time are not compatible"),
            ("EXPIRE k 1 soon", "-ERR Unsupported option soon"),
            ("PEXPIRE k 9223372036854775807", "-ERR invalid expire time in 'pexpire' command"),
        ]);
    }

    #[test]
    fn past_deadline_deletes_the_key() {
        let mut session = Session::new();
        session.check(&[("SETEX k 5 v", "+OK"), ("PERSIST k", ":1"), ("PERSIST k", ":0")]);
        session.check(&[("EXPIRE k -1", ":1"), ("EXISTS k", ":0")]);
        assert_eq!(session.events(), ["set k", "expire k", "persist k", "del k"]);
    }
}
