//! The identity and the membership of a Raft group.

use serde::{Deserialize, Serialize};

use crate::limits::{NAME_BYTES_MAX, VOTERS_MAX};

/// A voter's name, and the random ID of its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The Raft node ID, which is never zero. An emptied directory gets a new one.
    pub id: u64,
    /// The voter's peer name.
    pub name: String,
}

/// The facts about a group that never change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// A random ID.
    pub id: u64,
    /// The groups from which this one was recovered, oldest first.
    pub ancestors: Vec<u64>,
    /// The first voters.
    pub founders: Vec<Member>,
    /// The revision of the first state: the time of creation in microseconds, or higher.
    pub first_revision: u64,
}

/// A member that is copying the log before it votes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Learner {
    /// The future voter.
    pub member: Member,
    /// The ID of the voter that leaves when it is promoted.
    pub replaces: Option<u64>,
}

/// The current members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The voters.
    pub voters: Vec<Member>,
    /// During a change by joint consensus, the previous voters.
    pub outgoing: Vec<Member>,
    /// At most one member is added at a time.
    pub learner: Option<Learner>,
}

impl Membership {
    /// Iterates over the voters, the outgoing voters and the learner, each once.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        let outgoing = self.outgoing.iter().filter(|member| !self.voters.contains(member));
        self.voters.iter().chain(outgoing).chain(self.learner.iter().map(|learner| &learner.member))
    }

    pub(crate) fn is_voter(&self, id: u64) -> bool {
        self.voters.iter().chain(&self.outgoing).any(|member| member.id == id)
    }

    /// Returns the problem of a voter that was started with `list`, if it could found a group alone.
    pub(crate) fn check_list(&self, voter: &Member, list: &[String]) -> Option<String> {
        (list.len() == 1 && self.voters.len() > 1 && self.is_voter(voter.id)).then(|| {
            format!(
                "voter {} lists only itself, so without its directory it could create a second \
                 group; restart it with all voters in --voters",
                voter.name
            )
        })
    }

    pub(crate) fn voter_named(&self, name: &str) -> Option<&Member> {
        self.voters.iter().find(|member| member.name == name)
    }
}

/// Checks the list of voters that the peer `own` is started with.
///
/// # Errors
///
/// Returns the mistake and its remedy.
pub fn check_voters(own: &str, voters: &[String]) -> Result<(), String> {
    let list = voters.join(",");
    if voters.iter().any(|name| name.is_empty() || name.len() > NAME_BYTES_MAX) {
        return Err(format!("the voters {list:?} have an empty or overlong name; list peer names"));
    }
    if let Some((_, name)) =
        voters.iter().enumerate().find(|(at, name)| voters[..*at].contains(name))
    {
        return Err(format!("the voters {list:?} have {name:?} twice; list each peer once"));
    }
    if !voters.iter().any(|name| name == own) {
        return Err(format!(
            "this peer's name {own:?} is not among the voters {list:?}; set its name to one of \
             them, or omit the voter settings: other peers need none"
        ));
    }
    if voters.len() > VOTERS_MAX {
        return Err(format!(
            "{} voters exceed the limit of {VOTERS_MAX}; list three or five, since every peer can \
             use the group without being a voter",
            voters.len()
        ));
    }
    Ok(())
}
