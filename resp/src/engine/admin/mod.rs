//! Connection and introspection commands.
//!
//! | Module | Commands |
//! | --- | --- |
//! | `handshake` | `HELLO`, `AUTH`, `RESET` and `QUIT` |
//! | `client`, `client_list` | `CLIENT` |
//! | `catalog` | `COMMAND` |
//! | `settings` | `CONFIG` |
//! | `info` | `INFO` and `ROLE` |
//! | `slow_log` | `SLOWLOG` |
//! | `users` | `ACL` |
//! | `container` | Dispatch and `HELP` for commands that have subcommands |

mod catalog;
mod client;
mod client_list;
mod container;
mod handshake;
mod info;
mod settings;
mod slow_log;
#[cfg(test)]
mod tests;
mod users;

pub(super) use self::client_list::answer_survey;
use self::container::Container;
pub(super) use self::settings::{apply_shared, differences, shared_name, shared_settings};
pub(super) use self::users::warn_of_unknown_commands;
use super::client::ClientId;
use super::{Command, Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, Spec};

/// The Redis version that `HELLO` and `INFO` claim. redis-py refuses client-side caching below it.
const REDIS_VERSION: &str = "7.4.0";
const WEFT_VERSION: &str = env!("CARGO_PKG_VERSION");

const CONNECTION: Categories = Categories::CONNECTION;
/// The categories of a command that affects other clients or reveals the configuration.
const ADMIN: Categories = Categories::ADMIN.and(Categories::DANGEROUS);

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("hello", -1, CONNECTION, handshake::hello).fast(),
    SessionSpec::with_handler("auth", -2, CONNECTION, handshake::auth).fast(),
    SessionSpec::with_handler("reset", 1, CONNECTION, handshake::reset).fast(),
    SessionSpec::with_handler("quit", -1, CONNECTION, handshake::quit).fast(),
    SessionSpec::with_handler("client", -2, CONNECTION, run_subcommand),
    SessionSpec::with_handler("command", -1, CONNECTION, catalog::command),
    SessionSpec::with_handler("config", -2, Categories::NONE, run_subcommand),
    SessionSpec::with_handler("acl", -2, Categories::NONE, run_subcommand),
    SessionSpec::with_handler("slowlog", -2, Categories::NONE, run_subcommand),
    SessionSpec::with_handler("info", -1, Categories::DANGEROUS, info::info),
    SessionSpec::with_handler("role", 1, ADMIN, info::role).fast(),
    SessionSpec::with_handler("cluster", -2, Categories::NONE, no_cluster),
    SessionSpec::with_handler("readonly", 1, CONNECTION, no_cluster).fast(),
    SessionSpec::with_handler("readwrite", 1, CONNECTION, no_cluster).fast(),
    SessionSpec::with_handler("weft.invalidate", -3, ADMIN, invalidate),
];

static CONTAINERS: [&Container; 5] =
    [&client::CLIENT, &catalog::COMMAND, &settings::CONFIG, &slow_log::SLOWLOG, &users::ACL];

/// Describes the command in `args`, or its subcommand, which has its own arity and categories.
#[inline]
pub(super) fn describe(command: Command, args: &[&[u8]]) -> Result<Spec<()>, Error> {
    if let (Command::Session(spec), [_, _, ..]) = (command, args)
        && let Some(container) = container_named(spec.name)
    {
        return container.describe(args);
    }
    Ok(command.describe())
}

fn container_named(name: &str) -> Option<&'static Container> {
    CONTAINERS.into_iter().find(|container| container.name == name)
}

/// Describes every command and subcommand.
fn all_specs() -> impl Iterator<Item = Spec<()>> {
    let subcommands = CONTAINERS.into_iter().flat_map(Container::specs);
    Command::all().map(Command::describe).chain(subcommands)
}

/// Runs a subcommand of the container in `args`.
fn run_subcommand(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let container = CONTAINERS.into_iter().find(|container| is(args[0], container.name));
    container.ok_or_else(|| Error::unknown_command(args))?.run(engine, id, args)
}

fn no_cluster(_: &mut Engine, _: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    Err(Error::fixed("ERR This instance has cluster support disabled"))
}

/// Invalidates keys in the caches of embedded peers, and replies with their number.
fn invalidate(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (namespace, keys) = (String::from_utf8_lossy(args[1]), &args[2..]);
    let result = engine.host.invalidate(&namespace, keys);
    result.map_err(|problem| Error::new(format!("ERR cannot invalidate: {problem}")))?;
    engine.clients[id].output.reply.integer(keys.len());
    Ok(())
}
