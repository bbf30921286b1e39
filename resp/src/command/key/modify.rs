//! Commands that delete, rename, copy or move keys.

use crate::command::args::{check_value_len, database, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::Events;
use crate::keyspace::Keyspace;

const SAME_OBJECT: Error = Error::fixed("ERR source and destination objects are the same");

pub(super) fn del(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut removed = 0;
    for key in &args[1..] {
        if cx.keys.remove(key) {
            cx.keys.notify(Events::GENERIC, "del", key);
            removed += 1;
        }
    }
    cx.reply.integer(removed);
    Ok(())
}

pub(super) fn rename(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    rename_key(cx.keys, args[1], args[2], true)?;
    cx.reply.ok();
    Ok(())
}

pub(super) fn renamenx(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(rename_key(cx.keys, args[1], args[2], false)?);
    Ok(())
}

pub(super) fn copy(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (from, to) = (args[1], args[2]);
    let (mut db, mut replaces) = (cx.keys.selected(), false);
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        if is(option, "replace") {
            replaces = true;
        } else if is(option, "db") {
            db = database(options.next().ok_or(Error::SYNTAX)?)?;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    if db == cx.keys.selected() && from == to {
        return Err(SAME_OBJECT);
    }
    let copies =
        cx.keys.contains(from) && (replaces || !in_database(cx.keys, db, |keys| keys.contains(to)));
    if copies {
        check_movable(cx.keys, from)?;
        cx.keys.copy(from, db, to);
        in_database(cx.keys, db, |keys| keys.notify(Events::GENERIC, "copy_to", to));
    }
    cx.reply.integer(copies);
    Ok(())
}

pub(super) fn move_key(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let (key, db) = (args[1], database(args[2])?);
    if db == cx.keys.selected() {
        return Err(SAME_OBJECT);
    }
    let moves = cx.keys.contains(key) && !in_database(cx.keys, db, |keys| keys.contains(key));
    if moves {
        cx.keys.copy(key, db, key);
        cx.keys.remove(key);
        cx.keys.notify(Events::GENERIC, "move_from", key);
        in_database(cx.keys, db, |keys| keys.notify(Events::GENERIC, "move_to", key));
    }
    cx.reply.integer(moves);
    Ok(())
}

/// Returns whether the key was renamed.
fn rename_key(keys: &mut Keyspace, from: &[u8], to: &[u8], replaces: bool) -> Result<bool, Error> {
    if !keys.contains(from) {
        return Err(Error::NO_SUCH_KEY);
    }
    if from == to || (!replaces && keys.contains(to)) {
        return Ok(false);
    }
    check_movable(keys, from)?;
    keys.rename(from, to);
    keys.notify(Events::GENERIC, "rename_from", from);
    keys.notify(Events::GENERIC, "rename_to", to);
    Ok(true)
}

/// Checks that a key's value can be stored under any name.
fn check_movable(keys: &Keyspace, key: &[u8]) -> Result<(), Error> {
    check_value_len(keys, keys.string(key).ok().flatten().map_or(0, <[u8]>::len))
}

fn in_database<T>(keys: &mut Keyspace, db: usize, action: impl FnOnce(&mut Keyspace) -> T) -> T {
    let selected = keys.selected();
    keys.select(db);
    let result = action(keys);
    keys.select(selected);
    result
}

#[cfg(test)]
mod tests {
    use crate::command::testing::Session;

    #[test]
    fn rename_carries_the_ttl() {
        let mut session = Session::new();
        session.check(&[("SETEX a 9 1", "+OK"), ("SET b 2", "+OK")]);
        session.events();
        session.check(&[
            ("RENAME missing a", "-ERR no such key"),
            ("RENAME a a", "+OK"),
            ("RENAMENX a b", ":0"),
            ("RENAME a b", "+OK"),
            ("TTL b", ":9"),
            ("DEL a b b", ":1"),
        ]);
        assert_eq!(session.events(), ["rename_from a", "rename_to b", "del b"]);
    }

    #[test]
    fn copy_and_move_cross_databases() {
        Session::new().check(&[
            ("MSET a 1 b 2", "+OK"),
            ("COPY a a", "-ERR source and destination objects are the same"),
            ("COPY a b", ":0"),
            ("COPY a b REPLACE", ":1"),
            ("COPY a a DB 1", ":1"),
            ("MOVE a 1", ":0"),
            ("MOVE b 16", "-ERR DB index is out of range"),
            ("MOVE b 1", ":1"),
            ("MGET a b", "*2 $1 1 $-1"),
            ("SELECT 1", "+OK"),
            ("MGET a b", "*2 $1 1 $1 1"),
        ]);
    }
}
