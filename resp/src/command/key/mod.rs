//! Commands on keys of any type, and on whole databases.

mod database;
mod inspect;
mod modify;
mod serialized;

use super::context::Context;
use super::error::Error;
use super::spec::{Spec, Subcommands};
use crate::acl::Categories;

const KEYSPACE: Categories = Categories::KEYSPACE;
const MEMORY: Subcommands = &[("usage", -3, "<key> [SAMPLES <count>]"), ("stats", 2, "")];

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("del", -2, KEYSPACE, modify::del).write().keys(1, -1, 1),
    Spec::new("unlink", -2, KEYSPACE, modify::del).write().fast().keys(1, -1, 1),
    Spec::new("rename", 3, KEYSPACE, modify::rename).write().keys(1, 2, 1),
    Spec::new("renamenx", 3, KEYSPACE, modify::renamenx).write().fast().keys(1, 2, 1),
    Spec::new("copy", -3, KEYSPACE, modify::copy).grows().keys(1, 2, 1),
    Spec::new("move", 3, KEYSPACE, modify::move_key).write().fast().keys(1, 1, 1),
    Spec::new("exists", -2, KEYSPACE, inspect::exists).read().fast().keys(1, -1, 1),
    Spec::new("touch", -2, KEYSPACE, inspect::touch).read().fast().keys(1, -1, 1),
    Spec::new("type", 2, KEYSPACE, inspect::kind).read().fast().keys(1, 1, 1),
    Spec::new("object", -2, KEYSPACE, inspect::object).read().keys(2, 2, 1),
    Spec::new("memory", -2, Categories::NONE, inspect::memory)
        .read()
        .keys(2, 2, 1)
        .subcommands(MEMORY),
    Spec::new("dump", 2, KEYSPACE, serialized::dump).read().keys(1, 1, 1),
    Spec::new("restore", -4, KEYSPACE, serialized::restore).grows().dangerous().keys(1, 1, 1),
    Spec::new("keys", 2, KEYSPACE, database::keys).read().dangerous(),
    Spec::new("scan", -2, KEYSPACE, database::scan).read(),
    Spec::new("randomkey", 1, KEYSPACE, database::randomkey).read(),
    Spec::new("dbsize", 1, KEYSPACE, database::dbsize).read().fast(),
    Spec::new("flushdb", -1, KEYSPACE, database::flushdb).write().dangerous(),
    Spec::new("flushall", -1, KEYSPACE, database::flushall).write().dangerous(),
    Spec::new("swapdb", 3, KEYSPACE, database::swapdb).write().fast().dangerous(),
    Spec::new("select", 2, Categories::CONNECTION, database::select).fast(),
    Spec::new("echo", 2, Categories::CONNECTION, echo).fast(),
    Spec::new("time", 1, Categories::NONE, time).fast(),
];

fn echo(cx: &mut Context<'_>, args: &[&[u8]]) -> Result<(), Error> {
    cx.reply.bulk(args[1]);
    Ok(())
}

/// Reports the clock that decides expiry, which has millisecond resolution.
fn time(cx: &mut Context<'_>, _: &[&[u8]]) -> Result<(), Error> {
    let now_ms = cx.keys.now_ms();
    cx.reply.bulks([now_ms / 1000, now_ms % 1000 * 1000].iter().map(i64::to_string));
    Ok(())
}
