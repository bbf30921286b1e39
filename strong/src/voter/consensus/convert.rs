//! Converts between the types of raft-rs and Weft's own.

use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState, Entry,
    EntryType, Message, MessageType,
};

use crate::disk::LogEntry;
use crate::group::{Member, Membership};
use crate::message::RaftMessage;
use crate::state::MembershipChange;

/// The messages that voters exchange. A kind's position is its number on the wire.
///
/// Proposals and read requests are absent, because a forwarded one could be replayed. Snapshots
/// travel in chunks.
const KINDS: [MessageType; 9] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgTimeoutNow,
];

/// A change of the members has its payload in the context, since raft-rs parses a proposal's data.
pub(super) fn from_entry(entry: &Entry) -> LogEntry {
    let is_membership = entry.entry_type != EntryType::EntryNormal;
    let payload = if is_membership { &entry.context } else { &entry.data };
    LogEntry { index: entry.index, term: entry.term, is_membership, payload: payload.clone() }
}

pub(super) fn to_entry(entry: LogEntry) -> Entry {
    let LogEntry { index, term, is_membership, payload } = entry;
    let entry = Entry { index, term, ..Entry::default() };
    if is_membership {
        Entry { entry_type: EntryType::EntryConfChangeV2, context: payload, ..entry }
    } else {
        Entry { data: payload, ..entry }
    }
}

pub(super) fn from_message(message: Message) -> Option<RaftMessage> {
    let kind = KINDS.iter().position(|&kind| kind == message.msg_type)? as u8;
    let entries = message.entries.iter().map(from_entry).collect();
    let Message {
        from,
        to,
        term,
        log_term,
        index,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
        ..
    } = message;
    Some(RaftMessage {
        kind,
        from,
        to,
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
    })
}

pub(super) fn to_message(message: RaftMessage) -> Option<Message> {
    let RaftMessage {
        kind,
        from,
        to,
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
    } = message;
    // Term zero marks a local message.
    let msg_type = *KINDS.get(usize::from(kind)).filter(|_| term > 0)?;
    let entries = entries.into_iter().map(to_entry).collect();
    Some(Message {
        msg_type,
        from,
        to,
        term,
        log_term,
        index,
        entries,
        commit,
        commit_term,
        reject,
        reject_hint,
        context,
        ..Message::default()
    })
}

pub(super) fn to_conf_state(membership: &Membership) -> ConfState {
    let ids = |members: &[Member]| members.iter().map(|member| member.id).collect();
    ConfState {
        voters: ids(&membership.voters),
        voters_outgoing: ids(&membership.outgoing),
        learners: membership.learner.iter().map(|learner| learner.member.id).collect(),
        ..ConfState::default()
    }
}

/// Returns the effect of `change` on `membership`.
pub(super) fn to_conf_change(change: &MembershipChange, membership: &Membership) -> ConfChangeV2 {
    use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
    let learner = membership.learner.as_ref();
    let (learner, replaced) = (learner.map(|it| it.member.id), learner.and_then(|it| it.replaces));
    let (is_joint, steps) = match *change {
        MembershipChange::AddLearner(ref new) => {
            (false, vec![(AddLearnerNode, Some(new.member.id))])
        }
        MembershipChange::DropLearner => (false, vec![(RemoveNode, learner)]),
        MembershipChange::Promote => (true, vec![(AddNode, learner), (RemoveNode, replaced)]),
        MembershipChange::Remove(id) => (true, vec![(RemoveNode, Some(id))]),
        MembershipChange::LeaveJoint => (false, Vec::new()),
    };
    let single = |(change_type, id): (_, Option<u64>)| {
        Some(ConfChangeSingle { change_type, node_id: id?, ..ConfChangeSingle::default() })
    };
    ConfChangeV2 {
        transition: if is_joint {
            ConfChangeTransition::Explicit
        } else {
            ConfChangeTransition::Auto
        },
        changes: steps.into_iter().filter_map(single).collect(),
        ..ConfChangeV2::default()
    }
}
