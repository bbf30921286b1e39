//! Lets one reply exceed the output limit, and sends large replies between agents in pieces.
//!
//! The response to a request then has only the first piece. The client's agent asks for each further
//! one, so the channel neither overflows nor holds up the responses for other clients.

use std::collections::BTreeMap;
use std::time::Duration;

use weft::extension::{After, MemberId};

use super::Engine;
use super::client::{Activity, Ending};
use super::forward::REQUEST_TIMEOUT;
use crate::bugs::Bug;
use crate::config::OUTPUT_BYTES_DEFAULT;
use crate::leader::{Commands, Message, Outcome};

/// A few of the channel's windows, so that waiting for the next request costs little.
const PIECE_BYTES: usize = 256 << 10;
/// Smaller replies are sent whole. At most a quarter of all waiting bytes is thus in the channels.
const SPLIT_BYTES_MIN: usize = 4 * PIECE_BYTES;
/// While replies of this size wait to be fetched, the leader starts no request of another agent.
const WAITING_BYTES_MAX: usize = 256 << 20;
/// After this long, a client gets the pieces as they arrive, or it would time out and repeat its
/// command. Until then, a failed transfer can still end in an error reply.
const SILENCE_MAX: Duration = Duration::from_millis(500);

/// The replies that other agents are fetching, by agent and request ID.
#[derive(Debug, Default)]
pub(super) struct Transfers(BTreeMap<(MemberId, u64), Transfer>);

#[derive(Debug)]
struct Transfer {
    replies: Vec<u8>,
    sent: usize,
    sent_at: Duration,
}

impl Transfers {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.values().map(|it| it.replies.len()).sum::<usize>() >= WAITING_BYTES_MAX
    }

    pub(super) fn forget(&mut self, member: MemberId) {
        self.0.retain(|&(to, _), _| to != member);
    }

    /// Drops the replies whose clients have timed out or disconnected.
    pub(super) fn prune(&mut self, now: Duration) {
        self.0.retain(|_, it| now < it.sent_at + REQUEST_TIMEOUT);
    }
}

impl Engine {
    /// Returns by how much one reply can ever exceed the output limit. A lowered limit is strict.
    ///
    /// A reply exists twice while it is built, so it may take half of the buffers.
    pub(super) const fn extra_output_bytes_max(&self) -> usize {
        if self.config.max_output_bytes < OUTPUT_BYTES_DEFAULT {
            return 0;
        }
        (self.config.max_buffer_bytes / 2).saturating_sub(self.config.max_output_bytes)
    }

    /// Keeps back all but the first piece of large replies.
    pub(super) fn split_replies(&mut self, to: MemberId, id: u64, outcome: &mut Outcome) {
        if outcome.replies.len() >= SPLIT_BYTES_MIN {
            let first = outcome.replies[..PIECE_BYTES].to_vec();
            let replies = std::mem::replace(&mut outcome.replies, first);
            let transfer = Transfer { replies, sent: PIECE_BYTES, sent_at: self.extension.now() };
            self.served.transfers.0.insert((to, id), transfer);
        }
    }

    pub(super) fn on_next_piece(&mut self, from: MemberId, id: u64) {
        let transfers = &mut self.served.transfers.0;
        let Some(transfer) = transfers.get_mut(&(from, id)) else { return };
        let end = transfer.replies.len().min(transfer.sent + PIECE_BYTES);
        let bytes = transfer.replies[transfer.sent..end].to_vec();
        (transfer.sent, transfer.sent_at) = (end, self.now);
        if end == transfer.replies.len() {
            transfers.remove(&(from, id));
        }
        self.send(from, &Message::Piece { id, bytes }, After::Nothing);
    }

    /// Keeps an outcome whose replies are incomplete, and asks for their next piece.
    pub(super) fn fetch_piece(&mut self, from: MemberId, id: u64, outcome: Outcome) {
        let Some((client_id, _)) = self.sent_request(from, id) else { return };
        let client = &mut self.clients[client_id];
        if client.ending == Ending::Now {
            return;
        }
        let Activity::Requesting(pending) = &mut client.activity else { return };
        if !Bug::TimesOutTransfers.is(self.election.bug) {
            pending.deadline = self.now + REQUEST_TIMEOUT;
        }
        let arriving = pending.arriving.get_or_insert_default();
        let queued = pending.queued.as_ref().map(Commands::len);
        // The replies to commands such as `INFO` belong between the leader's, and come last.
        let is_verbatim = !client.is_muted && queued.is_none_or(|it| it == outcome.lengths.len());
        if self.now >= *arriving.since.get_or_insert(self.now) + SILENCE_MAX && is_verbatim {
            let (reply, is_first) = (&mut client.output.reply, !arriving.has_begun());
            let start = reply.bytes.len();
            queued.filter(|_| is_first).into_iter().for_each(|count| reply.array(count));
            reply.raw(&outcome.replies[arriving.copied.min(outcome.replies.len())..]);
            arriving.copied = outcome.replies.len();
            arriving.written += reply.bytes.len() - start;
        }
        arriving.outcome = outcome;
        self.send(from, &Message::NextPiece { id }, After::Nothing);
        self.settle(client_id);
        self.enforce_buffer_limit();
    }

    pub(super) fn on_piece(&mut self, from: MemberId, id: u64, bytes: &[u8]) {
        if let Some((_, pending)) = self.sent_request(from, id)
            && let Some(arriving) = &mut pending.arriving
        {
            let mut outcome = std::mem::take(&mut arriving.outcome);
            outcome.replies.extend_from_slice(bytes);
            self.on_response(from, id, Some(outcome));
        }
    }
}
