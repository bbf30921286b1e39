//! Connection and introspection commands.

use super::client::ClientId;
use super::{Engine, SessionSpec, tracking};
use crate::acl::Categories;
use crate::command::Error;

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("client", -2, Categories::CONNECTION, client),
    SessionSpec::with_handler("weft.invalidate", -3, Categories::ADMIN, invalidate).dangerous(),
];

fn client(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    tracking::client_subcommand(engine, id, args)
        .unwrap_or_else(|| Err(Error::unknown_subcommand(args)))
}

/// Invalidates keys in the caches of embedded peers, and replies with their number.
fn invalidate(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (namespace, keys) = (String::from_utf8_lossy(args[1]), &args[2..]);
    let result = engine.host.invalidate(&namespace, keys);
    result.map_err(|problem| Error::new(format!("ERR cannot invalidate: {problem}")))?;
    engine.clients[id].output.reply.integer(keys.len());
    Ok(())
}
