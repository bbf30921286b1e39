//! The event loop's side of RPC: fragmentation, retransmission and duplicate suppression.
//!
//! The requester periodically polls the responder, and the request fails if the responder goes
//! silent or leaves.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use weft_proto::id::{Namespace, Origin, PeerId};
use weft_proto::member::MemberState;
use weft_proto::node::Node;
use weft_proto::time::Instant;

use super::handlers::Handlers;
use super::message::{Fragment, Message};
use super::{BYTES_MAX, DECLINED};
use crate::mailbox::{RpcCall, RpcId};

/// The interval between polls or retransmissions. After `RETRIES_MAX` of them without a reply, the
/// responder is considered gone.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const RETRIES_MAX: u32 = 5;
/// How long a response is retained for retransmission.
const RETENTION: Duration = Duration::from_secs(2);
/// Limits on the number of incoming requests, and on their total size including responses. Beyond
/// them, the oldest responses are evicted first, and then new requests are declined.
const INCOMING_MAX: usize = 16_384;
const INCOMING_BYTES_MAX: usize = 64 << 20;
/// The number of response fragments sent per poll, and the maximum size of each.
const BURST_PACKETS: usize = 16;
const PACKET_BYTES_MAX: usize = 4_096;

/// An outgoing request that is waiting for its response.
#[derive(Debug)]
struct Outgoing {
    call: RpcCall,
    received: Vec<u8>,
    /// Whether the responder has replied since the last poll or retransmission.
    has_replied: bool,
    /// Whether the responder is known to have the request.
    is_delivered: bool,
    retries: u32,
    /// The response offset in the latest poll, from which the responder sends its next burst.
    polled_offset: usize,
    retry_at: Instant,
}

/// The state of an incoming request.
#[derive(Debug)]
enum Incoming {
    /// The request has been received in part.
    Receiving(Vec<u8>),
    /// A handler is processing the request, which has this many bytes.
    Handling(usize),
    Responded(Vec<u8>),
}

impl Incoming {
    fn bytes(&self) -> usize {
        match self {
            Self::Receiving(bytes) | Self::Responded(bytes) => bytes.len(),
            Self::Handling(bytes) => *bytes,
        }
    }
}

/// The incoming and outgoing RPCs in flight on one peer.
#[derive(Debug, Default)]
pub(crate) struct Endpoint {
    new_calls: Vec<RpcCall>,
    new_responses: Vec<(RpcId, Vec<u8>)>,
    outgoing: BTreeMap<u64, Outgoing>,
    /// The last request ID assigned.
    last_id: u64,
    /// The retry timers of outgoing requests.
    timers: BTreeSet<(Instant, u64)>,
    incoming: BTreeMap<RpcId, (Namespace, Incoming)>,
    incoming_bytes: usize,
    /// Completed and partly received requests with their eviction times, oldest first.
    evictions: VecDeque<(Instant, RpcId)>,
}

impl Endpoint {
    pub(crate) fn call(&mut self, call: RpcCall) {
        self.new_calls.push(call);
    }

    pub(crate) fn respond(&mut self, rpc_id: RpcId, response: Vec<u8>) {
        self.new_responses.push((rpc_id, response));
    }

    /// Fails the requests to a peer that has left or was displaced.
    pub(crate) fn abandon(&mut self, peer: PeerId) {
        self.outgoing.retain(|_, pending| pending.call.to != peer);
    }

    /// Sends new requests and responses, and runs timers. Call this before sending packets.
    pub(crate) fn drive(&mut self, node: &mut Node, handlers: &Handlers, now: Instant) {
        let own = node.origin();
        for call in std::mem::take(&mut self.new_calls) {
            self.last_id = self.last_id.max(id_base(node)) + 1;
            let retry_at = now + RETRY_INTERVAL;
            if call.to == own.peer {
                let (rpc_id, bytes) = ((own, self.last_id), call.request.clone());
                handlers.dispatch(&call.namespace, rpc_id, bytes);
            } else {
                if !send_request(node, self.last_id, &call) && has_left(node, call.to) {
                    continue;
                }
                self.timers.insert((retry_at, self.last_id));
            }
            let (received, has_replied, is_delivered, retries, polled_offset) =
                (Vec::new(), false, false, 0, 0);
            let pending = Outgoing {
                call,
                received,
                has_replied,
                is_delivered,
                retries,
                polled_offset,
                retry_at,
            };
            self.outgoing.insert(self.last_id, pending);
        }
        for (rpc_id, response) in std::mem::take(&mut self.new_responses) {
            if rpc_id.0 == own {
                if let Some(pending) = self.outgoing.remove(&rpc_id.1) {
                    let _ = pending.call.reply.send(response);
                }
                continue;
            }
            let Some((name, state)) = self.incoming.get_mut(&rpc_id) else { continue };
            send_response(node, rpc_id, name, &response, 0);
            self.incoming_bytes = self.incoming_bytes - state.bytes() + response.len();
            *state = Incoming::Responded(response);
            self.evictions.push_back((now + RETENTION, rpc_id));
        }
        while let Some(&(until, rpc_id)) = self.evictions.front()
            && (until <= now || self.incoming_bytes > INCOMING_BYTES_MAX)
        {
            self.evictions.pop_front();
            self.evict(rpc_id);
        }
        while let Some(&(retry_at, id)) = self.timers.first()
            && retry_at <= now
        {
            self.timers.remove(&(retry_at, id));
            self.retry(node, id, now);
        }
    }

