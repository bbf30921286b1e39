//! Commands that list, select, clear or swap databases.

use crate::command::args::{ScanOptions, check_flush_mode, database, is};
use crate::command::context::Context;
use crate::command::error::Error;
use crate::config::DATABASES;
use crate::keyspace::Kind;
use crate::protocol::{Reply, glob_matches, parse_i64};

pub(super) fn keys(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let mut found = Found::default();
    cx.keys.scan(0, usize::MAX, |key, _| {
        if glob_matches(args[1], key) {
            found.push(key);
        }
    });
    found.write(cx.reply);
    Ok(())
}

pub(super) fn scan(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    let options = ScanOptions::parse(&args[1..], true)?;
    let has_kind = |kind: Kind| options.kind.is_none_or(|wanted| is(wanted, kind.name()));
    let mut found = Found::default();
    let cursor = cx.keys.scan(options.cursor, options.count, |key, kind| {
        if has_kind(kind) && options.matches(key) {
            found.push(key);
        }
    });
    cx.reply.array(2);
    cx.reply.bulk(itoa::Buffer::new().format(cursor).as_bytes());
    found.write(cx.reply);
    Ok(())
}

pub(super) fn randomkey(cx: &mut Context<'_>, _: &[&[u8]]) -> Result<(), Error> {
    cx.reply.bulk_or_null(cx.keys.random_key(cx.rng));
    Ok(())
}

pub(super) fn dbsize(cx: &mut Context<'_>, _: &[&[u8]]) -> Result<(), Error> {
    cx.reply.integer(cx.keys.len());
    Ok(())
}

pub(super) fn flushdb(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    check_flush_mode(args)?;
    cx.keys.flush(cx.keys.selected());
    cx.reply.ok();
    Ok(())
}

pub(super) fn flushall(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    check_flush_mode(args)?;
    (0..DATABASES).for_each(|db| cx.keys.flush(db));
    cx.reply.ok();
    Ok(())
}

pub(super) fn swapdb(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    for (arg, position) in [(args[1], "first"), (args[2], "second")] {
        if parse_i64(arg).is_none_or(|index| i32::try_from(index).is_err()) {
            return Err(Error::new(format!("ERR invalid {position} DB index")));
        }
    }
    let (first, second) = (database(args[1])?, database(args[2])?);
    if first != second {
        cx.keys.swap(first, second);
    }
    cx.reply.ok();
    Ok(())
}

pub(super) fn select(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.keys.select(database(args[1])?);
    cx.reply.ok();
    Ok(())
}

/// The encoded elements of an array whose length is known only at the end.
#[derive(Default)]
struct Found {
    elements: Reply,
    count: usize,
}

impl Found {
    fn push(&mut self, key: &[u8]) {
        self.elements.bulk(key);
        self.count += 1;
    }

    fn write(self, reply: &mut Reply) {
        reply.array(self.count);
        reply.raw(&self.elements.bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::command::testing::Session;

    #[test]
    fn scan_and_keys_find_every_match() {
        let mut session = Session::new();
        for index in 0..2000 {
            session.run(&format!("SET k{index} v"));
        }
        assert!(session.run("KEYS k1*").starts_with("*1111 "));
        assert_eq!(session.run("SCAN 0 COUNT 9999 TYPE hash"), "*2 $1 0 *0");
        let (mut cursor, mut found) = ("0".to_owned(), BTreeSet::new());
        loop {
            let reply = session.run(&format!("SCAN {cursor} MATCH k1* COUNT 100 TYPE STRING"));
            found.extend(reply.split(' ').filter(|word| word.starts_with('k')).map(str::to_owned));
            cursor = reply.split(' ').nth(2).unwrap().to_owned();
            if cursor == "0" {
                break;
            }
        }
        assert_eq!(found.len(), 1111);
    }

    #[test]
    fn databases_are_swapped_and_flushed() {
        Session::new().check(&[
            ("SET a 1", "+OK"),
            ("SWAPDB 0 x", "-ERR invalid second DB index"),
            ("SWAPDB 0 1", "+OK"),
            ("RANDOMKEY", "$-1"),
            ("SET b 2", "+OK"),
            ("SELECT 1", "+OK"),
            ("RANDOMKEY", "$1 a"),
            ("FLUSHDB NOW", "-ERR syntax error"),
            ("FLUSHDB ASYNC", "+OK"),
            ("DBSIZE", ":0"),
            ("SWAPDB 0 1", "+OK"),
            ("DBSIZE", ":1"),
            ("SELECT 0", "+OK"),
            ("FLUSHALL", "+OK"),
            ("SELECT 1", "+OK"),
            ("DBSIZE", ":0"),
        ]);
    }
}
