//! `SETBIT` and `BITOP`.

use super::bits::{edit_bits, get_bit, parse_offset, set_bit};
use crate::command::args::{check_value_len, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::Ttl;

pub(super) fn setbit(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let offset = parse_offset(args[2], 1)?;
    let bit = match args[3] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Error::fixed("ERR bit is not an integer or out of range")),
    };
    edit_bits(cx.keys, args[1], offset, |draft, has_grown| {
        draft.edit(offset, |bytes, offset| {
            let old = get_bit(bytes, offset);
            cx.reply.integer(old);
            set_bit(bytes, offset, bit);
            has_grown || old != bit
        })
    })
}

pub(super) fn bitop(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (operation, destination) = (args[1], args[2]);
    if !["and", "or", "xor", "not"].iter().any(|name| is(operation, name)) {
        return Err(Error::SYNTAX);
    }
    if is(operation, "not") && args.len() != 4 {
        return Err(Error::fixed("ERR BITOP NOT must be called with a single source key."));
    }
    let mut result = cx.keys.string(args[3])?.unwrap_or_default().to_vec();
    if is(operation, "not") {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for key in &args[4..] {
        let source = cx.keys.string(key)?.unwrap_or_default();
        result.resize(result.len().max(source.len()), 0);
        let pairs = result.iter_mut().zip(source);
        if is(operation, "and") {
            pairs.for_each(|(byte, other)| *byte &= other);
            result[source.len()..].fill(0);
        } else if is(operation, "or") {
            pairs.for_each(|(byte, other)| *byte |= other);
        } else {
            pairs.for_each(|(byte, other)| *byte ^= other);
        }
    }
    check_value_len(cx.keys, result.len())?;
    if !result.is_empty() {
        cx.keys.set_string(destination, &result, Ttl::None);
        cx.keys.notify(Events::STRING, "set", destination);
    } else if cx.keys.remove(destination) {
        cx.keys.notify(Events::GENERIC, "del", destination);
    }
    cx.reply.integer(result.len());
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn setbit_writes_only_changes() {
        let mut session = Session::new();
        session.check(&[
            ("SETBIT k 1 1", ":0"),
            ("SETBIT k 1 1", ":1"),
            ("GET k", "$1 @"),
            ("GETBIT k 4294967295", ":0"),
            ("GETBIT k 4294967296", "-ERR bit offset is not an integer or out of range"),
        ]);
        assert!(session.run("SETBIT k 4294967295 1").starts_with("-ERR"));
        assert_eq!(session.events(), ["setbit k"]);
    }

    #[test]
    fn bitop_pads_short_sources_with_zeros() {
        Session::new().check(&[
            ("MSET a 3x b 5", "+OK"),
            ("BITOP AND d a b", ":2"),
            ("GET d", "$2 1\0"),
            ("BITOP OR d b a", ":2"),
            ("GET d", "$2 7x"),
            ("BITOP XOR d a b b", ":2"),
            ("GET d", "$2 3x"),
            ("BITOP NOT d b", ":1"),
            ("BITFIELD_RO d GET u8 0", "*1 :202"),
            ("BITOP NOT d missing", ":0"),
            ("EXISTS d", ":0"),
        ]);
    }
}
