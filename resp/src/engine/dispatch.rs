//! Parses a client's input, and decides where and when each command runs.
//!
//! Reads run at once, and so do writes on the leader. Elsewhere a client's consecutive writes are
//! gathered into one request, and its next command waits for the outcome.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use super::client::{Activity, ClientId, Ending, ReplyMode};
use super::{Command, Engine, SessionSpec, admin, modes};
use crate::acl::Categories;
use crate::command::args::is;
use crate::command::{self, Context, Effects, Error, Refusal, Spec};
use crate::keyspace::WARMED_MAX;
use crate::leader::Commands;
use crate::protocol::{Parser, Protocol};

/// Limits on the commands that are gathered into one request.
const GATHERED_MAX: usize = 1_024;
const GATHERED_BYTES_MAX: usize = 256 << 10;
/// The largest request of a client that has not authenticated.
const ANONYMOUS_REQUEST_BYTES_MAX: usize = 16 << 10;
/// The largest request that is parsed ahead of its turn.
const WARMED_REQUEST_BYTES_MAX: usize = 16 << 10;
/// How long a client may go on sending a request that has been refused.
const LINGER_MAX: Duration = Duration::from_secs(10);

impl Engine {
    /// Runs a client's commands until its input ends or it has to wait.
    pub(super) fn run_client(&mut self, id: ClientId) {
        self.buffers.lend(&mut self.clients[id].output.reply.bytes);
        if self.can_run(id)
            && let Some(postponed) = self.clients[id].postponed.take()
        {
            postponed.iter().for_each(|args| self.dispatch(id, &args));
        }
        let (mut input, mut consumed) = (take(&mut self.clients[id].input), 0);
        let mut count = 0;
        while consumed < input.len() && self.can_run(id) {
            // A client that does not pipeline never gets to its second command here.
            if count % WARMED_MAX == 1 {
                self.warm_pipeline(id, &mut input[consumed..]);
            }
            count += 1;
            let client = &mut self.clients[id];
            let bytes_max = if client.permissions.is_some() {
                self.config.max_request_bytes
            } else {
                ANONYMOUS_REQUEST_BYTES_MAX
            };
            match client.parser.parse(&mut input[consumed..], bytes_max) {
                Ok(None) => break,
                Ok(Some((len, args))) => {
                    consumed += len;
                    if !args.is_empty() {
                        self.dispatch(id, &args);
                    }
                }
                // Replies to earlier commands come first, and the error is found again.
                Err(_) if matches!(client.activity, Activity::Gathering(_)) => {
                    client.parser = Parser::default();
                    self.send_gathered(id);
                }
                Err(error) => {
                    client.lingers_until =
                        client.permissions.is_some().then_some(self.now + LINGER_MAX);
                    self.reply_error(id, &Error::new(error.to_string()));
                    self.close(id, Ending::AfterReply);
                }
            }
        }
        self.commit_edits(id);
        self.stop_timing();
        self.send_gathered(id);
        let has_backlog = self.has_output_backlog(id);
        let client = &mut self.clients[id];
        client.is_paused = has_backlog && (consumed < input.len() || client.postponed.is_some());
        if client.ending < Ending::AfterReply {
            input.drain(..consumed);
            self.buffers.reclaim(&mut input);
            client.input = input;
        }
        self.buffers.reclaim(&mut client.output.reply.bytes);
        self.settle(id);
        self.enforce_buffer_limit();
    }

    /// Prepares for the next commands of a pipeline. The second argument of most is a key.
    fn warm_pipeline(&self, id: ClientId, input: &mut [u8]) {
        self.keyspace.warm(self.clients[id].db, |add| {
            let mut consumed = 0;
            for _ in 0..WARMED_MAX {
                // Parsing an inline command changes it, so it cannot be parsed twice.
                let rest = Some(&mut input[consumed..]).filter(|rest| rest.starts_with(b"*"));
                let parsed =
                    rest.map(|rest| Parser::default().parse(rest, WARMED_REQUEST_BYTES_MAX));
                let Some(Ok(Some((len, args)))) = parsed else { return };
                args.get(1).into_iter().for_each(|key| add(key, !is(args[0], "set")));
                consumed += len;
            }
        });
    }

