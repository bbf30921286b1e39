//! Commands that treat a string as a number.

use crate::command::args::integer;
use crate::command::context::Context;
use crate::command::error::Error;
use crate::command::float::add_floats;
use crate::config::Events;
use crate::keyspace::Ttl;

pub(super) fn incr(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(cx, args[1], 1)
}

pub(super) fn decr(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(cx, args[1], -1)
}

pub(super) fn incrby(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    add(cx, args[1], integer(args[2])?)
}

pub(super) fn decrby(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let increment = integer(args[2])?.checked_neg();
    add(cx, args[1], increment.ok_or(Error::fixed("ERR decrement would overflow"))?)
}

pub(super) fn incrbyfloat(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let sum = add_floats(cx.keys.string(args[1])?.unwrap_or(b"0"), args[2])?;
    cx.keys.set_string(args[1], sum.as_bytes(), Ttl::Keep);
    cx.keys.notify(Events::STRING, "incrbyfloat", args[1]);
    cx.reply.bulk(sum.as_bytes());
    Ok(())
}

fn add(cx: &mut Context<'_>, key: &[u8], increment: i64) -> Result<(), Error> {
    let sum = cx.keys.string(key)?.map_or(Ok(0), integer)?.checked_add(increment);
    let sum = sum.ok_or(Error::fixed("ERR increment or decrement would overflow"))?;
    cx.keys.set_string(key, itoa::Buffer::new().format(sum).as_bytes(), Ttl::Keep);
    cx.keys.notify(Events::STRING, "incrby", key);
    cx.reply.integer(sum);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn counters_start_at_zero_and_keep_the_ttl() {
        Session::new().check(&[
            ("INCR n", ":1"),
            ("EXPIRE n 9", ":1"),
            ("DECRBY n 5", ":-4"),
            ("DECR n", ":-5"),
            ("INCRBYFLOAT n 5.1", "$3 0.1"),
            ("INCR n", "-ERR value is not an integer or out of range"),
            ("TTL n", ":9"),
        ]);
    }

    #[test]
    fn overflow_leaves_the_counter_unchanged() {
        Session::new().check(&[
            ("INCRBY n 9223372036854775807", ":9223372036854775807"),
            ("INCR n", "-ERR increment or decrement would overflow"),
            ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
            ("GET n", "$19 9223372036854775807"),
        ]);
    }
}
