//! `SLOWLOG`.

use super::ADMIN;
use super::container::{Container, Subcommand};
use crate::acl::Categories;
use crate::command::args::at_least;
use crate::command::{Error, Spec};
use crate::engine::Engine;
use crate::engine::client::ClientId;

pub(super) static SLOWLOG: Container = Container {
    name: "slowlog",
    help: Spec::with_handler("slowlog|help", 2, Categories::NONE, ()),
    subcommands: &[
        Subcommand::new("slowlog|get", -2, ADMIN, get).help(
            "[<count>]",
            "Return the latest slow commands of this agent's clients; -1 for all.",
        ),
        Subcommand::new("slowlog|len", 2, ADMIN, len).help("", "Count the entries."),
        Subcommand::new("slowlog|reset", 2, ADMIN, reset).help("", "Delete the entries."),
    ],
};

fn get(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let count = match args[2..] {
        [] => 10,
        [b"-1"] => usize::MAX,
        [count] => at_least(count, 0)
            .ok_or(Error::fixed("ERR count should be greater than or equal to -1"))?,
        _ => return Err(Error::subcommand_syntax(args)),
    };
    let (reply, entries) =
        (&mut engine.clients[id].output.reply, engine.monitor.slow_log.iter().take(count));
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id);
        reply.integer(entry.unix_seconds);
        reply.integer(entry.time.as_micros());
        reply.bulks(entry.args.iter());
        reply.bulk(entry.addr.as_bytes());
        reply.bulk(entry.client_name.as_bytes());
    }
    Ok(())
}

fn len(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].output.reply.integer(engine.monitor.slow_log.len());
    Ok(())
}

fn reset(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.monitor.slow_log.clear();
    engine.clients[id].output.reply.ok();
    Ok(())
}