    fn can_run(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        matches!(client.activity, Activity::Idle | Activity::Gathering(_))
            && client.ending < Ending::AfterReply
            && !self.has_output_backlog(id)
    }

    /// Returns whether a pipeline must pause, so that its next reply fits within the limit.
    pub(super) fn has_output_backlog(&self, id: ClientId) -> bool {
        let (client, max) = (&self.clients[id], self.config.max_output_bytes);
        client.output.len() > if client.reads_late { max } else { max / 8 }
    }

    fn dispatch(&mut self, id: ClientId, args: &[&[u8]]) {
        let admitted = self.admit(id, args);
        // A pipeline's consecutive edits of a packed collection unpack and pack it only once.
        if let Some(key) = self.keyspace.uncommitted_key()
            && !(matches!(admitted, Ok(Command::Data(spec)) if spec.edits_one_collection())
                && args[1] == key
                && self.can_execute())
        {
            self.commit_edits(id);
        }
        if matches!(self.clients[id].activity, Activity::Gathering(_)) {
            if self.gather(id, admitted.as_ref().ok().copied(), args) {
                return;
            }
            self.send_gathered(id);
            if !self.can_run(id) {
                self.clients[id].postponed = Some(Commands::one(args));
                return;
            }
        }
        self.counters.commands += 1;
        let client = &mut self.clients[id];
        let (start, is_skipped) =
            (client.output.reply.bytes.len(), client.reply_mode == ReplyMode::Skip);
        if is_skipped {
            client.reply_mode = ReplyMode::On;
        }
        client.is_muted = is_skipped || client.reply_mode == ReplyMode::Off;
        let fails_transaction = admitted.is_err() || !is_transaction_control(args[0]);
        if admitted.is_err() {
            self.count_rejection(args[0]);
        }
        let admitted = admitted.map_err(|error| self.abort_rejected_exec(id, args[0], error));
        if let Err(error) = admitted.and_then(|command| self.run_command(id, command, args)) {
            let client = &mut self.clients[id];
            client.transaction.iter_mut().for_each(|queue| queue.has_failed |= fails_transaction);
            client.output.truncate(start);
            self.reply_error(id, &error);
        }
        let client = &mut self.clients[id];
        // `CLIENT REPLY ON` gets a reply.
        client.is_muted &= is_skipped || client.reply_mode == ReplyMode::Off;
        if client.is_muted {
            client.output.truncate(start);
        }
        if client.transaction.is_none()
            && !client.last_command.1.starts_with("client")
            && let Some(tracking) = &mut client.tracking
        {
            tracking.is_inverted = false;
        }
        self.announce_changes(Some(id));
    }

    /// Journals and announces the edits that a client's last commands have left uncommitted.
    fn commit_edits(&mut self, id: ClientId) {
        if self.keyspace.uncommitted_key().is_some() {
            self.keyspace.commit();
            self.keyspace.fold_edited();
            self.keyspace.journal().end_group();
            self.announce_changes(Some(id));
        }
    }

