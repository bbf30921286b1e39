//! Opens and closes connections, moves their bytes and bounds their memory.

use std::mem::take;
use std::rc::Rc;

use super::Engine;
use super::client::{Activity, ClientId, Ending, ReplyMode};
use crate::command::Refusal;

/// How much input a client may buffer while it waits. Beyond it, its socket is not read.
const WAITING_INPUT_BYTES_MAX: usize = 64 << 10;

impl Engine {
    /// Accepts a connection, or returns the error reply with which to close it.
    pub(crate) fn connect(
        &mut self,
        addr: String,
        local_addr: String,
    ) -> Result<ClientId, &'static str> {
        if self.progress.is_leaving() {
            return Err("ERR the agent is shutting down");
        }
        if self.has_max_clients() {
            self.counters.connections_rejected += 1;
            return Err(Refusal::TooManyClients.text());
        }
        self.counters.connections_total += 1;
        let permissions = self.config.users.anonymous().cloned().map(Rc::new);
        Ok(self.clients.insert((addr, local_addr), permissions, self.now))
    }

    pub(super) fn has_max_clients(&self) -> bool {
        self.clients.len() >= self.config.max_clients
    }

    /// Forgets a connection that has closed.
    pub(crate) fn disconnect(&mut self, id: ClientId) {
        self.abandon_request(id);
        self.stop_blocking(id);
        self.reset_session(id);
        self.buffered_bytes -= self.clients[id].counted_bytes;
        self.clients.remove(id);
    }

    /// Adds to a client's input, and runs the commands that are complete.
    pub(crate) fn receive(&mut self, id: ClientId, bytes: &[u8]) {
        self.check_for_pause();
        self.monitor.input_bytes += bytes.len() as u64;
        let client = &mut self.clients[id];
        if client.ending == Ending::Open {
            self.buffers.lend(&mut client.input);
            client.input.extend_from_slice(bytes);
            client.reads_late |=
                client.is_paused && client.input.len() > self.config.max_output_bytes;
            self.run_client(id);
        }
    }

    /// Closes a connection once the commands that it has sent are done.
    pub(crate) fn end_input(&mut self, id: ClientId) {
        self.clients[id].lingers_until = None;
        self.close(id, Ending::AfterInput);
    }

    /// Returns whether to read from a client. If not, ask again when it is next ready.
    pub(crate) fn wants_input(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        let bytes_max = match client.activity {
            Activity::Idle => usize::MAX,
            // Only reading shows that it has disconnected, and must not be given an item.
            Activity::Parked(_) => self.config.max_request_bytes,
            _ => WAITING_INPUT_BYTES_MAX,
        };
        client.ending == Ending::Open && client.input.len() < bytes_max && !client.awaits_census
            || client.lingers_until.is_some()
    }

    /// Returns the clients that may have output, want input again or should be closed.
    pub(crate) fn take_ready(&mut self) -> Vec<ClientId> {
        let mut ready = take(&mut self.ready);
        ready.retain(|&id| {
            self.clients.get_mut(id).is_some_and(|client| take(&mut client.is_ready))
        });
        ready
    }

    pub(crate) fn output(&self, id: ClientId) -> &[u8] {
        let client = &self.clients[id];
        if client.awaits_census { &[] } else { client.output.sendable() }
    }

    /// Discards output that has been sent.
    pub(crate) fn advance_output(&mut self, id: ClientId, written: usize) {
        self.monitor.output_bytes += written as u64;
        self.clients[id].output.advance(written, &mut self.buffers);
        self.clients[id].reads_late &= self.clients[id].output.len() > 0;
        if self.clients[id].is_paused && !self.has_output_backlog(id) {
            self.runnable.push(id);
        }
        self.count_buffers(id);
    }

    pub(crate) fn should_close(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        // Close a blocked client at once. Otherwise it would pop an item that is never delivered.
        let is_done = matches!(
            client.activity,
            Activity::Idle | Activity::Parked(_) | Activity::Syncing { deadline: None, .. }
        );
        match client.ending {
            Ending::Open => false,
            Ending::AfterInput | Ending::AfterReply => {
                is_done && !client.is_paused && client.output.len() == 0
            }
            Ending::Now => true,
        }
    }

    /// Returns whether to close only the sending half of a connection, for now.
    pub(crate) fn should_linger(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        client.lingers_until.is_some_and(|end| self.now < end)
            && client.ending < Ending::Now
            && !self.progress.is_leaving()
    }

    pub(super) fn close(&mut self, id: ClientId, ending: Ending) {
        let client = &mut self.clients[id];
        client.ending = client.ending.max(ending);
        if ending == Ending::Now {
            let protocol = client.output.reply.protocol;
            (client.input, client.output) = Default::default();
            client.output.reply.protocol = protocol;
            self.count_buffers(id);
        }
        self.mark_ready(id);
    }

    /// Ends a client's transaction, watches, subscriptions and tracking.
    pub(super) fn reset_session(&mut self, id: ClientId) {
        self.unwatch(id);
        self.unsubscribe_all(id);
        self.stop_tracking(id);
        let client = &mut self.clients[id];
        (client.transaction, client.reply_mode, client.db) = (None, ReplyMode::On, 0);
    }

    /// Notes that a client's buffers have grown, and closes connections to enforce the limits.
    ///
    /// Call it only between commands, because it may discard the client's output.
    pub(super) fn settle(&mut self, id: ClientId) {
        self.mark_ready(id);
        self.count_buffers(id);
        let client = &self.clients[id];
        let max = self.config.max_output_bytes;
        if client.output.pushed > max || client.output.len() > max + self.extra_output_bytes_max() {
            tracing::warn!(client = client.addr, "closing a client that does not read its replies");
            self.close(id, Ending::Now);
        }
    }

    /// Closes the connections that buffer the most, until the total is within its limit.
    pub(super) fn enforce_buffer_limit(&mut self) {
        while self.buffered_bytes > self.config.max_buffer_bytes {
            let open = self.clients.iter().filter(|client| client.ending != Ending::Now);
            let Some(client) = open.max_by_key(|client| {
                (client.counted_bytes > 0, !client.is_no_evict, client.counted_bytes)
            }) else {
                return;
            };
            let (id, bytes) = (client.id, client.counted_bytes);
            tracing::warn!(client = client.addr, bytes, "closing a client to bound buffer memory");
            self.close(id, Ending::Now);
        }
    }

    pub(super) fn mark_ready(&mut self, id: ClientId) {
        if !std::mem::replace(&mut self.clients[id].is_ready, true) {
            self.ready.push(id);
        }
    }

    pub(super) fn count_buffers(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        let bytes = if client.ending == Ending::Now { 0 } else { client.buffered_bytes() };
        self.buffered_bytes = self.buffered_bytes + bytes - client.counted_bytes;
        client.counted_bytes = bytes;
    }

    /// Appends a message that is not the reply to a command, such as an invalidation.
    ///
    /// Call it only between commands.
    pub(super) fn push(&mut self, id: ClientId, write: impl FnOnce(&mut crate::protocol::Reply)) {
        if let Some(client) = self.clients.get_mut(id).filter(|client| client.ending != Ending::Now)
        {
            let start = client.output.reply.bytes.len();
            write(&mut client.output.reply);
            client.output.pushed += client.output.reply.bytes.len() - start;
            if let Activity::Requesting(pending) = &mut client.activity
                && let Some(arriving) = pending.arriving.as_mut().filter(|it| it.has_begun())
            {
                arriving.pushes.append(&mut client.output.reply.bytes.split_off(start));
                client.output.pushed = client.output.pushed.max(arriving.pushes.len());
            }
            self.settle(id);
            self.enforce_buffer_limit();
        }
    }
}
