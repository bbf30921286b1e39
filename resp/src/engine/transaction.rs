//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH` on the client's agent.
//!
//! The data commands and scripts of a transaction run as one request. Commands that concern the
//! connection run on this agent afterwards, and their replies are put in their places.

use std::mem::take;

use weft::extension::After;

use super::client::{Activity, ClientId, Transaction};
use super::watch::Watcher;
use super::{Command, Engine, SessionSpec};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{self, Error, Spec};
use crate::leader::{Commands, Message, Outcome, Request};
use crate::protocol::{Args, Reply};

pub(super) const COMMANDS: &[SessionSpec] = &[
    SessionSpec::with_handler("multi", 1, Categories::TRANSACTION, multi).fast(),
    SessionSpec::with_handler("exec", 1, Categories::TRANSACTION, exec),
    SessionSpec::with_handler("discard", 1, Categories::TRANSACTION, discard).fast(),
    SessionSpec::with_handler("watch", -2, Categories::TRANSACTION, watch).fast().keys(1, -1, 1),
    SessionSpec::with_handler("unwatch", 1, Categories::TRANSACTION, unwatch).fast(),
];

fn multi(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    if client.transaction.is_some() {
        return Err(Error::fixed("ERR MULTI calls can not be nested"));
    }
    client.transaction = Some(Transaction::default());
    client.output.reply.ok();
    Ok(())
}

fn exec(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    let transaction = engine.clients[id].transaction.take();
    let Transaction { commands: queued, has_failed } =
        transaction.ok_or(Error::fixed("ERR EXEC without MULTI"))?;
    if has_failed {
        engine.unwatch(id);
        return Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."));
    }
    let watches = engine.clients[id].watches;
    let (mut commands, mut is_local, mut freshness) = (Commands::default(), watches == 0, Ok(()));
    for args in queued.iter() {
        let Some(command) = Command::find(args[0]).filter(|&command| is_requested(command)) else {
            continue;
        };
        commands.push(&args);
        freshness = freshness.and_then(|()| engine.check_freshness(&command.describe()));
        is_local &= match command {
            Command::Data(spec) => !command::needs_leader(spec),
            Command::Session(spec) => spec.name == "eval_ro",
        };
    }
    if is_local && !engine.is_strong(id) {
        freshness?;
    }
    let mut pending = engine.new_request(id, commands, is_local);
    (pending.request.transaction, pending.queued) = (Some(watches), Some(queued));
    engine.submit(id, pending);
    Ok(())
}

fn discard(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    engine.clients[id].transaction.take().ok_or(Error::fixed("ERR DISCARD without MULTI"))?;
    unwatch(engine, id, args)
}

/// Runs on the leader. When its reply arrives, this agent's reads are at least as recent.
fn watch(engine: &mut Engine, id: ClientId, args: &[&[u8]]) -> Result<(), Error> {
    let client = &mut engine.clients[id];
    if client.transaction.is_some() {
        return Err(Error::fixed("ERR WATCH inside MULTI is not allowed"));
    }
    // Counted even if it fails, so that the transaction then aborts.
    client.watches = client.watches.saturating_add(1);
    engine.request(id, Commands::one(args), false);
    Ok(())
}

fn unwatch(engine: &mut Engine, id: ClientId, _: &[&[u8]]) -> Result<(), Error> {
    engine.unwatch(id);
    engine.clients[id].output.reply.ok();
    Ok(())
}

/// Returns whether a queued command is part of the transaction's request.
fn is_requested(command: Command) -> bool {
    match command {
        Command::Data(_) => true,
        Command::Session(spec) => matches!(spec.name, "eval" | "eval_ro"),
    }
}

/// Returns the reply to an `EXEC` that `error` has kept from running.
fn discarded(error: &Error) -> Error {
    let cause = error.text().trim_start_matches("ERR ");
    Error::new(format!("EXECABORT Transaction discarded because of: {cause}"))
}

/// Returns the outcome of a transaction that has had no effect because of `error`.
pub(super) fn aborted(request: &Request, error: &Error) -> Outcome {
    let mut reply = Reply::new(request.protocol);
    reply.error(discarded(error).text());
    let (lengths, replies) = (vec![reply.bytes.len()], reply.bytes);
    Outcome { replies, lengths, db: request.db, is_aborted: true, ..Outcome::default() }
}

