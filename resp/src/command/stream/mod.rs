//! Stream commands.

mod claim;
mod entries;
mod groups;
mod info;
mod read;
mod syntax;
#[cfg(test)]
mod tests;
mod trim;

pub(crate) use self::read::StreamRead;
use super::spec::{Spec, Subcommands};
use crate::acl::Categories;

const STREAM: Categories = Categories::STREAM;
const XGROUP: Subcommands = &[
    ("create", -5, "<key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]"),
    ("setid", -5, "<key> <group> <id|$> [ENTRIESREAD <count>]"),
    ("destroy", 4, "<key> <group>"),
    ("createconsumer", 5, "<key> <group> <consumer>"),
    ("delconsumer", 5, "<key> <group> <consumer>"),
];
const XINFO: Subcommands = &[
    ("stream", -3, "<key> [FULL [COUNT <count>]]"),
    ("groups", 3, "<key>"),
    ("consumers", 4, "<key> <group>"),
];

pub(super) const COMMANDS: &[Spec] = &[
    Spec::new("xadd", -5, STREAM, entries::xadd).grows().fast().keys(1, 1, 1),
    Spec::new("xdel", -3, STREAM, entries::xdel).write().fast().keys(1, 1, 1),
    Spec::new("xsetid", -3, STREAM, entries::xsetid).grows().fast().keys(1, 1, 1),
    Spec::new("xlen", 2, STREAM, entries::xlen).read().fast().keys(1, 1, 1),
    Spec::new("xrange", -4, STREAM, entries::xrange).read().keys(1, 1, 1),
    Spec::new("xrevrange", -4, STREAM, entries::xrange).read().keys(1, 1, 1),
    Spec::new("xtrim", -4, STREAM, trim::xtrim).write().keys(1, 1, 1),
    Spec::new("xread", -4, STREAM, read::xread).read().blocking().keys_by(read::keys),
    Spec::new("xreadgroup", -7, STREAM, read::xread).write().blocking().keys_by(read::keys),
    Spec::new("xgroup", -2, STREAM, groups::xgroup).write().keys(2, 2, 1).subcommands(XGROUP),
    Spec::new("xack", -4, STREAM, groups::xack).write().fast().keys(1, 1, 1),
    Spec::new("xpending", -3, STREAM, groups::xpending).read().keys(1, 1, 1),
    Spec::new("xclaim", -6, STREAM, claim::xclaim).write().fast().keys(1, 1, 1),
    Spec::new("xautoclaim", -6, STREAM, claim::xautoclaim).write().fast().keys(1, 1, 1),
    Spec::new("xinfo", -2, STREAM, info::xinfo).read().keys(2, 2, 1).subcommands(XINFO),
];
