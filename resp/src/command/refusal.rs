//! The conditions under which a server refuses valid requests.

/// A refusal that can last until an operator acts.
///
/// The engine must give every variant a finding, and a test keeps the error codes of such refusals
/// out of all other files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refusal {
    Loading,
    Full,
    NoReplicas,
    Stale,
    NoLeader,
    NoGroup,
    /// The agents disagree on where a database is stored.
    Mismatch,
    TooManyClients,
}

impl Refusal {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        // A match, so that a new variant does not compile until it is listed.
        std::iter::successors(Some(Self::Loading), |refusal| match refusal {
            Self::Loading => Some(Self::Full),
            Self::Full => Some(Self::NoReplicas),
            Self::NoReplicas => Some(Self::Stale),
            Self::Stale => Some(Self::NoLeader),
            Self::NoLeader => Some(Self::NoGroup),
            Self::NoGroup => Some(Self::Mismatch),
            Self::Mismatch => Some(Self::TooManyClients),
            Self::TooManyClients => None,
        })
    }

    /// Returns the error reply, or its beginning if details follow.
    pub(crate) const fn text(self) -> &'static str {
        match self {
            Self::Loading => "LOADING",
            Self::Full => "OOM command not allowed when used memory > 'maxmemory'.",
            Self::NoReplicas => "NOREPLICAS Not enough good replicas to write.",
            Self::Stale => {
                "STALE this agent has not heard from its peers within the staleness bound; check \
                 the mesh with `weft status`"
            }
            Self::NoLeader => {
                "TRYAGAIN no leader executed the command in time; it had no effect and can be \
                 repeated"
            }
            Self::NoGroup => {
                "TRYAGAIN the strong database did not execute the command in time; it had no \
                 effect and can be repeated"
            }
            Self::Mismatch => "ERR database",
            Self::TooManyClients => "ERR max number of clients reached",
        }
    }
}
