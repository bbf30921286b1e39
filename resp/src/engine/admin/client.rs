//! `CLIENT`, and those of its subcommands that change the calling connection.

use super::container::{Container, Subcommand};
use super::{ADMIN, CONNECTION, client_list};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, Spec, excerpt};
use crate::engine::client::{ClientId, ReplyMode};
use crate::engine::{Engine, tracking};

/// The longest client name, library name or version. Bounds the reply to `CLIENT LIST`.
const LABEL_BYTES_MAX: usize = 1_024;

const PRIVILEGED: Categories = ADMIN.and(CONNECTION);

pub(super) static CLIENT: Container = Container {
    name: "client",
    help: Spec::with_handler("client|help", 2, CONNECTION, ()),
    subcommands: &[
        Subcommand::new("client|id", 2, CONNECTION, client_id)
            .help("", "Return this connection's ID."),
        Subcommand::new("client|setname", 3, CONNECTION, set_name)
            .help("<name>", "Name this connection."),
        Subcommand::new("client|getname", 2, CONNECTION, get_name)
            .help("", "Return this connection's name."),
        Subcommand::new("client|setinfo", 4, CONNECTION, set_info)
            .help("LIB-NAME|LIB-VER <value>", "Record the client library."),
        Subcommand::new("client|info", 2, CONNECTION, client_list::info)
            .help("", "Describe this connection."),
        Subcommand::new("client|list", -2, PRIVILEGED, client_list::list)
            .help("[TYPE <type> | ID <id> ...]", "Describe the connections of all agents."),
        Subcommand::new("client|kill", -3, PRIVILEGED, client_list::kill).help(
            "<address> | (ID|ADDR|LADDR|USER|TYPE|MAXAGE|SKIPME <value>) ...",
            "Close the connections that match every filter; without ID, only this agent's.",
        ),
        Subcommand::new("client|unblock", -3, PRIVILEGED, client_list::unblock)
            .help("<id> [TIMEOUT|ERROR]", "End a connection's blocking command."),
        Subcommand::new("client|reply", 3, CONNECTION, reply_mode)
            .help("ON|OFF|SKIP", "Enable or suppress replies."),
        Subcommand::new("client|no-evict", 3, PRIVILEGED, no_evict)
            .help("ON|OFF", "Close this connection last when buffers exceed their limit."),
        Subcommand::new("client|no-touch", 3, CONNECTION, no_touch)
            .help("ON|OFF", "Keep this connection's reads from affecting eviction."),
        Subcommand::new("client|tracking", -3, CONNECTION, tracking_subcommand).help(
            "ON|OFF [REDIRECT <id>] [BCAST] [PREFIX <prefix>] ... [OPTIN|OPTOUT] [NOLOOP]",
            "Receive invalidations for a client-side cache.",
        ),
        Subcommand::new("client|caching", 3, CONNECTION, tracking_subcommand)
            .help("YES|NO", "Override OPTIN or OPTOUT for the next command."),
        Subcommand::new("client|getredir", 2, CONNECTION, tracking_subcommand)
            .help("", "Return the ID of the connection that receives the invalidations."),
        Subcommand::new("client|trackinginfo", 2, CONNECTION, tracking_subcommand)
            .help("", "Return the tracking settings."),
    ],
};

/// Validates a connection name. An empty one removes the name.
pub(super) fn parse_name(name: &[u8]) -> Result<String, Error> {
    parse_label("Client names", name)
}

/// Validates a value that `CLIENT LIST` prints between spaces.
fn parse_label(what: &str, value: &[u8]) -> Result<String, Error> {
    if value.len() > LABEL_BYTES_MAX {
        return Err(Error::new(format!("ERR {what} cannot exceed {LABEL_BYTES_MAX} bytes.")));
    }
    if !value.iter().all(u8::is_ascii_graphic) {
        return Err(Error::new(format!(
            "ERR {what} cannot contain spaces, newlines or special characters."
        )));
    }
    Ok(String::from_utf8_lossy(value).into_owned())
}

fn parse_switch(arg: &[u8]) -> Result<bool, Error> {
    if is(arg, "on") || is(arg, "off") { Ok(is(arg, "on")) } else { Err(Error::SYNTAX) }
}

fn client_id(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].output.reply.integer(id.number);
    Ok(())
}

fn set_name(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    client.name = parse_name(args[2])?;
    client.output.reply.ok();
    Ok(())
}

fn get_name(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    client.output.reply.bulk_or_null(Some(client.name.as_bytes()).filter(|name| !name.is_empty()));
    Ok(())
}

fn set_info(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (client, attribute) = (&mut engine.clients[id], excerpt(args[2]));
    let field = match args[2] {
        name if is(name, "lib-name") => &mut client.library.0,
        name if is(name, "lib-ver") => &mut client.library.1,
        _ => return Err(Error::new(format!("ERR Unrecognized option '{attribute}'"))),
    };
    *field = parse_label(&attribute, args[3])?;
    client.output.reply.ok();
    Ok(())
}

fn reply_mode(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    if is(args[2], "skip") {
        if client.reply_mode != ReplyMode::Off {
            client.reply_mode = ReplyMode::Skip;
        }
    } else if parse_switch(args[2])? {
        client.reply_mode = ReplyMode::On;
        client.output.reply.ok();
    } else {
        client.reply_mode = ReplyMode::Off;
    }
    Ok(())
}

fn no_evict(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    client.is_no_evict = parse_switch(args[2])?;
    client.output.reply.ok();
    Ok(())
}

fn no_touch(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    client.is_no_touch = parse_switch(args[2])?;
    client.output.reply.ok();
    Ok(())
}

fn tracking_subcommand(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    tracking::client_subcommand(engine, id, args)
        .unwrap_or_else(|| Err(Error::unknown_subcommand(args)))
}