impl Engine {
    /// Applies the memory limit once to a whole transaction or script, and returns whether it may
    /// exceed the limit. Otherwise each command that adds data is checked when it runs.
    pub(super) fn make_room_for_request(&mut self, request: &Request) -> Result<bool, Error> {
        let grows = |name| command::find(name).is_some_and(Spec::is_growing);
        if request.transaction.is_some() && request.commands.iter().any(|args| grows(args[0])) {
            return command::make_room(&mut self.keyspace, &self.config).map(|()| true);
        }
        // These must run above the limit if they free memory, but cannot make room once they have
        // begun. Pipelines contain no scripts.
        let removes = |name| command::find(name).is_some_and(Spec::edits_elements);
        let may_grow = |name| is(name, "eval") || request.transaction.is_some() && removes(name);
        let count = if request.transaction.is_some() { usize::MAX } else { 1 };
        let may_grow = request.commands.iter().take(count).any(|args| may_grow(args[0]));
        Ok(may_grow && command::make_room(&mut self.keyspace, &self.config).is_ok())
    }

    pub(super) fn queue_command(
        &mut self,
        id: ClientId,
        command: Command,
        args: &[&[u8]],
    ) -> Result<(), Error> {
        if let Command::Data(spec) = command {
            command::check_nested_isolation(&self.config, self.clients[id].db, spec, args)?;
        }
        let name = command.describe().name;
        let source = self.script_for_queue(name, args);
        // Redis keeps loaded scripts, so it would not run the other commands without this one.
        if name.starts_with("evalsha") && source.is_none() && self.scripts.has_evicted() {
            return Err(Self::NO_SCRIPT);
        }
        let mut args = Args::from(args);
        if let Some((name, source)) = &source {
            (args[0], args[1]) = (name.as_bytes(), source);
        }
        let (client, max) = (&mut self.clients[id], self.config.max_request_bytes);
        let Some(Transaction { commands, .. }) = &mut client.transaction else { return Ok(()) };
        if commands.bytes() + args.iter().map(|arg| arg.len()).sum::<usize>() > max {
            return Err(Error::new(format!("ERR the transaction exceeds {max} bytes; split it")));
        }
        commands.push(&args);
        client.output.reply.status("QUEUED");
        Ok(())
    }

    /// Ends the transaction if the rejected command is `EXEC`. Returns the error to reply with.
    pub(super) fn abort_rejected_exec(&mut self, id: ClientId, name: &[u8], error: Error) -> Error {
        if !is(name, "exec") {
            return error;
        }
        self.clients[id].transaction = None;
        self.unwatch(id);
        discarded(&error)
    }

    /// Writes the reply to `EXEC`, given the replies to the commands of its request.
    pub(super) fn finish_transaction<'a>(
        &mut self,
        id: ClientId,
        queued: &Commands,
        is_aborted: bool,
        mut replies: impl Iterator<Item = &'a [u8]>,
    ) {
        let client = &mut self.clients[id];
        // The leader has removed the watches.
        (client.watches, client.watched_at) = (0, None);
        #[cfg(feature = "strong")]
        self.strong.watches.remove(&id);
        if is_aborted {
            return match replies.next() {
                Some(error) => client.output.reply.raw(error),
                None => client.output.reply.null_array(),
            };
        }
        client.output.reply.array(queued.len());
        for args in queued.iter() {
            let result = match Command::find(args[0]) {
                Some(command @ Command::Session(spec)) if !is_requested(command) => {
                    self.run_queued_session_command(id, spec, &args)
                }
                _ => replies
                    .next()
                    .map(|reply| self.clients[id].output.reply.raw(reply))
                    .ok_or(Error::fixed("ERR the leader sent no reply to this command")),
            };
            if let Err(error) = result {
                self.reply_error(id, &error);
            }
        }
    }

    fn run_queued_session_command(
        &mut self,
        id: ClientId,
        spec: &'static SessionSpec,
        args: &[&[u8]],
    ) -> Result<(), Error> {
        if spec.name.starts_with("evalsha") {
            // Had the script been known, the command would have been queued with its source.
            return Err(Self::NO_SCRIPT);
        }
        self.run_session_command(id, spec, args)?;
        // `WAIT` cannot wait within a transaction.
        let client = &mut self.clients[id];
        if matches!(take(&mut client.activity), Activity::Syncing { .. }) {
            client.output.reply.integer(0);
        }
        Ok(())
    }

    /// Ends a client's watches, wherever they are.
    pub(super) fn unwatch(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        if take(&mut client.watches) > 0 {
            self.watches.remove(Watcher { agent: None, client: id.number });
            #[cfg(feature = "strong")]
            self.strong.watches.remove(&id);
        }
        if let Some(leader) = client.watched_at.take() {
            self.send(leader, &Message::Unwatch { client: id.number }, After::Nothing);
        }
    }
}
