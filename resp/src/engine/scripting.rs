//! `EVAL`, `EVALSHA` and `SCRIPT` on the client's agent.
//!
//! Each agent has its own script cache. A request always carries the source, so the leader needs no
//! state and a change of leader loses none.

use std::rc::Rc;

use super::client::ClientId;
use super::{Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{Error, KeyPositions, numkeys_at};
use crate::leader::Commands;
use crate::protocol::Args;

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("eval", -3, Categories::SCRIPTING, eval).keys_by(keys),
    SessionSpec::with_handler("eval_ro", -3, Categories::SCRIPTING, eval).keys_by(keys),
    SessionSpec::with_handler("evalsha", -3, Categories::SCRIPTING, eval_sha).keys_by(keys),
    SessionSpec::with_handler("evalsha_ro", -3, Categories::SCRIPTING, eval_sha).keys_by(keys),
    SessionSpec::with_handler("script", -2, Categories::SCRIPTING, script),
];

fn keys(args: &[&[u8]]) -> KeyPositions {
    numkeys_at(args, 2)
}

fn eval(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    engine.scripts.load(args[1])?;
    run(engine, id, args, None)
}

fn eval_sha(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let (name, source) = engine.resolve_sha(args).ok_or(Engine::NO_SCRIPT)?;
    let by_digest = Commands::one(&args[..2]);
    let mut args = Args::from(args);
    (args[0], args[1]) = (name.as_bytes(), &source);
    run(engine, id, &args, Some(by_digest))
}

fn run(
    engine: &mut Engine,
    id: ClientId,
    args: &[&[u8]],
    by_digest: Option<Commands>,
) -> Result<(), Error> {
    let is_local = is(args[0], "eval_ro");
    if is_local && !engine.is_strong(id) {
        engine.check_freshness(&COMMANDS[1])?;
    }
    let mut pending = engine.new_request(id, Commands::one(args), is_local);
    pending.by_digest = by_digest;
    engine.submit(id, pending);
    Ok(())
}

fn script(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    engine.scripts.command(&mut engine.clients[id].output.reply, args)
}

impl Engine {
    pub(super) const NO_SCRIPT: Error =
        Error::fixed("NOSCRIPT No matching script. Please use EVAL.");

    /// Caches the script of a command that is being queued in a transaction. For `EVALSHA`, returns
    /// the command and the source to queue in its place.
    pub(super) fn script_for_queue(
        &mut self,
        name: &str,
        args: &[&[u8]],
    ) -> Option<(&'static str, Rc<[u8]>)> {
        let source = match (name, args) {
            ("evalsha" | "evalsha_ro", _) => return self.resolve_sha(args),
            ("eval" | "eval_ro", [_, source, ..]) => source,
            ("script", [_, subcommand, source]) if is(subcommand, "load") => source,
            _ => return None,
        };
        // If it does not compile, the command reports that when it runs.
        self.scripts.load(source).ok();
        None
    }

    fn resolve_sha(&self, args: &[&[u8]]) -> Option<(&'static str, Rc<[u8]>)> {
        let name = if is(args[0], "evalsha_ro") { "eval_ro" } else { "eval" };
        Some((name, self.scripts.source(args[1])?))
    }
}