    /// Returns the time of the next retry.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.first().map(|&(due, _)| due)
    }

    fn evict(&mut self, rpc_id: RpcId) {
        // The request may have been received again and be with its handler.
        if let Some((_, state)) = self.incoming.get(&rpc_id)
            && !matches!(state, Incoming::Handling(_))
        {
            self.incoming_bytes -= state.bytes();
            self.incoming.remove(&rpc_id);
        }
    }

    fn retry(&mut self, node: &mut Node, id: u64, now: Instant) {
        let Some(pending) = self.outgoing.get_mut(&id) else { return };
        pending.retries = if pending.has_replied { 0 } else { pending.retries + 1 };
        pending.has_replied = false;
        // The caller has given up, or the responder is unreachable.
        if pending.call.reply.is_closed() || pending.retries > RETRIES_MAX {
            self.outgoing.remove(&id);
            return;
        }
        if pending.is_delivered {
            pending.poll(node, id);
        } else {
            send_request(node, id, &pending.call);
        }
        pending.retry_at = now + RETRY_INTERVAL;
        self.timers.insert((pending.retry_at, id));
    }

    /// Handles a message from a member. Returns `false` if it is not an RPC message.
    pub(crate) fn handle_message(
        &mut self,
        node: &mut Node,
        handlers: &Handlers,
        (from, bytes): (Origin, &[u8]),
        now: Instant,
    ) -> bool {
        let (name, message) = match Message::decode(bytes) {
            Ok(Some(message)) => message,
            Ok(None) => return false,
            Err(_) => return true,
        };
        match message {
            Message::Request(fragment) => {
                self.handle_request(node, handlers, (from, name, fragment), now)
            }
            Message::Response(fragment) => self.handle_response(node, from, fragment),
            Message::Poll { id, bytes } => match self.incoming.get(&(from, id)) {
                Some((_, state)) => send_progress(node, (from, id), &name, state, bytes),
                None => send(node, from.peer, &name, &Message::Unknown { id }),
            },
            Message::Unknown { id } => {
                if let Some(pending) = self.outgoing.get_mut(&id)
                    && pending.call.to == from.peer
                {
                    (pending.is_delivered, pending.polled_offset) = (false, 0);
                    pending.received.clear();
                }
            }
        }
        true
    }

    fn handle_request(
        &mut self,
        node: &mut Node,
        handlers: &Handlers,
        (from, name, fragment): (Origin, Namespace, Fragment<'_>),
        now: Instant,
    ) {
        let rpc_id = (from, fragment.id);
        if !self.incoming.contains_key(&rpc_id) {
            while self.incoming.len() >= INCOMING_MAX
                && let Some((_, oldest)) = self.evictions.pop_front()
            {
                self.evict(oldest);
            }
            if self.incoming.len() >= INCOMING_MAX || fragment.total_len as usize > BYTES_MAX {
                return send_response(node, rpc_id, &name, DECLINED, 0);
            }
            if fragment.offset > 0 || !fragment.append_to(&mut Vec::new()) {
                return; // the requester will retransmit the first fragment
            }
            self.incoming.insert(rpc_id, (name.clone(), Incoming::Receiving(Vec::new())));
            self.evictions.push_back((now + RETENTION, rpc_id));
        }
        let Some((_, state)) = self.incoming.get_mut(&rpc_id) else { return };
        let Incoming::Receiving(received) = state else {
            return send_progress(node, rpc_id, &name, state, 0);
        };
        if fragment.append_to(received) {
            self.incoming_bytes += fragment.bytes.len();
        }
        if received.is_empty() || received.len() < fragment.total_len as usize {
            return;
        }
        let bytes = std::mem::take(received);
        *state = Incoming::Handling(bytes.len());
        handlers.dispatch(&name, rpc_id, bytes);
    }

    fn handle_response(&mut self, node: &mut Node, from: Origin, fragment: Fragment<'_>) {
        let Some(pending) = self.outgoing.get_mut(&fragment.id) else { return };
        if pending.call.to != from.peer {
            return;
        }
        (pending.has_replied, pending.is_delivered) = (true, true);
        if !fragment.append_to(&mut pending.received) {
            return;
        }
        if pending.received.len() < fragment.total_len as usize {
            if pending.received.len()
                >= pending.polled_offset + BURST_PACKETS * fragment.bytes.len()
            {
                pending.poll(node, fragment.id);
            }
            return;
        }
        if let Some(pending) = self.outgoing.remove(&fragment.id) {
            self.timers.remove(&(pending.retry_at, fragment.id));
            // The caller may have given up.
            let _ = pending.call.reply.send(pending.received);
        }
    }
}

