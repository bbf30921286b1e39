//! Moves bytes between client sockets and the engine.
//!
//! A pass makes at most one read and one write per client. Readiness is edge-triggered, so each
//! connection remembers whether its socket may have more input. The buffers are the engine's,
//! except for one read buffer that all connections share.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::mem;

use mio::event::Event;
use mio::{Interest, Registry, Token};
use tracing::debug;

use super::listener::Accepted;
use super::stream::Stream;
use crate::engine::{ClientId, Engine};

/// Input taken from one client per pass: about a millisecond of pipelined commands.
const READ_BYTES_MAX: usize = 64 * 1024;
/// A pass stops reading after this much input, which bounds the delay of its first reply. The
/// remaining clients come first in the next pass.
const PASS_BYTES_MAX: usize = READ_BYTES_MAX;

/// All connections. Each list has at most one entry per connection.
pub(super) struct Connections {
    /// Indexed by the client's slot, which is also its token.
    slots: Vec<Option<Connection>>,
    /// Slots with input to read, in order of arrival.
    readable: VecDeque<usize>,
    /// Clients whose full socket has drained.
    writable: Vec<ClientId>,
    /// Clients that have been closed, and that the engine learns about in the next pass.
    closed: Vec<ClientId>,
    buffer: Box<[u8]>,
}

struct Connection {
    id: ClientId,
    stream: Stream,
    input: Input,
    output: Output,
    /// Whether the end of input has arrived. No further event follows, so reading must continue
    /// after a short read.
    is_end_pending: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Input {
    /// The socket is empty until its next event.
    Drained,
    /// The slot is in `readable`.
    Queued,
    /// The socket may have input, which the engine does not want yet.
    Paused,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    /// The socket has taken all output, and is not polled for writability.
    Open,
    /// The socket is full until its next event.
    Full,
    /// The socket was full, and can take more now.
    Draining,
}

impl Connections {
    pub(super) fn new() -> Self {
        Self {
            slots: Vec::new(),
            readable: VecDeque::new(),
            writable: Vec::new(),
            closed: Vec::new(),
            buffer: vec![0; READ_BYTES_MAX].into(),
        }
    }

    /// Returns whether another pass is needed even without an event.
    pub(super) fn has_work(&self) -> bool {
        !self.readable.is_empty() || !self.closed.is_empty()
    }

    /// Adds a connection, or closes it with the engine's reason for refusing it.
    pub(super) fn admit(&mut self, accepted: Accepted, engine: &mut Engine, registry: &Registry) {
        let Accepted { mut stream, addr, local_addr } = accepted;
        let id = match engine.connect(addr, local_addr) {
            Ok(id) => id,
            Err(error) => return drop(stream.write(format!("-{error}\r\n").as_bytes())),
        };
        if let Err(error) = registry.register(stream.source(), Token(id.slot()), Interest::READABLE)
        {
            debug!(%error, "cannot poll a Redis client's socket");
            return engine.disconnect(id);
        }
        if self.slots.len() <= id.slot() {
            self.slots.resize_with(id.slot() + 1, || None);
        }
        let (input, output) = (Input::Drained, Output::Open);
        self.slots[id.slot()] =
            Some(Connection { id, stream, input, output, is_end_pending: false });
    }

    /// Records the readiness of a client's socket.
    pub(super) fn handle_event(&mut self, event: &Event) {
        let slot = event.token().0;
        let Some(Some(connection)) = self.slots.get_mut(slot) else { return };
        let is_broken = event.is_error() || event.is_write_closed();
        if is_broken && matches!(connection.input, Input::Paused | Input::Ended) {
            // No read would report the failure.
            return self.close(slot);
        }
        connection.is_end_pending |= is_broken || event.is_read_closed();
        if (event.is_readable() || connection.is_end_pending) && connection.input == Input::Drained
        {
            connection.input = Input::Queued;
            self.readable.push_back(slot);
        }
        if (event.is_writable() || is_broken) && connection.output == Output::Full {
            connection.output = Output::Draining;
            self.writable.push(connection.id);
        }
    }

    /// Passes input to the engine, and reports the connections that have closed.
    pub(super) fn read(&mut self, engine: &mut Engine) {
        let mut total = 0;
        for _ in 0..self.readable.len() {
            let Some(slot) = self.readable.pop_front() else { break };
            let Some(connection) = &mut self.slots[slot] else { continue };
            match connection.read(&mut self.buffer, engine) {
                Ok(len) => total += len,
                Err(_) => {
                    self.close(slot);
                    continue;
                }
            }
            if connection.input == Input::Queued {
                self.readable.push_back(slot);
            }
            if total >= PASS_BYTES_MAX {
                break;
            }
        }
        for id in self.closed.drain(..) {
            engine.disconnect(id);
        }
    }

    /// Writes the engine's output, and closes or resumes connections as it requests.
    pub(super) fn write(&mut self, engine: &mut Engine, registry: &Registry) {
        for id in engine.take_ready().into_iter().chain(mem::take(&mut self.writable)) {
            let Some(Some(connection)) = self.slots.get_mut(id.slot()) else { continue };
            if connection.id != id {
                continue;
            }
            if connection.write(engine, registry).is_err()
                || engine.should_close(id) && !connection.linger(engine)
            {
                self.close(id.slot());
            } else if connection.input == Input::Paused && engine.wants_input(id) {
                connection.input = Input::Queued;
                self.readable.push_back(id.slot());
            }
        }
    }

    /// Closes the socket, which also removes it from the poll.
    fn close(&mut self, slot: usize) {
        let Some(connection) = self.slots[slot].take() else { return };
        if connection.input == Input::Queued {
            self.readable.retain(|&queued| queued != slot);
        }
        self.closed.push(connection.id);
    }
}

impl Connection {
    /// Reads once, if the engine wants input. Returns the number of bytes.
    fn read(&mut self, buffer: &mut [u8], engine: &mut Engine) -> io::Result<usize> {
        if !engine.wants_input(self.id) {
            self.input = Input::Paused;
            return Ok(0);
        }
        let len = match self.stream.read(buffer) {
            Ok(0) => {
                self.input = Input::Ended;
                engine.end_input(self.id);
                return Ok(0);
            }
            Ok(len) => len,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                self.input = Input::Drained;
                return Ok(0);
            }
            Err(error) => return Err(error),
        };
        // A short read has emptied the socket, which saves the read that would report so.
        if len < buffer.len() && !self.is_end_pending {
            self.input = Input::Drained;
        }
        engine.receive(self.id, &buffer[..len]);
        Ok(len)
    }

    /// Ends the output, if the engine wants the socket to stay open. Returns whether it does.
    fn linger(&self, engine: &Engine) -> bool {
        engine.should_linger(self.id)
            && self.input != Input::Ended
            && self.stream.end_output().is_ok()
    }

    /// Writes once, and polls for writability only while the socket is full.
    fn write(&mut self, engine: &mut Engine, registry: &Registry) -> io::Result<()> {
        let output = engine.output(self.id);
        if output.is_empty() || self.output == Output::Full {
            return Ok(());
        }
        let written = match self.stream.write(output) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
            result => result?,
        };
        engine.advance_output(self.id, written);
        let (next, interest) = if engine.output(self.id).is_empty() {
            (Output::Open, Interest::READABLE)
        } else {
            (Output::Full, Interest::READABLE | Interest::WRITABLE)
        };
        // Registering again also reports a socket that has drained in the meantime.
        if mem::replace(&mut self.output, next) != next {
            registry.reregister(self.stream.source(), Token(self.id.slot()), interest)?;
        }
        Ok(())
    }
}
