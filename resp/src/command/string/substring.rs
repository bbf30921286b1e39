//! Commands that read or change part of a string.

use crate::command::args::{check_value_len, integer, string_range};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::Overwrite;

pub(super) fn strlen(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.string(args[1])?.unwrap_or_default().len());
    Ok(())
}

pub(super) fn append(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let old = cx.keys.string(args[1])?.unwrap_or_default();
    check_value_len(cx.keys, old.len() + args[2].len())?;
    let edit = Overwrite { offset: old.len(), bytes: args[2] };
    let len = cx.keys.edit_string(args[1], &[edit])?;
    cx.keys.notify(Events::STRING, "append", args[1]);
    cx.reply.integer(len);
    Ok(())
}

pub(super) fn getrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (start, end) = (integer(args[2])?, integer(args[3])?);
    let value = cx.keys.string(args[1])?.unwrap_or_default();
    let is_reversed = start < 0 && start > end;
    let range = if is_reversed { 0..0 } else { string_range(start, end, value.len()) };
    cx.reply.bulk(&value[range]);
    Ok(())
}

pub(super) fn setrange(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, patch) = (args[1], args[3]);
    let start = usize::try_from(integer(args[2])?);
    let start = start.map_err(|_| Error::fixed("ERR offset is out of range"))?;
    let old = cx.keys.string(key)?.unwrap_or_default();
    if patch.is_empty() {
        cx.reply.integer(old.len());
        return Ok(());
    }
    let end = start.saturating_add(patch.len());
    check_value_len(cx.keys, end)?;
    let len = cx.keys.edit_string(key, &[Overwrite { offset: start, bytes: patch }])?;
    cx.keys.notify(Events::STRING, "setrange", key);
    cx.reply.integer(len);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;
    use crate::keyspace::VALUE_BYTES_MAX;

    #[test]
    fn ranges_are_clamped_and_gaps_are_zeroed() {
        Session::new().check(&[
            ("SETRANGE k 5 \"\"", ":0"),
            ("EXISTS k", ":0"),
            ("APPEND k abc", ":3"),
            ("SETRANGE k 4 de", ":6"),
            ("SETRANGE k 1 x", ":6"),
            ("GETRANGE k 1 99", "$5 xc\0de"),
            ("SUBSTR k -2 -1", "$2 de"),
            ("GETRANGE k 0 -99", "$1 a"),
            ("GETRANGE k -98 -99", "$0"),
            ("SETRANGE k -1 x", "-ERR offset is out of range"),
        ]);
    }

    #[test]
    fn strings_cannot_outgrow_the_value_limit() {
        let mut session = Session::new();
        session.keys.value_bytes_max = VALUE_BYTES_MAX;
        let full = format!(":{VALUE_BYTES_MAX}");
        assert_eq!(session.run(&format!("SETRANGE k {} x", VALUE_BYTES_MAX - 1)), full);
        assert!(session.run("APPEND k x").starts_with("-ERR"));
        assert!(session.run("SETRANGE k 9223372036854775807 x").starts_with("-ERR"));
        assert_eq!(session.run("STRLEN k"), full);
    }
}
