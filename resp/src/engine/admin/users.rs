//! `ACL`. It only reports: users are defined in the users file.

use super::container::{Container, Subcommand};
use super::{ADMIN, all_specs, container_named};
use crate::acl::{Categories, Users};
use crate::command::{Error, Spec, excerpt};
use crate::engine::client::ClientId;
use crate::engine::{Command, Engine};

pub(super) static ACL: Container = Container {
    name: "acl",
    help: Spec::with_handler("acl|help", 2, Categories::NONE, ()),
    subcommands: &[
        Subcommand::new("acl|whoami", 2, Categories::NONE, whoami)
            .help("", "Return this connection's user."),
        Subcommand::new("acl|users", 2, ADMIN, users).help("", "Return the names of all users."),
        Subcommand::new("acl|cat", -2, Categories::NONE, categories)
            .help("[<category>]", "Return all categories, or the commands in one."),
    ],
};

/// Logs the rules that match no command. A misspelt denial leaves the command allowed, but the rule
/// may equally come from a Redis ACL file and name a command that is not supported.
pub(in crate::engine) fn warn_of_unknown_commands(users: &Users) {
    for (user, rule) in unknown_commands(users) {
        tracing::warn!(
            user,
            rule,
            "a rule in the users file names no supported command; check its spelling"
        );
    }
}

pub(super) fn unknown_commands(users: &Users) -> impl Iterator<Item = (&str, String)> {
    users.named_commands().filter_map(|(user, name, word)| {
        let rule = word.map_or_else(|| name.to_owned(), |word| format!("{name}|{word}"));
        // For other commands, the word is any first argument.
        let is_known = match container_named(&name.to_lowercase()) {
            Some(_) => all_specs().any(|spec| spec.name.eq_ignore_ascii_case(&rule)),
            None => Command::find(name.as_bytes()).is_some(),
        };
        (!is_known).then_some((user, rule))
    })
}

fn whoami(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    client.output.reply.bulk(client.user.as_bytes());
    Ok(())
}

fn users(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].output.reply.bulks(engine.config.users.names());
    Ok(())
}

fn categories(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let names: Vec<_> = match args[2..] {
        [] => Categories::NAMED.iter().map(|&(name, _)| name).collect(),
        [name] => {
            let unknown = || Error::new(format!("ERR Unknown category '{}'", excerpt(name)));
            let category = Categories::from_name(name).ok_or_else(unknown)?;
            all_specs()
                .filter(|spec| spec.categories().contains(category))
                .map(|spec| spec.name)
                .collect()
        }
        _ => return Err(Error::subcommand_syntax(args)),
    };
    engine.clients[id].output.reply.bulks(names.into_iter());
    Ok(())
}
