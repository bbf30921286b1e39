//! `COMMAND`: descriptions of the supported commands, generated from the command tables.

use super::container::{Container, Subcommand};
use super::{CONNECTION, all_specs, container_named, describe};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, Spec};
use crate::engine::client::ClientId;
use crate::engine::{Command, Engine};
use crate::protocol::{Reply, glob_matches};

/// The most commands that one request may name. Repeating a name would otherwise turn a small
/// request into a reply of gigabytes.
const NAMES_MAX: usize = 1_024;

pub(super) static COMMAND: Container = Container {
    name: "command",
    help: Spec::with_handler("command|help", 2, CONNECTION, ()),
    subcommands: &[
        Subcommand::new("command|count", 2, CONNECTION, count)
            .help("", "Return the number of commands."),
        Subcommand::new("command|list", -2, CONNECTION, list)
            .help("[FILTERBY MODULE|ACLCAT|PATTERN <value>]", "Return the names of commands."),
        Subcommand::new("command|info", -2, CONNECTION, info)
            .help("[<command> ...]", "Return the arity, flags and key positions of commands."),
        Subcommand::new("command|docs", -2, CONNECTION, docs)
            .help("[<command> ...]", "Return the group of commands, and where they run."),
        Subcommand::new("command|getkeys", -4, CONNECTION, get_keys)
            .help("<command> <arg> ...", "Return the keys among the arguments."),
        Subcommand::new("command|getkeysandflags", -4, CONNECTION, get_keys)
            .help("<command> <arg> ...", "Return the keys, and whether the command may write."),
    ],
};

pub(super) fn command(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    if args.len() == 1 { info(engine, id, args) } else { COMMAND.run(engine, id, args) }
}

fn count(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].output.reply.integer(Command::all().count());
    Ok(())
}

fn list(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let mut specs: Vec<_> = all_specs().collect();
    match args[2..] {
        [] => {}
        [option, ..] if !is(option, "filterby") => return Err(Error::SYNTAX),
        [_, filter, _] if is(filter, "module") => specs.clear(),
        [_, filter, name] if is(filter, "aclcat") => {
            let category = Categories::from_name(name);
            specs.retain(|spec| {
                category.is_some_and(|category| spec.categories().contains(category))
            });
        }
        [_, filter, pattern] if is(filter, "pattern") => {
            let pattern = pattern.to_ascii_lowercase();
            specs.retain(|spec| glob_matches(&pattern, spec.name.as_bytes()));
        }
        _ => return Err(Error::SYNTAX),
    }
    engine.clients[id].output.reply.bulks(specs.iter().map(|spec| spec.name));
    Ok(())
}

fn info(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (specs, reply) = (named_specs(args)?, &mut engine.clients[id].output.reply);
    reply.array(specs.len());
    for spec in specs {
        match spec {
            Some(spec) => write_info(reply, &spec),
            None => reply.null(),
        }
    }
    Ok(())
}

fn docs(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let specs: Vec<_> = named_specs(args)?.into_iter().flatten().collect();
    write_docs(&mut engine.clients[id].output.reply, &specs);
    Ok(())
}

fn get_keys(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (has_flags, args) = (is(args[1], "getkeysandflags"), &args[2..]);
    let spec = Command::find(args[0]).and_then(|command| describe(command, args).ok());
    let spec = spec.ok_or(Error::fixed("ERR Invalid command specified"))?;
    if !has_keys(&spec) {
        return Err(Error::fixed("ERR The command has no key arguments"));
    }
    if !spec.accepts_arity(args.len()) {
        return Err(Error::fixed("ERR Invalid number of arguments specified for command"));
    }
    let keys: Vec<_> = spec.keys_in(args).collect();
    if keys.is_empty() && !spec.is(Categories::SCRIPTING) {
        return Err(Error::fixed("ERR Invalid arguments specified for command"));
    }
    let reply = &mut engine.clients[id].output.reply;
    reply.array(keys.len());
    for key in keys {
        if has_flags {
            reply.array(2);
        }
        reply.bulk(key);
        if has_flags {
            write_flags(reply, key_flags(&spec));
        }
    }
    Ok(())
}

/// Looks up the names after the subcommand. No name means every command.
fn named_specs(args: &[&[u8]]) -> Result<Vec<Option<Spec<()>>>, Error> {
    match args.get(2..).unwrap_or_default() {
        [] => Ok(Command::all().map(|command| Some(command.describe())).collect()),
        names if names.len() > NAMES_MAX => Err(Error::new(format!(
            "ERR more than {NAMES_MAX} command names; give none to describe every command"
        ))),
        names => {
            Ok(names.iter().map(|name| all_specs().find(|spec| is(name, spec.name))).collect())
        }
    }
}

fn subcommands(spec: &Spec<()>) -> Vec<Spec<()>> {
    container_named(spec.name).into_iter().flat_map(Container::specs).collect()
}

