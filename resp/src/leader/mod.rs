//! Choosing the agent that executes writes, and the messages between agents.
//!
//! Leadership follows from membership, without votes or a log. `docs/decisions/redis.md`
//! gives the rules and their limits.

mod clock;
mod election;
mod message;
mod missing;
mod vacancies;

pub(crate) use self::clock::RemoteClock;
pub(crate) use self::election::{Conditions, Election};
pub(crate) use self::message::{
    Commands, Flags, Message, Outcome, Override, Request, SubscriberCount, Tally,
};
pub(crate) use self::missing::{MAJORITY_WAIT, MINORITY_WAIT};
pub(crate) use self::vacancies::Vacancies;