impl Outgoing {
    /// Polls for the rest of the response.
    fn poll(&mut self, node: &mut Node, id: u64) {
        self.polled_offset = self.received.len();
        let bytes = u32::try_from(self.received.len()).expect("invariant: at most BYTES_MAX");
        send(node, self.call.to, &self.call.namespace, &Message::Poll { id, bytes });
    }
}

/// Returns the random base of this process's request IDs, which leaves the top bit free for growth.
///
/// Responses are addressed by peer name, so one meant for a previous process can arrive here. If
/// its ID matched, it could be taken for the value of an unrelated key.
fn id_base(node: &Node) -> u64 {
    let random = node.config().sender.first_chunk().expect("invariant: a sender ID has 16 bytes");
    u64::from_le_bytes(*random) >> 1
}

/// Sends a message, unreliably.
fn send(node: &mut Node, to: PeerId, name: &Namespace, message: &Message<'_>) {
    node.send_service_message(to, &message.encode(name.as_str()));
}

/// Splits `payload` into fragments, starting at offset `from`.
fn fragments<'a>(
    node: &Node,
    to: PeerId,
    id: u64,
    payload: &'a [u8],
    from: usize,
) -> impl Iterator<Item = Fragment<'a>> + use<'a> {
    let fragment_len = node.service_bytes_max(to).saturating_sub(Fragment::HEADER_BYTES);
    let fragment_len = fragment_len.clamp(1, PACKET_BYTES_MAX);
    let to_u32 = |len: usize| u32::try_from(len).expect("invariant: at most BYTES_MAX");
    let total_len = to_u32(payload.len());
    let chunks = payload.get(from..).unwrap_or_default().chunks(fragment_len).enumerate();
    chunks.map(move |(index, bytes)| Fragment {
        id,
        offset: to_u32(from + index * fragment_len),
        total_len,
        bytes,
    })
}

/// Returns `false` if the request could not be queued, for example because the peer is not live.
fn send_request(node: &mut Node, id: u64, call: &RpcCall) -> bool {
    fragments(node, call.to, id, &call.request, 0).all(|fragment| {
        node.send_service_message(
            call.to,
            &Message::Request(fragment).encode(call.namespace.as_str()),
        )
    })
}

fn has_left(node: &Node, peer: PeerId) -> bool {
    node.members().any(|(member, state)| state == MemberState::Left && member.peer() == peer)
}

fn send_response(node: &mut Node, rpc_id: RpcId, name: &Namespace, response: &[u8], from: usize) {
    for fragment in fragments(node, rpc_id.0.peer, rpc_id.1, response, from).take(BURST_PACKETS) {
        send(node, rpc_id.0.peer, name, &Message::Response(fragment));
    }
}

/// Sends the next fragments of the response, or an empty one if the response is not ready.
fn send_progress(node: &mut Node, rpc_id: RpcId, name: &Namespace, state: &Incoming, from: u32) {
    if let Incoming::Responded(response) = state {
        return send_response(node, rpc_id, name, response, from as usize);
    }
    let in_progress = Fragment { id: rpc_id.1, offset: 0, total_len: 0, bytes: &[] };
    send(node, rpc_id.0.peer, name, &Message::Response(in_progress));
}