fn has_keys(spec: &Spec<()>) -> bool {
    spec.has_movable_keys() || spec.key_range.2 > 0
}

fn may_write(spec: &Spec<()>) -> bool {
    spec.is_write() || matches!(spec.name, "eval" | "evalsha")
}

/// The tables do not distinguish between a command's keys, so each gets the widest access.
fn key_flags(spec: &Spec<()>) -> &'static [&'static str] {
    if may_write(spec) { &["RW", "access", "update"] } else { &["RO", "access"] }
}

fn write_flags(reply: &mut Reply, flags: &[impl AsRef<str>]) {
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.status(flag.as_ref()));
}

fn write_info(reply: &mut Reply, spec: &Spec<()>) {
    let is_session = !matches!(Command::find(spec.name.as_bytes()), Some(Command::Data(_)));
    let flags = [
        ("write", spec.is_write()),
        ("readonly", spec.is(Categories::READ)),
        ("denyoom", spec.is_growing()),
        ("admin", spec.is(Categories::ADMIN)),
        ("pubsub", spec.is(Categories::PUBSUB)),
        ("noscript", is_session || !spec.allows_scripts()),
        ("blocking", spec.is(Categories::BLOCKING)),
        ("fast", spec.is(Categories::FAST)),
        ("movablekeys", spec.has_movable_keys()),
    ];
    let flags: Vec<_> =
        flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
    let categories: Vec<_> = spec.categories().names().map(|name| format!("@{name}")).collect();
    let (first, last, step) = spec.key_range;
    reply.array(10);
    reply.bulk(spec.name.as_bytes());
    reply.integer(spec.arity);
    write_flags(reply, &flags);
    reply.integer(first);
    reply.integer(last);
    reply.integer(step);
    write_flags(reply, &categories);
    // The tips, which concern only cluster clients.
    reply.set(0);
    // Redis sends a set, but some clients cannot put a map into one.
    reply.array(usize::from(has_keys(spec)));
    if has_keys(spec) {
        write_key_specification(reply, spec);
    }
    let subcommands = subcommands(spec);
    reply.array(subcommands.len());
    subcommands.iter().for_each(|subcommand| write_info(reply, subcommand));
}

fn write_key_specification(reply: &mut Reply, spec: &Spec<()>) {
    let (first, last, step) =
        (spec.key_range.0 as isize, spec.key_range.1, spec.key_range.2 as isize);
    // Here a last key that is not negative counts from the first.
    let range =
        [("lastkey", if last < 0 { last } else { last - first }), ("keystep", step), ("limit", 0)];
    reply.map(3);
    reply.bulk(b"flags");
    write_flags(reply, key_flags(spec));
    for (name, kind, fields) in
        [("begin_search", "index", &[("index", first)][..]), ("find_keys", "range", &range)]
    {
        // `unknown` tells a client to ask `COMMAND GETKEYS`.
        let (kind, fields) =
            if spec.has_movable_keys() { ("unknown", &[][..]) } else { (kind, fields) };
        reply.bulk(name.as_bytes());
        reply.map(2);
        for word in ["type", kind, "spec"] {
            reply.bulk(word.as_bytes());
        }
        reply.map(fields.len());
        for &(field, value) in fields {
            reply.bulk(field.as_bytes());
            reply.integer(value);
        }
    }
}

fn write_docs(reply: &mut Reply, specs: &[Spec<()>]) {
    reply.map(specs.len());
    for spec in specs {
        let subcommands = subcommands(spec);
        let summary = if may_write(spec) || matches!(spec.name, "publish" | "spublish" | "watch") {
            "Runs on the leader."
        } else if spec.name == "exec" {
            "Runs on the leader if the transaction writes or watches keys."
        } else {
            "Runs on the agent that receives it."
        };
        reply.bulk(spec.name.as_bytes());
        reply.map(2 + usize::from(!subcommands.is_empty()));
        for word in ["summary", summary, "group", group(spec)] {
            reply.bulk(word.as_bytes());
        }
        if !subcommands.is_empty() {
            reply.bulk(b"subcommands");
            write_docs(reply, &subcommands);
        }
    }
}

/// Returns the group under which `redis-cli` lists a command.
fn group(spec: &Spec<()>) -> &'static str {
    let groups = [
        (Categories::KEYSPACE, "generic"),
        (Categories::STRING, "string"),
        (Categories::BITMAP, "bitmap"),
        (Categories::HYPERLOGLOG, "hyperloglog"),
        (Categories::HASH, "hash"),
        (Categories::LIST, "list"),
        (Categories::SET, "set"),
        (Categories::SORTEDSET, "sorted-set"),
        (Categories::STREAM, "stream"),
        (Categories::PUBSUB, "pubsub"),
        (Categories::TRANSACTION, "transactions"),
        (Categories::SCRIPTING, "scripting"),
        (Categories::CONNECTION, "connection"),
    ];
    groups.into_iter().find(|&(category, _)| spec.is(category)).map_or("server", |(_, name)| name)
}
