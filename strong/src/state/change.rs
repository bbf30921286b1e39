//! The payloads of log entries. They are stored with postcard, so variants may only be appended.

use std::mem::take;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::group::{Learner, Membership};
use crate::request::{Command, LockSpec, Owner, Position, Reply};
use crate::row::RowKey;
use crate::txn::{Expiry, Op};

/// The version of the date that can follow a change, where earlier releases ignore it.
const DATE_VERSION: u32 = 1;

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
    /// Grants no lock for this long. Since version 3.
    BlockGrants(Duration),
}

impl Change {
    /// Returns the payload of an entry. One that may set a time to live ends with its Unix time.
    pub(crate) fn encode(&self, date_ms: Option<u64>) -> Vec<u8> {
        let sets_ttl = |op: &Op| matches!(op, Op::Put(_, _, Expiry::AfterMs(_)));
        match (self, date_ms) {
            (Self::Command { command: Command::Txn(txn), .. }, Some(date_ms))
                if txn.then.iter().chain(&txn.otherwise).any(sets_ttl) =>
            {
                crate::encode(&(self, DATE_VERSION, date_ms))
            }
            _ => crate::encode(self),
        }
    }

    pub(crate) fn date_of(payload: &[u8]) -> Option<u64> {
        let (_, version, date_ms): (Self, u32, u64) = postcard::from_bytes(payload).ok()?;
        (version == DATE_VERSION).then_some(date_ms)
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_blocks_keep_their_encoding() {
        // A transaction that puts `k` = `v` for 9 ms, dated 77.
        let payload = [1, 5, 0, 0, 0, 0, 0, 1, 1, 3, 1, b'n', b'k', 1, b'v', 1, 9, 0, 1, 77];
        let change: Change = postcard::from_bytes(&payload).unwrap();
        assert_eq!(change.encode(Some(77)), payload);
        assert_eq!(Change::date_of(&payload), Some(77));
        assert_eq!(Change::date_of(&change.encode(None)), None);
        assert_eq!(Change::BlockGrants(Duration::from_secs(60)).encode(Some(77)), [6, 60, 0]);
    }
}
