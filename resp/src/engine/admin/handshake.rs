//! `HELLO`, `AUTH`, `RESET` and `QUIT`.

use std::rc::Rc;

use super::client::parse_name;
use super::{REDIS_VERSION, WEFT_VERSION};
use crate::acl::DEFAULT_USER;
use crate::command::args::is;
use crate::command::{Error, excerpt};
use crate::engine::Engine;
use crate::engine::client::{ClientId, Ending};
use crate::protocol::{Protocol, parse_i64};

/// Changes nothing unless every option is accepted.
pub(super) fn hello(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let protocol = match args.get(1).map(|version| parse_i64(version)) {
        None => engine.clients[id].output.reply.protocol,
        Some(Some(2)) => Protocol::Resp2,
        Some(Some(3)) => Protocol::Resp3,
        Some(Some(_)) => return Err(Error::fixed("NOPROTO unsupported protocol version")),
        Some(None) => {
            return Err(Error::fixed("ERR Protocol version is not an integer or out of range"));
        }
    };
    let (mut options, mut credentials, mut name) = (args.get(2..).unwrap_or_default(), None, None);
    loop {
        options = match options {
            [] => break,
            [option, user, password, rest @ ..] if is(option, "auth") => {
                credentials = Some((user, password));
                rest
            }
            [option, value, rest @ ..] if is(option, "setname") => {
                name = Some(parse_name(value)?);
                rest
            }
            [option, ..] => {
                return Err(Error::new(format!(
                    "ERR Syntax error in HELLO option '{}'",
                    excerpt(option)
                )));
            }
        };
    }
    if let Some((user, password)) = credentials {
        authenticate(engine, id, user, password)?;
    }
    let client = &mut engine.clients[id];
    if client.permissions.is_none() {
        return Err(Error::fixed(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
             AUTH <user> <pass> option can be used to authenticate the client and select the RESP \
             protocol version at the same time",
        ));
    }
    if let Some(name) = name {
        client.name = name;
    }
    let reply = &mut client.output.reply;
    reply.protocol = protocol;
    // Some clients read the RESP2 form by position, so Redis' fields come first and in its order.
    reply.map(8);
    for word in ["server", "redis", "version", REDIS_VERSION, "proto"] {
        reply.bulk(word.as_bytes());
    }
    reply.integer(if protocol == Protocol::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(id.number);
    for word in ["mode", "standalone", "role", "master", "modules"] {
        reply.bulk(word.as_bytes());
    }
    reply.array(0);
    reply.bulk(b"weft_version");
    reply.bulk(WEFT_VERSION.as_bytes());
    Ok(())
}

pub(super) fn auth(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    match args[1..] {
        [_] if engine.config.users.anonymous().is_some() => {
            return Err(Error::fixed(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            ));
        }
        [password] => authenticate(engine, id, DEFAULT_USER.as_bytes(), password)?,
        [user, password] => authenticate(engine, id, user, password)?,
        _ => return Err(Error::SYNTAX),
    }
    engine.clients[id].output.reply.ok();
    Ok(())
}

pub(super) fn reset(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.reset_session(id);
    let client = &mut engine.clients[id];
    client.permissions = engine.config.users.anonymous().cloned().map(Rc::new);
    (client.user, client.name) = (DEFAULT_USER.to_owned(), String::new());
    (client.is_no_evict, client.is_no_touch) = (false, false);
    client.output.reply.protocol = Protocol::Resp2;
    client.output.reply.status("RESET");
    Ok(())
}

pub(super) fn quit(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].output.reply.ok();
    engine.close(id, Ending::AfterReply);
    Ok(())
}

/// Switches a connection to `user`. After a failure it keeps its current user.
fn authenticate(
    engine: &mut Engine,
    id: ClientId,
    user: &[u8],
    password: &[u8],
) -> Result<(), Error> {
    let permissions = engine
        .config
        .users
        .authenticate(user, password)
        .ok_or(Error::fixed("WRONGPASS invalid username-password pair or user is disabled."))?;
    let client = &mut engine.clients[id];
    client.permissions = Some(Rc::new(permissions.clone()));
    client.user = String::from_utf8_lossy(user).into_owned();
    Ok(())
}
