//! Commands that consist of subcommands, such as `CLIENT`.

use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, Spec};
use crate::engine::client::ClientId;
use crate::engine::{Engine, SessionHandler, SessionSpec};

/// A command and its subcommands.
pub(super) struct Container {
    pub(super) name: &'static str,
    /// Describes the `HELP` subcommand, whose text comes from the others.
    pub(super) help: Spec<()>,
    pub(super) subcommands: &'static [Subcommand],
}

pub(super) struct Subcommand {
    /// Named as in `client|kill`. The arity counts both words.
    spec: SessionSpec,
    /// The arguments, as `HELP` shows them.
    syntax: &'static str,
    summary: &'static str,
}

impl Subcommand {
    pub(super) const fn new(
        name: &'static str,
        arity: i32,
        categories: Categories,
        handler: SessionHandler,
    ) -> Self {
        let spec = SessionSpec::with_handler(name, arity, categories, handler);
        Self { spec, syntax: "", summary: "" }
    }

    pub(super) const fn help(self, syntax: &'static str, summary: &'static str) -> Self {
        Self { syntax, summary, ..self }
    }

    fn word(&self) -> &'static str {
        self.spec.name.split_once('|').map_or(self.spec.name, |(_, word)| word)
    }
}

impl Container {
    pub(super) fn specs(&self) -> impl Iterator<Item = Spec<()>> {
        self.subcommands.iter().map(|subcommand| subcommand.spec.describe()).chain([self.help])
    }

    /// Describes the subcommand in `args`.
    pub(super) fn describe(&self, args: &[&[u8]]) -> Result<Spec<()>, Error> {
        if is(args[1], "help") { Ok(self.help) } else { Ok(self.find(args)?.spec.describe()) }
    }

    /// Runs a subcommand whose arity and permissions have been checked.
    pub(super) fn run(
        &self,
        engine: &mut Engine,
        id: ClientId,
        args: &[&[u8]],
    ) -> Result<(), Error> {
        let client = &mut engine.clients[id];
        // Within a transaction the last command remains `EXEC`.
        if client.last_command.1 == self.name {
            client.last_command.1 = self.describe(args)?.name;
        }
        if !is(args[1], "help") {
            return (self.find(args)?.spec.handler)(engine, id, args);
        }
        let reply = &mut client.output.reply;
        reply.array(1 + 2 * self.subcommands.len());
        reply.status(&format!(
            "{} <subcommand> [<arg> ...]. Subcommands are:",
            self.name.to_uppercase()
        ));
        for subcommand in self.subcommands {
            let usage = format!("{} {}", subcommand.word().to_uppercase(), subcommand.syntax);
            reply.status(usage.trim_end());
            reply.status(&format!("    {}", subcommand.summary));
        }
        Ok(())
    }

    fn find(&self, args: &[&[u8]]) -> Result<&Subcommand, Error> {
        let found = self.subcommands.iter().find(|subcommand| is(args[1], subcommand.word()));
        found.ok_or_else(|| Error::unknown_subcommand(args))
    }
}