    /// Finds a command, and checks that the client may run it now.
    fn admit(&self, id: ClientId, args: &[&[u8]]) -> Result<Command, Error> {
        let command = Command::find(args[0]).ok_or_else(|| Error::unknown_command(args))?;
        let (spec, client) = (admin::describe(command, args)?, &self.clients[id]);
        let is_public = matches!(spec.name, "auth" | "hello" | "quit" | "reset");
        match &client.permissions {
            _ if !spec.accepts_arity(args.len()) => return Err(Error::arity(spec.name)),
            _ if is_public => {}
            None => return Err(Error::fixed("NOAUTH Authentication required.")),
            Some(permissions) => command::admit(&spec, args, permissions)?,
        }
        if self.is_subscribed_resp2(id)
            && !matches!(spec.name, "ping" | "quit" | "reset")
            && !spec.name.ends_with("subscribe")
        {
            return Err(Error::new(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
                 RESET are allowed in this context",
                spec.name
            )));
        }
        // The reply to `EXEC` needs an element for every command.
        if client.transaction.is_some() && matches!(spec.name, "client|reply" | "sync") {
            return Err(Error::fixed("ERR Command not allowed inside a transaction"));
        }
        if !self.progress.is_serving() && needs_data(command, self.is_strong(id)) {
            let reason = self.progress.refusal.as_deref();
            let reason = reason.unwrap_or("Redis is loading the dataset in memory");
            return Err(Error::new(format!("{} {reason}", Refusal::Loading.text())));
        }
        Ok(command)
    }

    fn run_command(&mut self, id: ClientId, command: Command, args: &[&[u8]]) -> Result<(), Error> {
        let client = &mut self.clients[id];
        client.last_command = (self.now, command.describe().name);
        if client.transaction.is_some() && !is_transaction_control(args[0]) {
            return self.queue_command(id, command, args);
        }
        let spec = match command {
            Command::Session(spec) => return self.run_session_command(id, spec, args),
            Command::Data(spec) => spec,
        };
        if self.has_strong_databases() && self.divert_strong(id, spec, args)? {
            return Ok(());
        }
        if spec.name == "ping" && args.len() <= 2 && self.is_subscribed_resp2(id) {
            let message = args.get(1).copied().unwrap_or_default();
            self.clients[id].output.reply.bulks([b"pong", message].into_iter());
        } else if !command::needs_leader(spec) {
            self.check_freshness(spec)?;
            if spec.is(Categories::BLOCKING) {
                self.request(id, Commands::one(args), true);
                return Ok(());
            }
            if !(self.forwards_reads() && spec.is(Categories::READ)) {
                return self.run_data_command(id, spec, args);
            }
            self.clients[id].activity = Activity::Gathering(Commands::one(args));
        } else if spec.is(Categories::BLOCKING) {
            self.request(id, Commands::one(args), false);
        } else if self.can_execute() {
            let start = self.clients[id].output.reply.bytes.len();
            let result = self.run_data_command(id, spec, args);
            self.keyspace.journal().end_group();
            self.hold_reply(id, start);
            return result;
        } else {
            self.clients[id].activity = Activity::Gathering(Commands::one(args));
        }
        Ok(())
    }

    pub(super) fn run_session_command(
        &mut self,
        id: ClientId,
        spec: &'static SessionSpec,
        args: &[&[u8]],
    ) -> Result<(), Error> {
        self.start_timing(admin::describe(Command::Session(spec), args)?.name);
        let result = (spec.handler)(self, id, args);
        self.count_call(id, args, false, result.is_err());
        result
    }

    /// Runs a command on this agent's index, straight into the client's output.
    fn run_data_command(&mut self, id: ClientId, spec: &Spec, args: &[&[u8]]) -> Result<(), Error> {
        self.start_timing(spec.name);
        let write_refusal = if spec.is_write() { self.write_refusal() } else { None };
        let client = &mut self.clients[id];
        let read_keys = client.tracks_reads().then(Vec::new);
        let foreign_databases = self.agreement.foreign_databases(self.election.followed());
        let mut effects =
            Effects { write_refusal, foreign_databases, read_keys, ..Effects::default() };
        effects.extra_output_bytes = self.extra_output_bytes;
        // A client that caches expects each invalidation right after its write.
        effects.commits_later = spec.edits_one_collection() && client.tracking.is_none();
        let permissions = client.permissions.as_ref().map(Rc::as_ref);
        let start = client.output.reply.bytes.len();
        self.keyspace.select(client.db);
        let mut cx = Context {
            keys: &mut self.keyspace,
            reply: &mut client.output.reply,
            rng: &mut self.rng,
            permissions: permissions.expect("invariant: only authenticated clients are admitted"),
            config: &self.config,
            subscribers: &|channel, is_shard| self.subscribers.count(channel, is_shard),
            clock: &|| self.extension.now(),
            effects: &mut effects,
        };
        cx.keys.marks_access = !client.is_no_touch || spec.name == "touch";
        let result = command::execute(&mut cx, spec, args);
        self.keyspace.marks_access = true;
        client.db = self.keyspace.selected();
        let reply_len = client.output.reply.bytes.len() - start;
        self.count_call(id, args, self.is_brief(args, reply_len), result.is_err());
        result?;
        effects.read_keys.into_iter().flatten().for_each(|key| self.track(id, key));
        Ok(())
    }

    /// Adds a command to those being gathered, if it can travel with them.
    ///
    /// A read goes along, which saves a round trip for each one in a pipeline, unless the client
    /// caches what it reads.
    fn gather(&mut self, id: ClientId, command: Option<Command>, args: &[&[u8]]) -> bool {
        let has_strong = self.has_strong_databases();
        let client = &mut self.clients[id];
        let (Some(Command::Data(spec)), Activity::Gathering(commands)) =
            (command, &mut client.activity)
        else {
            return false;
        };
        let is_isolated = !has_strong
            || !self.config.strong_databases[client.db]
                && command::check_isolation(&self.config, client.db, spec, args).is_ok();
        let is_read =
            spec.is(Categories::READ) && client.tracking.is_none() && !self.progress.is_stale;
        let fits = is_isolated
            && (command::needs_leader(spec) || is_read)
            && !spec.is(Categories::BLOCKING)
            && client.is_muted == (client.reply_mode == ReplyMode::Off)
            && commands.len() < GATHERED_MAX
            && commands.bytes() < GATHERED_BYTES_MAX;
        if fits {
            commands.push(args);
            self.counters.commands += 1;
        }
        fits
    }

    fn send_gathered(&mut self, id: ClientId) {
        if let Activity::Gathering(commands) = &mut self.clients[id].activity {
            let commands = take(commands);
            self.request(id, commands, false);
        }
    }

    pub(super) fn reply_error(&mut self, id: ClientId, error: &Error) {
        self.count_error(error.text().as_bytes());
        self.clients[id].output.reply.error(error.text());
    }

    /// Refuses a read whose result could be older than the staleness bound.
    pub(super) fn check_freshness<H: Copy>(&self, spec: &Spec<H>) -> Result<(), Error> {
        if self.progress.is_stale && (spec.is(Categories::READ) || spec.is(Categories::SCRIPTING)) {
            return Err(Error::fixed(Refusal::Stale.text()));
        }
        Ok(())
    }

    /// Returns whether a client can only receive messages, because RESP2 has no pushes.
    pub(super) fn is_subscribed_resp2(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        client.subscription_bytes > 0 && client.output.reply.protocol == Protocol::Resp2
    }
}

/// Returns whether a command runs at once even within `MULTI`.
fn is_transaction_control(name: &[u8]) -> bool {
    ["exec", "discard", "multi", "watch", "quit", "reset"].into_iter().any(|word| is(name, word))
}

/// Returns whether a command must wait until the replicated databases have loaded.
fn needs_data(command: Command, is_strong: bool) -> bool {
    match command {
        Command::Data(spec) if is_strong && modes::uses_keys(spec) => false,
        Command::Session(spec) if is_strong => spec.name == "wait",
        Command::Data(spec) => !matches!(spec.name, "select" | "echo" | "time"),
        Command::Session(spec) => {
            spec.name.starts_with("eval") || matches!(spec.name, "sync" | "wait" | "watch")
        }
    }
}
