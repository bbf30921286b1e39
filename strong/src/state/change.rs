//! The payloads of log entries. They are stored with postcard, so variants may only be appended.

use std::mem::take;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::group::{Learner, Membership};
use crate::request::{Command, LockSpec, Owner, Position, Reply};
use crate::row::RowKey;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    OpenSession,
    Command {
        position: Position,
        /// An earlier sequence number that must not be executed from now on.
        cancels: Option<u64>,
        command: Command,
    },
    /// Deletes a row, unless it was renewed after the entry with this index.
    Expire(RowKey, u64),
    SetLeases(bool),
    Membership(MembershipChange),
    /// A request for a lock that may use the reserve of a full state. Since version 2.
    AcquireFromReserve(Position, Owner, LockSpec),
}

/// One step of a change of the members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MembershipChange {
    AddLearner(Learner),
    DropLearner,
    /// Begins joint consensus, with the learner as a voter.
    Promote,
    /// Begins joint consensus, without the voter of this ID.
    Remove(u64),
    LeaveJoint,
}

impl MembershipChange {
    pub(crate) fn apply(self, membership: &mut Membership) {
        let Membership { voters, outgoing, learner } = membership;
        match self {
            Self::AddLearner(new) => *learner = Some(new),
            Self::DropLearner => *learner = None,
            Self::Promote => {
                if let Some(Learner { member, replaces }) = take(learner) {
                    outgoing.clone_from(voters);
                    voters.retain(|voter| Some(voter.id) != replaces);
                    voters.push(member);
                }
            }
            Self::Remove(id) => {
                outgoing.clone_from(voters);
                voters.retain(|voter| voter.id != id);
            }
            Self::LeaveJoint => outgoing.clear(),
        }
    }
}

/// A voter's answer to one attempt of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The call has ended.
    Done(Result<Reply, Error>),
    /// This attempt was not executed and never will be. The client should try again.
    Deferred,
    /// This attempt may still be executed. The client should try again.
    Unknown,
}
